//! The leader's record of [key leases](infinicache_wire::key_lease), and their revocation.
//!
//! A client's change waits for the revocation *before* it becomes visible. Otherwise one reader could
//! get the new value from the leader, and a later one the old value from a front. An eviction does not
//! wait, because an evicted value may reappear anyway.

mod session;

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_host::{clock, failpoint::fail_point, hash::HashState};
use infinicache_wire::{
    Version,
    key_lease::{Grant, RENEWAL_INTERVAL, Renewal, Renewed, Revoked, SESSION_TIME},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time};

use self::session::Session;

/// The maximum duration of a lease. The tokens of a location must outlast it.
pub const KEY_LEASE_TIME: Duration = Duration::from_secs(30);

/// The maximum number of sessions. Each change looks at all of them.
const MAX_SESSIONS: usize = 1024;

/// The memory for all leases in bytes, of which each session may use an equal share.
const MAX_BYTES: usize = 32 << 20;

/// The key leases of one leader term. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct KeyLeases {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Saves changes the lock while no front holds leases.
    has_sessions: AtomicBool,
    /// The number of times that all leases were revoked.
    generation: AtomicU64,
    /// True once the leader is about to resign.
    has_ended: AtomicBool,
    hasher: HashState,
    state: Mutex<State>,
    acknowledged: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// By the ID of their holder.
    sessions: BTreeMap<u64, Session>,
    /// The number of reasons to grant nothing.
    suspensions: usize,
}

/// A read's request for a lease. It is refused if all leases are revoked during the read.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRequest {
    holder: u64,
    generation: u64,
    scope: Option<u64>,
}

/// A guard that keeps leases from being granted.
pub(crate) struct Suspension<'a> {
    leases: &'a KeyLeases,
}

impl KeyLeases {
    /// Returns a request of `holder`, which checks the permissions of its clients itself.
    pub fn request(&self, holder: u64) -> LeaseRequest {
        LeaseRequest {
            holder,
            generation: self.shared.generation.load(SeqCst),
            scope: None,
        }
    }

    /// Returns a request for a lease that `holder` may use for clients with this `identity`. Call it
    /// before the client's permissions are checked.
    pub fn request_for(&self, holder: u64, identity: impl Hash) -> LeaseRequest {
        let request = self.request(holder);
        let scope = Some(self.shared.hasher.hash_one((request.generation, identity)));
        LeaseRequest { scope, ..request }
    }

    /// Records a lease on a stored key. The caller must check afterwards that the key is neither
    /// locked nor changed, and otherwise drop the grant.
    pub fn grant(&self, request: LeaseRequest, key: &[u8]) -> Option<Grant> {
        let id = self.shared.hasher.hash_one(key);
        let mut state = self.shared.state.lock();
        if state.suspensions > 0 || request.generation != self.shared.generation.load(SeqCst) {
            return None;
        }
        let share = MAX_BYTES.checked_div(state.sessions.len())?;
        let session = state.sessions.get_mut(&request.holder);
        let session = session.filter(|it| it.bytes() + key.len() < share)?;
        Some(Grant {
            session: session.id,
            sequence: session.grant(id, key, clock::now() + KEY_LEASE_TIME),
            key: id,
            valid_ms: KEY_LEASE_TIME.as_millis() as u32,
            scope: request.scope,
        })
    }

    /// Returns the stored key that `holder` has had a lease on under `id`.
    pub fn key(&self, holder: u64, id: u64) -> Option<Bytes> {
        self.shared.state.lock().sessions.get(&holder)?.key(id)
    }

    /// Answers a renewal, once there is a revocation or the interval has passed. A new session gets
    /// `new_id`. `limit` returns how long this process is certain to remain the only leader.
    ///
    /// Returns `None` if the session has ended, or there are too many.
    pub async fn renew(
        &self,
        renewal: &Renewal,
        new_id: impl FnOnce() -> Version,
        limit: impl FnOnce() -> Duration,
    ) -> Option<Renewed> {
        let arrived = clock::now();
        if let Some(has_news) = self.acknowledge(renewal) {
            // A request that is held back would delay the handover.
            if self.shared.has_ended.load(SeqCst) {
                return None;
            }
            let _ = time::timeout(RENEWAL_INTERVAL, has_news.notified()).await;
        }
        let sessions = &mut self.shared.state.lock().sessions;
        let has_room = sessions.len() < MAX_SESSIONS || sessions.contains_key(&renewal.holder);
        if renewal.is_last || !has_room {
            return None;
        }
        self.shared.has_sessions.store(true, SeqCst);
        let now = clock::now();
        let session = sessions.entry(renewal.holder);
        let session = session.or_insert_with(|| Session::new(new_id(), now));
        Some(session.renew(arrived, now + limit().min(SESSION_TIME)))
    }

