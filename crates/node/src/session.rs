//! A pure state machine that decides which proxy the node connects to.
//!
//! ```text
//!            woken                welcomed
//! (idle) -----------> dialing --------------> linked
//!    ^                 |  ^  ^                   |
//!    |  timed          |  |  |       lost        |
//!    |  out            |  |  +-------------------+
//!    +-----------------+  | failed: retry with backoff
//! ```
//!
//! A wake for the linked session changes nothing. It only keeps Knative from stopping the node. On
//! a wake for another session, the node dials that session's proxy and keeps the old link until the
//! new one replaces it. After several wakes it alternates between the last two, because Knative may
//! deliver queued wakes in any order and only the proxy knows which one it sent last.
//!
//! A wake is only an invitation. The epochs in welcomes decide who leads: each hello carries the
//! highest epoch that the node has seen, and a proxy with a lower one learns that it is superseded
//! and stops welcoming nodes. The node also rejects wakes with a lower epoch, so that their sender
//! finds out immediately.
//!
//! Two proxies may pick the same epoch. The node follows the first that welcomes it and treats the
//! other as superseded, which makes that one retry with a higher epoch. While the node is linked to
//! a [leader](crate::acceptor), it does not switch to another proxy, and rejects its wakes with
//! that reason.

use std::time::{Duration, Instant};

use infinicache_host::{backoff::Backoff, fail_point};
use infinicache_wire::{RunId, wake::Wake};

use crate::acceptor::Acceptor;

/// Backoff between connection attempts. It resets only after a link has outlasted the longest
/// delay, so a flapping link does not cause rapid reconnects.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// The first failures in a row that do not raise the delay. The next leader waits for a terminating pod, which it
/// cannot wake, and so do its clients.
const QUICK_RETRIES: u32 = 16;

/// How long the node retries a proxy before it gives up and waits for the next wake.
const GIVE_UP_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Session {
    dialling: Option<Dialling>,
    linked: Option<LinkedProxy>,
    leader: Leader,
}

/// The proxy that the node follows: the one with the highest epoch so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) epoch: u64,
    pub(crate) run: RunId,
}

/// The state of the attempts to connect to a proxy.
#[derive(Debug)]
struct Dialling {
    wake: Wake,
    /// Another wake from the same proxy, to try if this one fails.
    other: Option<Wake>,
    /// When the next attempt is due.
    due: Instant,
    /// When to give up.
    until: Instant,
    /// Number of consecutive failures.
    failures: u32,
}

#[derive(Debug)]
struct LinkedProxy {
    wake: Wake,
    since: Instant,
    /// Number of failed attempts before this link was established.
    failures: u32,
}

/// The reason why a wake or welcome is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FencedError {
    /// The sender is fenced by another proxy with a higher or equal epoch.
    #[error("epoch {epoch} is fenced by another proxy with epoch {highest}")]
    Fenced { epoch: u64, highest: u64 },
    /// Another proxy leads and holds an unexpired lease.
    #[error("epoch {epoch} is rejected while the leader with epoch {leader} holds the lease")]
    OtherLeader { epoch: u64, leader: u64 },
}

impl Session {
    /// Handles a wake. Returns `true` if its session is already linked, so there is nothing to do.
    ///
    /// # Errors
    ///
    /// Fails, without changing any state, if the node must not follow the sender.
    pub(crate) fn on_wake(
        &mut self,
        wake: Wake,
        acceptor: &Acceptor,
        now: Instant,
    ) -> Result<bool, FencedError> {
        let (epoch, run) = (wake.epoch, wake.run);
        self.check_leader(epoch, acceptor, now)?;
        self.check_run(Leader { epoch, run })?;
        let highest = self.leader.epoch;
        if epoch < highest && !fail_point("highest_epoch") {
            return Err(FencedError::Fenced { epoch, highest });
        }
        if self.is_linked(&wake.session) {
            return Ok(true);
        }
        let dialled = self.dialling.take();
        let other = dialled.and_then(|dialled| dialled.fallback_for(&wake));
        self.dialling = Some(Dialling {
            wake,
            other,
            due: now,
            until: now + GIVE_UP_AFTER,
            failures: 0,
        });
        Ok(false)
    }

    /// Checks that no other linked leader holds an unexpired lease.
    pub(crate) fn check_leader(
        &self,
        epoch: u64,
        acceptor: &Acceptor,
        now: Instant,
    ) -> Result<(), FencedError> {
        let leader = self.leader.epoch;
        let may_follow = acceptor.may_follow(leader, epoch, now) || fail_point("leader_is_kept");
        if self.linked.is_none() || may_follow {
            Ok(())
        } else {
            Err(FencedError::OtherLeader { epoch, leader })
        }
    }

