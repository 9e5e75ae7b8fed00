//! Answers a `GET` from the hot cache while its key is [leased](infinicache_wire::key_lease).
//!
//! The front knows neither users nor databases. Each lease names a scope instead, and proves that
//! clients in that scope may read the key. A session learns its scope from a `GET` that it sent alone,
//! and forgets it with any other command. The leader revokes all leases when a permission changes.

use std::time::{Duration, Instant};

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_remote::LeaderClient;
use infinicache_wire::control::Located;

/// How long a session relies on its scope. Its next `GET` shows the leader that it is not idle.
const SCOPE_TIME: Duration = Duration::from_millis(500);

/// The state that the two halves of a session share for this.
#[derive(Debug, Default)]
pub(crate) struct LeasedReads {
    /// The session's scope, and the time until which it applies.
    scope: Option<(u64, Instant)>,
    /// The key of the last command and the time before it was sent, if that was a `GET` on its own.
    asked: Option<(Bytes, Instant)>,
    /// A value that precedes all further replies of the leader.
    answer: Option<Vec<Bytes>>,
}

impl LeasedReads {
    /// Takes note of the session's next command, and returns whether it has been answered here.
    /// `is_alone` is true if the leader has answered all earlier ones.
    pub(crate) fn try_answer(
        &mut self,
        proxy: &LeaderClient,
        args: &[Bytes],
        is_alone: bool,
    ) -> bool {
        self.asked = None;
        let key = match args {
            [name, key] if name.eq_ignore_ascii_case(b"GET") => key,
            _ => {
                self.scope = None;
                return false;
            }
        };
        if !is_alone || self.answer.is_some() {
            return false;
        }
        let now = clock::boottime();
        let scope = self.scope.filter(|it| now < it.1).map(|it| it.0);
        self.answer = proxy.leased_value(scope, key);
        self.asked = self.answer.is_none().then(|| (key.clone(), now));
        self.answer.is_some()
    }

    /// Keeps the lease of a reply. Call it before the session can read another command after the
    /// leader has marked that reply.
    pub(crate) fn record_reply(&mut self, proxy: &LeaderClient, located: &Located) {
        if let Some((key, sent)) = self.asked.take()
            && let Some(scope) = proxy.keep_lease(key, located, sent)
        {
            self.scope = Some((scope, sent + SCOPE_TIME));
        }
    }

    /// Takes the pieces of the value that the client must get next, if there is one.
    pub(crate) fn take_answer(&mut self) -> Option<Vec<Bytes>> {
        self.answer.take()
    }
}
