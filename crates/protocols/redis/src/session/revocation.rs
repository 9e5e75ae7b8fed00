//! Closes a connection whose user has lost a permission that it uses.
//!
//! Admission checks each command. This module covers activity that outlives its command.

use std::mem;

use bytes::Bytes;
use infinicache_connection::{Input, Output};
use infinicache_wire::{HiddenDatabase, control, front};

use super::RedisSession;
use crate::{acl::accounts::Account, table::spec::Topic};

impl<R: Input, W: Output> RedisSession<R, W> {
    /// Ends the session if its user has lost the permission for something that it has started.
    pub(crate) fn check_permissions(&mut self) {
        let changes = self.presence.hub.changes();
        if mem::replace(&mut self.checked_at, changes) == changes || !is_revoked(self) {
            return;
        }
        self.presence.is_closing = true;
        if self.is_sending() {
            self.presence.client.close("permission revoked");
        } else {
            // The reply to the command that revoked it may still be queued.
            self.presence.client.inbox.close();
        }
    }
}

/// Returns whether the session's user could no longer start something that the session has started.
fn is_revoked<R, W>(session: &mut RedisSession<R, W>) -> bool {
    let has_transfers = !session.owned.is_empty();
    let (account, presence) = (&session.client.account, &session.presence);
    let is_known = session.is_authenticated();
    let is_denied = |words: &[&'static str], names| !is_known || !may(account, words, names);
    let has_lost_topic = Topic::ALL.into_iter().any(|topic| {
        let names = presence.names(topic);
        !names.is_empty() && is_denied(&[topic.subscribe_command()], names)
    });
    let has_lost_front = session.front.as_ref().is_some_and(|link| {
        let address = vec![Bytes::new()];
        !may(&link.account, &[front::COMMAND], address)
    });
    let select_hidden = [control::Verb::Select.name(), HiddenDatabase::Uploads.name()];
    account.is_removed()
        || has_lost_topic
        || has_lost_front
        || presence.is_monitor && is_denied(&["MONITOR"], Vec::new())
        || presence.tracking.is_some() && is_denied(&["CLIENT", "TRACKING", "ON"], Vec::new())
        || session.client.is_hidden && is_denied(&select_hidden, Vec::new())
        || has_transfers && is_denied(&[control::Verb::Link.name()], Vec::new())
}

fn may(account: &Account, words: &[&'static str], names: Vec<Bytes>) -> bool {
    let words = words.iter().copied().map(Bytes::from);
    account
        .check(&words.chain(names).collect::<Vec<_>>())
        .is_ok()
}