    /// Checks that the node has not followed another proxy with this epoch. Write IDs would
    /// collide.
    fn check_run(&self, other: Leader) -> Result<(), FencedError> {
        let Leader { epoch, run } = self.leader;
        if epoch != other.epoch || run == other.run || fail_point("distinct_epochs") {
            return Ok(());
        }
        let highest = epoch;
        Err(FencedError::Fenced { epoch, highest })
    }

    /// Returns whether there is a live link for `session`.
    pub(crate) fn is_linked(&self, session: &str) -> bool {
        self.linked
            .as_ref()
            .is_some_and(|linked| linked.wake.session == session)
    }

    /// Returns the wake whose proxy should be dialed next, and when.
    pub(crate) fn next(&self) -> Option<(&Wake, Instant)> {
        let dialling = self.dialling.as_ref()?;
        Some((&dialling.wake, dialling.due))
    }

    /// Returns the proxy with the highest epoch that has welcomed the node.
    pub(crate) fn leader(&self) -> Leader {
        self.leader
    }

    /// Records a failed connection attempt. Returns `false` if the node gives up.
    ///
    /// `random` jitters the next attempt, so that the whole pool does not dial a restarted proxy at
    /// the same moment.
    pub(crate) fn on_failure(&mut self, now: Instant, random: u64) -> bool {
        let Some(dialling) = &mut self.dialling else {
            return false;
        };
        if now >= dialling.until {
            self.dialling = None;
            return false;
        }
        let doublings = dialling
            .failures
            .saturating_sub(QUICK_RETRIES)
            .max(dialling.failures.min(1));
        dialling.due = now + BACKOFF.after(doublings).next_jittered(random as u32);
        dialling.failures = dialling.failures.saturating_add(1);
        if let Some(other) = &mut dialling.other {
            std::mem::swap(&mut dialling.wake, other);
        }
        true
    }

    /// Stops dialing a proxy that has lost to the linked leader. Returns whether it did.
    pub(crate) fn abandon_candidate(&mut self, acceptor: &Acceptor, now: Instant) -> bool {
        let epoch = self.next().map(|(wake, _)| wake.epoch);
        let has_lost = epoch.is_some_and(|it| self.check_leader(it, acceptor, now).is_err());
        self.dialling.take_if(|_| has_lost).is_some()
    }

    /// Handles a welcome from the dialed proxy, whose link replaces any other. Returns its wake.
    ///
    /// # Errors
    ///
    /// Fails, without changing any state, if the node must not follow the sender.
    pub(crate) fn on_welcome(
        &mut self,
        leader: Leader,
        acceptor: &Acceptor,
        now: Instant,
    ) -> Result<Option<Wake>, FencedError> {
        self.check_leader(leader.epoch, acceptor, now)?;
        self.check_run(leader)?;
        self.leader = leader;
        let Some(Dialling { wake, failures, .. }) = self.dialling.take() else {
            return Ok(None);
        };
        self.linked = Some(LinkedProxy {
            wake: wake.clone(),
            since: now,
            failures,
        });
        Ok(Some(wake))
    }

    /// Handles a lost link. Schedules a reconnect, unless another proxy is already being dialed.
    pub(crate) fn on_link_lost(&mut self, now: Instant, random: u64) {
        let Some(LinkedProxy {
            wake,
            since,
            failures,
        }) = self.linked.take()
        else {
            return;
        };
        if self.dialling.is_some() {
            return;
        }
        let lasted = now.saturating_duration_since(since) > BACKOFF.longest();
        let failures = if lasted { 0 } else { failures };
        self.dialling = Some(Dialling {
            wake,
            other: None,
            due: now + BACKOFF.after(failures).next_jittered(random as u32),
            until: now + GIVE_UP_AFTER,
            failures: failures.saturating_add(1),
        });
    }
}

