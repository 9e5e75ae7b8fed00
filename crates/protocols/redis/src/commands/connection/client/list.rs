//! Formats a client for `CLIENT LIST` and `CLIENT INFO`.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use infinicache_host::clock;

use super::caching::redirect;
use crate::{
    notify::{clients::ClientEntry, tracking::TrackingMode},
    table::COMMANDS,
};

/// Formats `client` as a line of `name=value` pairs.
pub(crate) fn line(client: &ClientEntry) -> String {
    let (age, idle) = client.age_and_idle_secs(clock::now());
    let [channels, patterns, shard_channels] =
        [0, 1, 2].map(|topic| client.subscriptions[topic].load(Relaxed));
    let (flags, command) = (flags(client), last_command(client));
    let about = client.attributes().clone();
    let waiting = client.inbox.bytes();
    // These fields are not tracked per client, but some libraries require numbers.
    let none = "0".to_owned();
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    [
        ("id", client.id.to_string()),
        ("addr", about.peer.clone()),
        ("laddr", client.local.clone()),
        ("fd", "-1".to_owned()),
        ("name", text(&about.name)),
        ("age", age.to_string()),
        ("idle", idle.to_string()),
        ("flags", flags),
        ("db", about.database.number().to_string()),
        ("sub", channels.to_string()),
        ("psub", patterns.to_string()),
        ("ssub", shard_channels.to_string()),
        (
            "multi",
            about.queued.map_or(-1, |queued| queued as i64).to_string(),
        ),
        ("watch", about.watched.to_string()),
        ("qbuf", none.clone()),
        ("qbuf-free", none.clone()),
        ("argv-mem", none.clone()),
        ("multi-mem", none.clone()),
        ("rbs", none.clone()),
        ("rbp", none.clone()),
        ("obl", none.clone()),
        ("oll", none),
        ("omem", waiting.to_string()),
        ("tot-mem", waiting.to_string()),
        ("events", "r".to_owned()),
        ("cmd", command),
        ("user", text(&about.user)),
        ("redir", redirect(about.tracking.as_deref()).to_string()),
        ("resp", (about.protocol as u8).to_string()),
        ("lib-name", text(&about.library)),
        ("lib-ver", text(&about.library_version)),
    ]
    .map(|(name, value)| format!("{name}={value}"))
    .join(" ")
        + "\n"
}

/// Returns one letter for each flag that is set, or `N` if none is.
fn flags(client: &ClientEntry) -> String {
    let about = client.attributes();
    let tracking = about.tracking.as_ref();
    let broadcasts = tracking.is_some_and(|it| it.mode == TrackingMode::Broadcast);
    let is_redirect_broken = tracking.is_some() && client.is_redirect_broken.load(Relaxed);
    let flags: String = [
        ('O', client.is_monitor.load(Relaxed)),
        ('P', client.has_subscriptions()),
        ('x', about.queued.is_some()),
        ('t', tracking.is_some()),
        ('R', is_redirect_broken),
        ('B', broadcasts),
        ('e', about.no_evict),
        ('T', about.no_touch),
    ]
    .into_iter()
    .filter_map(|(flag, is_set)| is_set.then_some(flag))
    .collect();
    if flags.is_empty() { "N".into() } else { flags }
}

fn last_command(client: &ClientEntry) -> String {
    let place = client.last_command.load(Relaxed);
    match place.checked_sub(1).and_then(|index| COMMANDS.get(index)) {
        Some(spec) if spec.is_container() => {
            format!("{}|{}", spec.name, client.attributes().subcommand)
        }
        Some(spec) => spec.name.into(),
        None => "NULL".into(),
    }
}
