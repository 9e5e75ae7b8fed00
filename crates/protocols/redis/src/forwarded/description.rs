//! Describes a session as the commands that restore it on a new leader.

use std::sync::atomic::Ordering::Relaxed;

use bytes::{Bytes, BytesMut};
use infinicache_cache::Database;
use infinicache_resp::{Protocol, request};
use infinicache_wire::front::FrontCommand;

use super::{super::session::RedisSession, link::FrontLink};
use crate::{
    notify::tracking::{Tracking, TrackingMode},
    session::presence::{Presence, ReplyMode},
    table::spec::Topic,
};

/// Maximum size of a description in bytes, enough for a few thousand subscriptions.
const MAX_BYTES: usize = 64 << 10;

/// A sequence of encoded commands.
#[derive(Default)]
struct Description(BytesMut);

impl Description {
    fn add(&mut self, args: &[&[u8]]) {
        request::encode(&mut self.0, args);
    }

    fn add_own(&mut self, command: &FrontCommand) {
        request::encode(&mut self.0, &command.encode());
    }

    /// Adds the command `args` with `value` as its last argument, unless `value` is empty.
    fn add_if_set(&mut self, args: &[&str], value: &Bytes) {
        if !value.is_empty() {
            let args = args.iter().map(|arg| arg.as_bytes());
            let args: Vec<&[u8]> = args.chain([&value[..]]).collect();
            self.add(&args);
        }
    }
}

impl<R, W> RedisSession<R, W> {
    /// Describes the session again if users, settings or loaded scripts have changed, or if it has
    /// become the target of `CLIENT TRACKING ... REDIRECT`.
    pub(crate) fn refresh_description(&mut self) {
        let is_target = self.presence.client.is_redirect_target.load(Relaxed);
        let changes = self.presence.hub.changes() + u64::from(is_target);
        let is_outdated = |link: &FrontLink| {
            !link.is_restoring && !link.is_running && link.described_at != changes
        };
        if !self.front.as_deref().is_some_and(is_outdated) {
            return;
        }
        let description = describe(self);
        if let Some(link) = &mut self.front {
            link.described_at = changes;
            link.describe(description);
        }
    }
}

/// Returns the commands that restore a session, or `None` if it cannot be restored.
pub(super) fn describe<R, W>(session: &RedisSession<R, W>) -> Option<Bytes> {
    let (client, presence) = (&session.client, &session.presence);
    // An older leader would not select the hidden database, and run the commands in database 0.
    if client.is_hidden {
        return None;
    }
    let mut description = Description::default();
    let changes = session
        .state
        .runtime_changes
        .commands(session.state.accounts());
    // Only fronts that know the pool secret may receive password hashes. Clients of other fronts
    // must reconnect after a failover.
    if !changes.users.is_empty() && !session.proof.is_given {
        return None;
    }
    description.0.extend_from_slice(&changes.users);
    let default = session.state.accounts().default_account();
    let is_default = *client.account.name() == *default.name() && default.needs_no_password();
    if client.is_authenticated && !is_default {
        description.add_own(&FrontCommand::User(client.account.name().clone()));
    }
    description.0.extend_from_slice(&changes.settings);
    if session.is_authenticated() {
        let scripts = &session.state.scripts.preserved;
        let commands = scripts.commands(client.account.name())?;
        description.0.extend_from_slice(&commands);
    }
    if client.protocol == Protocol::Resp3 {
        description.add(&[b"HELLO", b"3"]);
    }
    description.add_if_set(&["CLIENT", "SETNAME"], &client.name);
    description.add_if_set(&["CLIENT", "SETINFO", "LIB-NAME"], &client.library);
    description.add_if_set(&["CLIENT", "SETINFO", "LIB-VER"], &client.library_version);
    let database = session.keyspace.database();
    if database != Database::default() {
        description.add(&[b"SELECT", database.number().to_string().as_bytes()]);
    }
    if let Some(stamps) = session.transaction.stamps(database) {
        for (key, stamp) in stamps {
            description.add(&[b"WATCH", key]);
            let (key, stamp) = (key.clone(), stamp.into());
            description.add_own(&FrontCommand::Since { key, stamp });
        }
    } else {
        description.add_own(&FrontCommand::Missed);
    }
    describe_presence(presence, &mut description)?;
    (description.0.len() <= MAX_BYTES).then(|| description.0.freeze())
}

fn describe_presence(presence: &Presence, description: &mut Description) -> Option<()> {
    // Its ID would change and no invalidation would reach it again. A client learns from the closed
    // connection that it must empty its cache. A subscription shows this before any client redirects
    // to it, so its front knows even if the leader fails directly after that.
    let channels = presence.names(Topic::Channel);
    if presence.client.is_redirect_target.load(Relaxed)
        || channels.iter().any(|it| it == "__redis__:invalidate")
    {
        return None;
    }
    let (no_evict, no_touch) = {
        let about = presence.client.attributes();
        (about.no_evict, about.no_touch)
    };
    for (is_on, name) in [(no_evict, "NO-EVICT"), (no_touch, "NO-TOUCH")] {
        if is_on {
            description.add(&[b"CLIENT", name.as_bytes(), b"ON"]);
        }
    }
    if let Some(tracking) = &presence.tracking {
        describe_tracking(tracking, description)?;
    }
    if presence.is_monitor {
        description.add(&[b"MONITOR"]);
    }
    if presence.replies == ReplyMode::Off {
        description.add(&[b"CLIENT", b"REPLY", b"OFF"]);
    }
    for topic in Topic::ALL {
        let verb = topic.subscribe_command();
        let names = presence.names(topic);
        if description.0.len() > MAX_BYTES {
            return None;
        }
        if !names.is_empty() {
            let names = names.iter().map(|name| &name[..]);
            let args: Vec<&[u8]> = [verb.as_bytes()].into_iter().chain(names).collect();
            description.add(&args);
        }
    }
    // These two settings apply only to the next command, so they come last.
    match presence.tracking.as_ref().map(|tracking| tracking.mode) {
        Some(TrackingMode::OptIn) if presence.has_caching_flag => {
            description.add(&[b"CLIENT", b"CACHING", b"YES"]);
        }
        Some(TrackingMode::OptOut) if presence.has_caching_flag => {
            description.add(&[b"CLIENT", b"CACHING", b"NO"]);
        }
        _ => {}
    }
    if presence.replies == ReplyMode::Skip {
        description.add(&[b"CLIENT", b"REPLY", b"SKIP"]);
    }
    Some(())
}

/// Adds `CLIENT TRACKING`. Returns `None` for `REDIRECT`, because client IDs change on failover.
fn describe_tracking(tracking: &Tracking, description: &mut Description) -> Option<()> {
    if tracking.redirect.is_some() {
        return None;
    }
    let mut args: Vec<&[u8]> = vec![b"CLIENT", b"TRACKING", b"ON"];
    match tracking.mode {
        TrackingMode::Read => {}
        TrackingMode::OptIn => args.push(b"OPTIN"),
        TrackingMode::OptOut => args.push(b"OPTOUT"),
        TrackingMode::Broadcast => args.push(b"BCAST"),
    }
    if tracking.skips_own {
        args.push(b"NOLOOP");
    }
    if tracking.mode == TrackingMode::Broadcast {
        let prefixes = tracking.prefixes.iter();
        args.extend(prefixes.flat_map(|prefix| [&b"PREFIX"[..], &prefix[..]]));
    }
    description.add(&args);
    Some(())
}