impl Dialling {
    /// Returns a wake to keep as a fallback for `newer`: one for another session of the same proxy.
    /// Wakes from different proxies are not alternated, because epochs decide between those.
    fn fallback_for(self, newer: &Wake) -> Option<Wake> {
        let wakes = [Some(self.wake), self.other];
        let is_another = |wake: &Wake| wake.session != newer.session && wake.proxy == newer.proxy;
        wakes.into_iter().flatten().find(is_another)
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{LeaseOffer, Protocols, UnknownFields, wake::Lifetimes};

    use super::*;

    fn wake(session: &str) -> Wake {
        Wake {
            protocols: Protocols::OURS,
            node: "n".into(),
            proxy: "127.0.0.1:1".into(),
            session: session.into(),
            epoch: 1,
            run: RunId(1),
            lifetimes: Lifetimes::default(),
            dry_run: false,
            later: UnknownFields::new(),
            proof: String::new(),
            encrypt_links: Default::default(),
        }
    }

    /// Returns an acceptor that has granted no lease.
    fn no_lease() -> Acceptor {
        Acceptor::default()
    }

    fn leader(epoch: u64) -> Leader {
        let run = RunId(1);
        Leader { epoch, run }
    }

    fn of_epoch(epoch: u64, session: &str) -> Wake {
        Wake {
            epoch,
            ..wake(session)
        }
    }

    fn dialled(session: &Session) -> Option<&str> {
        session.next().map(|(wake, _)| wake.session.as_str())
    }

    fn linked(name: &str, now: Instant) -> Session {
        let mut session = Session::default();
        session.on_wake(wake(name), &no_lease(), now).unwrap();
        session.on_welcome(leader(1), &no_lease(), now).unwrap();
        session
    }

    #[test]
    fn wake_is_dialed_immediately() {
        let (mut session, now) = (Session::default(), Instant::now());
        assert!(session.next().is_none());
        assert_eq!(session.on_wake(wake("s"), &no_lease(), now), Ok(false));
        assert_eq!(session.next(), Some((&wake("s"), now)));
    }

    #[test]
    fn wake_for_linked_session_changes_nothing() {
        let now = Instant::now();
        let mut session = linked("s", now);
        assert_eq!(session.on_wake(wake("s"), &no_lease(), now), Ok(true));
        assert!(session.next().is_none());
    }

    #[test]
    fn old_link_stays_while_new_session_is_dialed() {
        let now = Instant::now();
        let mut session = linked("old", now);
        assert_eq!(session.on_wake(wake("new"), &no_lease(), now), Ok(false));
        assert!(session.is_linked("old"));
        assert_eq!(dialled(&session), Some("new"));
        session.on_link_lost(now, 0);
        assert_eq!(
            dialled(&session),
            Some("new"),
            "the old session is not redialed"
        );

        session.on_welcome(leader(1), &no_lease(), now).unwrap();
        assert!(session.is_linked("new"));
        assert!(!session.is_linked("old"));
    }

    #[test]
    fn reordered_wakes_are_tried_alternately() {
        let (mut session, now) = (Session::default(), Instant::now());
        session.on_wake(wake("later"), &no_lease(), now).unwrap();
        session.on_wake(wake("earlier"), &no_lease(), now).unwrap();
        assert_eq!(dialled(&session), Some("earlier"));
        session.on_failure(now, 0);
        assert_eq!(dialled(&session), Some("later"));
        session.on_failure(now, 0);
        assert_eq!(dialled(&session), Some("earlier"));
        session.on_wake(wake("earlier"), &no_lease(), now).unwrap();
        session.on_failure(now, 0);
        assert_eq!(
            dialled(&session),
            Some("later"),
            "a repeated wake keeps the fallback"
        );

        session.on_welcome(leader(1), &no_lease(), now).unwrap();
        session.on_link_lost(now, 0);
        session.on_failure(now, 0);
        assert_eq!(
            dialled(&session),
            Some("later"),
            "only the welcomed session is redialed"
        );
    }

    #[test]
    fn only_the_last_waking_proxy_is_dialed() {
        let (mut session, now) = (Session::default(), Instant::now());
        session.on_wake(wake("s"), &no_lease(), now).unwrap();
        let elsewhere = Wake {
            proxy: "127.0.0.1:2".into(),
            ..wake("t")
        };
        session.on_wake(elsewhere, &no_lease(), now).unwrap();
        session.on_failure(now, 0);
        assert_eq!(dialled(&session), Some("t"));
    }

    #[test]
    fn retries_back_off_and_eventually_give_up() {
        let (mut session, start) = (Session::default(), Instant::now());
        session.on_wake(wake("s"), &no_lease(), start).unwrap();
        let mut now = start;
        let mut waits = Vec::new();
        while session.on_failure(now, 0) {
            let due = session.next().unwrap().1;
            waits.push((due - now).as_millis());
            now = due;
        }
        assert!(waits[..18].iter().all(|&wait| wait <= 100));
        waits.dedup();
        assert_eq!(waits, [50, 100, 200, 400, 800, 1600, 2500]);
        assert!(now >= start + GIVE_UP_AFTER);
        assert!(session.next().is_none());

        session.on_wake(wake("s"), &no_lease(), now).unwrap();
        assert_eq!(
            session.next(),
            Some((&wake("s"), now)),
            "a wake resets the backoff"
        );
    }

    #[test]
    fn long_lived_link_resets_the_backoff() {
        let start = Instant::now();
        let mut session = linked("s", start);
        let mut waits = Vec::new();
        let mut now = start;
        for lasted in [0, 0, 0, 60, 0] {
            now += Duration::from_secs(lasted);
            session.on_link_lost(now, 0);
            let due = session.next().unwrap().1;
            waits.push((due - now).as_millis());
            session.on_welcome(leader(1), &no_lease(), now).unwrap();
        }
        assert_eq!(waits, [50, 100, 200, 50, 100]);
    }

    #[test]
    fn lower_epoch_is_rejected_even_for_linked_session() {
        let now = Instant::now();
        let mut session = linked("s", now);
        session.on_welcome(leader(7), &no_lease(), now).unwrap();
        let refused = FencedError::Fenced {
            epoch: 6,
            highest: 7,
        };
        for name in ["s", "other"] {
            assert_eq!(
                session.on_wake(of_epoch(6, name), &no_lease(), now),
                Err(refused)
            );
        }
        assert!(session.next().is_none());
        assert_eq!(
            session.on_wake(of_epoch(7, "s"), &no_lease(), now),
            Ok(true)
        );
        assert_eq!(
            session.on_wake(of_epoch(8, "next"), &no_lease(), now),
            Ok(false)
        );
    }

    #[test]
    fn second_proxy_with_same_epoch_is_fenced() {
        let now = Instant::now();
        let mut session = linked("s", now);
        let other = |epoch| Wake {
            run: RunId(2),
            ..of_epoch(epoch, "other")
        };
        let refused = FencedError::Fenced {
            epoch: 1,
            highest: 1,
        };
        assert_eq!(session.on_wake(other(1), &no_lease(), now), Err(refused));
        let run = RunId(2);
        let welcomed = session.on_welcome(Leader { epoch: 1, run }, &no_lease(), now);
        assert_eq!(welcomed, Err(refused), "a welcome is checked too");
        assert_eq!(session.on_wake(other(2), &no_lease(), now), Ok(false));
        let welcomed = session.on_welcome(Leader { epoch: 2, run }, &no_lease(), now);
        assert!(welcomed.is_ok());
    }

    #[test]
    fn candidate_is_not_dialed_once_the_linked_proxy_leads() {
        let now = Instant::now();
        let mut session = linked("s", now);
        let mut acceptor = Acceptor::default();
        acceptor.on_welcome(1, Duration::from_secs(5), now);
        session
            .on_wake(of_epoch(2, "other"), &acceptor, now)
            .unwrap();
        assert!(!session.abandon_candidate(&acceptor, now));

        let lease = LeaseOffer {
            ms: 5_000,
            leads: true,
            needs_vote: true,
        };
        acceptor.on_ping(1, lease, now);
        assert!(session.abandon_candidate(&acceptor, now));
        assert_eq!(dialled(&session), None);

        session.on_wake(wake("next"), &acceptor, now).unwrap();
        assert!(!session.abandon_candidate(&acceptor, now));
    }

    #[test]
    fn leader_is_kept_until_its_link_is_lost() {
        let now = Instant::now();
        let mut session = linked("s", now);
        let mut led = Acceptor::default();
        let lease = LeaseOffer {
            ms: 5_000,
            leads: true,
            needs_vote: true,
        };
        led.on_welcome(1, Duration::ZERO, now);
        led.on_ping(1, lease, now);
        let refused = Err(FencedError::OtherLeader {
            epoch: 2,
            leader: 1,
        });
        assert_eq!(session.on_wake(of_epoch(2, "other"), &led, now), refused);
        assert_eq!(session.on_wake(wake("s"), &led, now), Ok(true));
        assert_eq!(session.on_wake(wake("next"), &led, now), Ok(false));
        let refused = refused.map(|_| None);
        assert_eq!(session.on_welcome(leader(2), &led, now), refused);
        session.on_link_lost(now, 0);
        assert_eq!(session.on_wake(of_epoch(2, "other"), &led, now), Ok(false));
        assert!(session.on_welcome(leader(2), &led, now).is_ok());
    }
}
