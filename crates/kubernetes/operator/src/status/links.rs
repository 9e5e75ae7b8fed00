//! Computes the `LinksEncrypted` condition.

use infinicache_wire::LinkEncryption::{Off, Require};

use super::{conditions::Verdict, view::View};

/// The condition type that reports whether processes without encryption are refused.
pub const LINKS_ENCRYPTED: &str = "LinksEncrypted";

/// The reason while encryption is being switched on or off.
pub const SWITCHING: &str = "Switching";

pub(super) fn links_encrypted(view: &View<'_>) -> Option<Verdict> {
    let mode = view.desired.links;
    let is_uniform = view.observed.servers().all(|it| it.links == mode);
    if mode == Off {
        return None;
    }
    let links = view.observed.leader().map(|it| &it.links);
    Some(match links {
        Some(links) if links.mode == Off && (is_uniform || !view.version.is_rendered()) => {
            let message =
                "the proxies' version cannot encrypt links: update spec.version or spec.images";
            Verdict::no(LINKS_ENCRYPTED, "Unsupported", message)
        }
        _ if mode != Require || !is_uniform => {
            let plain = links.map_or(0, |it| it.plain_nodes + it.plain_peers);
            let message = format!(
                "plain links are accepted until all processes are updated; the leader has {plain}"
            );
            Verdict::no(LINKS_ENCRYPTED, SWITCHING, message)
        }
        Some(_) => Verdict::yes(LINKS_ENCRYPTED, "Required", "all links are encrypted"),
        None => Verdict::unknown(LINKS_ENCRYPTED, "Unobserved", "no leader reports its links"),
    })
}
