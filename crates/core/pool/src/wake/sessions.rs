//! Tracks the session IDs of a node's latest wakes, and which instance has used them.
//!
//! A session admits only one instance. A wake that renews a session may reach another instance,
//! which then connects with the same ID, as may the replaced instance after it is released. The
//! second instance is therefore rejected, and woken with its own session.
//!
//! An unanswered wake may still be in transit: if Knative starts a process late, it delivers all
//! queued wakes together, in any order. The session ID therefore changes only after an instance has
//! connected with it.

use infinicache_wire::InstanceId;

/// The current and the previous session of a node.
#[derive(Debug, Default)]
pub(crate) struct WakeSessions {
    last: String,
    previous: String,
    /// The instance that has connected with the current session.
    taken: Option<InstanceId>,
}

impl WakeSessions {
    /// Returns the session for a wake that should start an instance. Reuses the current one until
    /// an instance has connected with it, and then calls `new`.
    pub(crate) fn begin(&mut self, new: impl FnOnce() -> String) -> &str {
        if self.last.is_empty() || self.taken.take().is_some() {
            self.previous = std::mem::replace(&mut self.last, new());
        }
        &self.last
    }

    /// Returns the session of the last wake, or the empty string.
    pub(crate) fn last(&self) -> &str {
        &self.last
    }

    /// Returns whether the current member may reconnect with `session`. The previous session is
    /// accepted too, because the latest wake may not have reached the member yet.
    pub(crate) fn admits_again(&mut self, session: &str, member: InstanceId) -> bool {
        if session == self.last {
            self.taken.get_or_insert(member);
        }
        !session.is_empty() && (session == self.last || session == self.previous)
    }

    /// Returns whether a new instance may connect with `session`, and if so claims it for that
    /// instance.
    pub(crate) fn admits(&mut self, session: &str, instance: InstanceId) -> bool {
        let is_last = !session.is_empty() && session == self.last;
        is_last && *self.taken.get_or_insert(instance) == instance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: InstanceId = InstanceId(1);
    const SECOND: InstanceId = InstanceId(2);

    #[test]
    fn session_admits_only_one_instance() {
        let mut wake_sessions = WakeSessions::default();
        wake_sessions.begin(|| "1".into());
        assert!(wake_sessions.admits("1", FIRST));
        assert!(!wake_sessions.admits("1", SECOND));
        assert!(wake_sessions.admits("1", FIRST));

        wake_sessions.begin(|| "2".into());
        assert!(
            !wake_sessions.admits("1", SECOND),
            "the session is outdated"
        );
        assert!(wake_sessions.admits("2", SECOND));
    }

    #[test]
    fn session_is_reused_until_an_instance_connects() {
        let mut wake_sessions = WakeSessions::default();
        assert_eq!(wake_sessions.begin(|| "1".into()), "1");
        assert_eq!(
            wake_sessions.begin(|| "2".into()),
            "1",
            "no instance has connected"
        );
        assert!(
            wake_sessions.admits("1", FIRST),
            "the first wake arrived late"
        );
        assert!(
            !wake_sessions.admits("1", SECOND),
            "the second wake reached another instance"
        );
        assert_eq!(wake_sessions.begin(|| "2".into()), "2");
        assert!(!wake_sessions.admits("1", FIRST), "its wake is replayed");
        assert!(wake_sessions.admits("2", SECOND));
    }

    #[test]
    fn member_may_reconnect_with_either_session() {
        let mut wake_sessions = WakeSessions::default();
        wake_sessions.begin(|| "1".into());
        assert!(wake_sessions.admits("1", FIRST));
        wake_sessions.begin(|| "2".into());
        assert!(wake_sessions.admits_again("1", FIRST));
        assert!(wake_sessions.admits_again("2", FIRST));
        assert!(
            !wake_sessions.admits("2", SECOND),
            "the member has claimed the session"
        );
        wake_sessions.begin(|| "3".into());
        assert!(!wake_sessions.admits_again("1", FIRST));
    }

    #[test]
    fn empty_session_is_rejected() {
        let mut wake_sessions = WakeSessions::default();
        assert!(!wake_sessions.admits("", FIRST));
        assert!(!wake_sessions.admits_again("", FIRST));
        wake_sessions.begin(|| "1".into());
        assert!(
            !wake_sessions.admits_again("", FIRST),
            "there is no previous session"
        );
    }
}