    /// Applies a renewal's acknowledgement. Returns a signal if its reply should be held back.
    fn acknowledge(&self, renewal: &Renewal) -> Option<Arc<Notify>> {
        let sessions = &mut self.shared.state.lock().sessions;
        let session = sessions.get_mut(&renewal.holder);
        let session = session.filter(|it| Some(it.id) == renewal.session)?;
        self.shared.acknowledged.notify_waiters();
        if renewal.is_last {
            sessions.remove(&renewal.holder);
            return None;
        }
        session.acknowledge(renewal.acknowledged)
    }

    /// Starts to revoke the leases on a stored key. Returns whether a holder may still use one.
    pub(crate) fn begin_revoke(&self, key: &[u8]) -> bool {
        if !self.shared.has_sessions.load(SeqCst) {
            return false;
        }
        let revoked = Revoked::Key(self.shared.hasher.hash_one(key));
        let mut is_pending = false;
        for session in self.shared.state.lock().sessions.values_mut() {
            session.revoke(revoked);
            is_pending |= session.pending(revoked).is_some();
        }
        is_pending
    }

    /// Waits until no holder uses a lease on a stored key. The caller must hold the key's lock.
    pub async fn revoke(&self, key: &[u8]) {
        if self.begin_revoke(key) && !fail_point("changes_wait_for_key_leases") {
            let id = self.shared.hasher.hash_one(key);
            Box::pin(self.until_acknowledged(Revoked::Key(id))).await;
        }
    }

    /// Starts to revoke all leases, including those that reads in progress would get.
    pub fn begin_revoke_all(&self) {
        let mut state = self.shared.state.lock();
        self.shared.generation.fetch_add(1, SeqCst);
        for session in state.sessions.values_mut() {
            session.revoke(Revoked::All);
        }
    }

    /// Waits until all revocations that have begun are in effect, for at most [`SESSION_TIME`].
    pub async fn until_revoked(&self) {
        self.until_acknowledged(Revoked::All).await;
    }

    /// Revokes all leases, and grants none until the result is dropped.
    pub(crate) async fn suspend(&self) -> Suspension<'_> {
        self.shared.state.lock().suspensions += 1;
        let suspension = Suspension { leases: self };
        self.begin_revoke_all();
        self.until_revoked().await;
        suspension
    }

    /// Revokes all leases, and grants no more. A leader must do this before it resigns, because its
    /// successor then waits for nothing.
    pub async fn end(&self) {
        if !fail_point("key_leases_end_before_resignation") {
            self.shared.has_ended.store(true, SeqCst);
            std::mem::forget(self.suspend().await);
        }
    }

    async fn until_acknowledged(&self, revoked: Revoked) {
        let awaited: Vec<_> = {
            let state = self.shared.state.lock();
            let sessions = state.sessions.iter();
            sessions
                .filter_map(|(holder, it)| Some((*holder, it.id, it.pending(revoked)?)))
                .collect()
        };
        for (holder, id, revocation) in awaited {
            let is_pending = || {
                let state = self.shared.state.lock();
                let session = state.sessions.get(&holder);
                session.is_some_and(|it| it.id == id && !it.has_acknowledged(revocation))
            };
            while let signal = self.shared.acknowledged.notified()
                && is_pending()
                && time::timeout_at(revocation.deadline.into(), signal)
                    .await
                    .is_ok()
            {}
        }
    }

    /// Forgets the sessions and leases that have expired.
    pub(crate) fn sweep(&self) {
        let sessions = &mut self.shared.state.lock().sessions;
        let now = clock::now();
        sessions.retain(|_, it| it.sweep(now));
        self.shared.has_sessions.store(!sessions.is_empty(), SeqCst);
    }
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.leases.shared.state.lock().suspensions -= 1;
    }
}

#[cfg(test)]
mod tests;
