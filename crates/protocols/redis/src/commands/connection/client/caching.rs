//! ```text
//! CLIENT TRACKING ON | OFF ...
//! CLIENT CACHING YES | NO
//! CLIENT GETREDIR | TRACKINGINFO
//! ```
//!
//! Configures the invalidation messages that let a client cache values. See [`Tracking`] for the
//! options.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{switch, word},
    error_reply::{Answer, ErrorReply},
    notify::tracking::{Tracking, TrackingMode},
    session::{
        presence::Presence,
        reply::{bulk, ok},
    },
};

pub(super) fn track(presence: &mut Presence, args: &[Bytes]) -> Answer {
    let (is_on, options) = (switch(&args[0])?, &args[1..]);
    let before = presence.tracking.as_deref().filter(|_| is_on);
    let (clients, prefix) = (&presence.hub.clients, &presence.prefix);
    let exists = |client| clients.redirect_target(client, prefix).is_some();
    let tracking = is_on.then_some(Tracking::parse(options, before, exists)?);
    let target = tracking.as_ref().and_then(|it| clients.get(it.redirect?));
    if let Some(target) = target {
        target.is_redirect_target.store(true, Relaxed);
        // Its front must learn that it cannot resume that session.
        target.inbox.wake();
    }
    presence.track(tracking);
    Ok(ok())
}

/// Runs `CLIENT CACHING`, which opts the next command in to or out of tracking.
pub(super) fn set_caching(presence: &mut Presence, arg: &Bytes) -> Answer {
    let mode = presence.tracking.as_ref().map(|tracking| tracking.mode);
    let refused = match (mode, word(arg).as_str()) {
        (None, _) => {
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
             OPTOUT mode enabled"
        }
        (Some(TrackingMode::OptIn), "YES") | (Some(TrackingMode::OptOut), "NO") => {
            presence.has_caching_flag = true;
            return Ok(ok());
        }
        (_, "YES") => {
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
        }
        (_, "NO") => "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        _ => return Err(ErrorReply::SYNTAX),
    };
    Err(ErrorReply::text(refused))
}

/// Returns the ID of the client that invalidations are redirected to: 0 without redirection, and -1
/// if tracking is off.
pub(super) fn redirect(tracking: Option<&Tracking>) -> i64 {
    tracking.map_or(-1, |tracking| {
        tracking.redirect.map_or(0, |client| client as i64)
    })
}

pub(super) fn describe(presence: &Presence) -> BytesFrame {
    let (mut flags, mut prefixes) = (vec!["off"], Vec::new());
    if let Some(tracking) = &presence.tracking {
        let is_overridden = presence.has_caching_flag;
        flags = match tracking.mode {
            TrackingMode::Read => vec!["on"],
            TrackingMode::Broadcast => vec!["on", "bcast"],
            TrackingMode::OptIn if is_overridden => vec!["on", "optin", "caching-yes"],
            TrackingMode::OptIn => vec!["on", "optin"],
            TrackingMode::OptOut if is_overridden => vec!["on", "optout", "caching-no"],
            TrackingMode::OptOut => vec!["on", "optout"],
        };
        flags.extend(tracking.skips_own.then_some("noloop"));
        let is_broken = presence.client.is_redirect_broken.load(Relaxed);
        flags.extend(is_broken.then_some("broken_redirect"));
        prefixes.clone_from(&tracking.prefixes);
    }
    BytesFrame::Array(vec![
        bulk("flags"),
        BytesFrame::Array(flags.into_iter().map(bulk).collect()),
        bulk("redirect"),
        BytesFrame::Integer(redirect(presence.tracking.as_deref())),
        bulk("prefixes"),
        BytesFrame::Array(prefixes.into_iter().map(BytesFrame::BulkString).collect()),
    ])
}
