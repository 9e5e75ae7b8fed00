//! Reads under [key leases](infinicache_wire::key_lease), and the task that renews their session.

use std::{
    mem,
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::{Error, Holders, Pool};
use infinicache_host::{boxed, clock, task};
use infinicache_wire::{
    control::{ControlCommand, Located},
    key_lease::{Renewal, Renewed},
    listing::ListPage,
    s3_direct::is_long_read,
};
use parking_lot::Mutex;
use tracing::debug;

use crate::{
    error_reply::document,
    known_extents::MAX_EXTENTS,
    leader_client::{LeaderClient, holder::Holder, located_value::LocatedValue},
    lease_table::{LeaseScope, LeasedKey, LeasedRead},
    lookup::LookupOptions,
};

/// How long a session continues after its process was last busy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a renewal may take.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two sessions. It is longer if the leader is too old, or denies the command.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// How long an unused location keeps its read lease, which delays the value's eviction.
const READ_LEASE_IDLE: Duration = Duration::from_millis(250);

/// How often all leases are visited to remove the expired ones. That takes 1 ms for a full table.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The size up to which a listed object is leased in advance. The lookup of a larger one is negligible.
const MAX_LISTED_BYTES: u64 = 2 << 20;

/// How far ahead the extents of a larger object are located, if clients read it in consecutive ranges.
/// Otherwise 128 hosts with ranges of 8 MiB would send the leader 100,000 lookups each second.
const AHEAD_BYTES: u64 = 256 << 20;

/// The approximate size of a location without its routes, and of one route, in bytes.
const LOCATION_BYTES: usize = 768;
const ROUTE_BYTES: usize = 160;

impl LeaderClient {
    /// Like [`Self::look_up_location`], but asks the leader only if no lease covers `range`. If this client
    /// [reports reads](Self::reports_reads), the caller must report the bytes of a long one.
    ///
    /// # Errors
    ///
    /// Fails if the leader or the key's origin does.
    pub async fn look_up_leased(
        &self,
        key: &Bytes,
        range: &Range<u64>,
    ) -> Result<Option<LocatedValue>, Error> {
        if let Some(found) = self.look_up_locally(key, range).await {
            return found;
        }
        let now = clock::boottime();
        let name = self.leased_key(key);
        let reports = self.reports_reads();
        self.lease_listed(key);
        let leased = self.read_leased(Some(&name), now, |found| {
            let end = range.end.min(found.located().size);
            let range = range.start.min(end)..end;
            let is_reported = reports && is_long_read(found.located().size, end - range.start);
            let read = LeasedRead { range, is_reported };
            found.covers(&read.range).then(|| (read, found.clone()))
        });
        if let Some(found) = &leased {
            self.locate_ahead(key, found, range);
            return Ok(leased);
        }
        let holder = self
            .holder()
            .map(Mutex::lock)
            .filter(|it| it.table.wants_grant(&name))
            .map(|it| it.id);
        let found =
            Box::pin(self.look_up_one(key, range, LookupOptions { holder, reports })).await?;
        // Beside a long read from the nodes, a lookup costs too little to delay an eviction for.
        if let Some(found) = &found
            && holder.is_some()
            && (!found.has_read_lease()
                || range.is_empty()
                || is_one_of_many(found, range)
                || self.is_hot(found, range.start))
        {
            self.keep(&name, found.without_early_reads(), now);
            self.locate_ahead(key, found, range);
        }
        Ok(found)
    }

    /// Remembers the small objects of a listing, which its client may be about to read.
    pub(crate) fn record_listing(&self, page: &ListPage) {
        let Some(holder) = self
            .holder()
            .filter(|_| !self.is_hidden() && self.local_leader().is_none())
        else {
            return;
        };
        let small = page
            .entries
            .iter()
            .filter(|entry| entry.size <= MAX_LISTED_BYTES);
        // Copied, or a key would keep its whole page alive.
        let keys = Vec::from_iter(small.map(|entry| Bytes::copy_from_slice(&entry.key)));
        holder.lock().listed.record(&keys);
    }

    /// Leases the keys that follow `key` in a listing in the background, if a client is reading them all.
    fn lease_listed(&self, key: &Bytes) -> Option<()> {
        let mut holder = self.holder()?.lock();
        let mut keys = holder.listed.count_read(key)?;
        // The reads to come justify a session, however slow they are.
        let now = clock::boottime();
        if holder.expect_reads(now) {
            task::spawn(self.clone().hold_leases());
        }
        keys.retain(|key| holder.table.wants_grant(&self.leased_key(key)));
        let locate = |key: &Bytes| ControlCommand::Locate {
            key: key.clone(),
            direct: self.direct().is_some(),
            peek: true,
            wanted: None,
            holder: Some(holder.id),
        };
        let commands = Vec::from_iter(keys.iter().map(locate));
        if keys.is_empty() {
            return None;
        }
        let client = self.clone();
        task::spawn(async move {
            let replies = client
                .control()
                .query_each::<Located>(&commands)
                .await
                .ok()?;
            for (key, reply) in keys.iter().zip(replies) {
                if let Ok(Some(located)) = reply
                    && located.grant.is_some()
                {
                    client.keep(
                        &client.leased_key(key),
                        LocatedValue::new(client.clone(), located, None).ok()?,
                        now,
                    );
                }
            }
            Some(())
        });
        Some(())
    }

    /// Adds the next extents to the lease on `key` in the background, if `range` continues earlier reads.
    fn locate_ahead(&self, key: &Bytes, found: &LocatedValue, range: &Range<u64>) -> Option<()> {
        if !is_one_of_many(found, range) {
            return None;
        }
        let size = found.located().size;
        let start = found.located_until(range.start.checked_sub(1)?);
        let is_due = (range.end..size.min(range.end.saturating_add(AHEAD_BYTES))).contains(&start);
        if !is_due || mem::replace(&mut self.holder()?.lock().is_locating, true) {
            return None;
        }
        let client = self.clone();
        let key = key.clone();
        let found = found.without_early_reads();
        task::spawn(async move {
            let batch = client.locate_extents(&key, &found, start..size).await;
            let mut holder = client.holder()?.lock();
            holder.is_locating = false;
            // A lookup may have replaced the entry meanwhile.
            let current = holder.table.peek(&client.leased_key(&key))?;
            if current.located().record == found.located().record {
                current.extents()?.add(batch.ok()?);
            }
            Some(())
        });
        Some(())
    }

    /// Returns the value of `key` for a client in `scope`, if it is leased and entirely in the hot
    /// cache. Call it also for a client without a scope, because reads start the session.
    pub fn leased_value(&self, scope: Option<u64>, key: &Bytes) -> Option<Vec<Bytes>> {
        let hot_cache = self.hot_cache()?;
        let name = scope.map(|it| (LeaseScope::Clients(it), key.clone()));
        self.read_leased(name.as_ref(), clock::boottime(), |found| {
            let geometry = found.geometry();
            let size = geometry.size();
            let mut memory = self.budget().reserve_spare(size.try_into().ok()?)?;
            let stripes = 0..geometry.stripes();
            if !stripes
                .clone()
                .skip(1)
                .all(|it| hot_cache.contains(found.write(), it))
            {
                return None;
            }
            let read = |stripe| {
                let start = geometry.stripe_offset(stripe);
                let length = geometry.stripe_len(stripe);
                let hit = hot_cache.get(found.write(), &geometry, start..start + length as u64)?;
                Some(hit.hold(memory.split(length)))
            };
            let whole = LeasedRead {
                range: 0..size,
                is_reported: false,
            };
            Some((whole, stripes.map(read).collect::<Option<_>>()?))
        })
    }

    /// Keeps the lease in the reply to a `GET` of `key`, which was `sent` at that time of the lease
    /// clock. Returns the client's scope if there is a lease.
    pub fn keep_lease(&self, key: Bytes, located: &Located, sent: Instant) -> Option<u64> {
        let scope = located.grant.as_ref()?.scope?;
        if located.record.is_none() {
            // Only the hot cache is read under this lease.
            let located = Located {
                lease: None,
                routes: Vec::new(),
                ..located.clone()
            };
            self.keep(
                &(LeaseScope::Clients(scope), key),
                LocatedValue::new(self.clone(), located, None).ok()?,
                sent,
            );
        }
        Some(scope)
    }

    fn read_leased<R>(
        &self,
        key: Option<&LeasedKey>,
        now: Instant,
        read: impl FnOnce(&LocatedValue) -> Option<(LeasedRead, R)>,
    ) -> Option<R> {
        let mut holder = self.holder()?.lock();
        if holder.count_read(now) {
            task::spawn(self.clone().hold_leases());
        }
        holder.table.read(key?, now, read)
    }

    fn keep(&self, key: &LeasedKey, found: LocatedValue, sent: Instant) -> Option<()> {
        let located = found.located();
        let grant = located.grant.as_ref()?;
        let bytes = approximate_size(located);
        let mut holder = self.holder()?.lock();
        let before = holder.table.insert(key, grant, sent, found.clone(), bytes);
        if found.has_read_lease() {
            holder.table.watch(key);
        }
        drop(holder);
        let before = before.filter(|it| it.located().record == located.record)?;
        found.extents()?.adopt(before.extents()?);
        Some(())
    }

    /// Returns whether the hot cache has the byte of `found` at `offset`.
    fn is_hot(&self, found: &LocatedValue, offset: u64) -> bool {
        let stripe = found.stripe_at(offset).zip(self.hot_cache());
        stripe.is_some_and(|((write, stripe), cache)| cache.contains(write, stripe))
    }

    /// Runs one session, until reads become rare or a renewal fails.
    #[boxed]
    async fn hold_leases(self) {
        let Some(holder) = self.holder() else { return };
        let result = self.renew_while_busy(holder).await;
        debug!(?result, "session of key leases ended");
        let mut table = mem::take(&mut holder.lock().table);
        let last = Renewal {
            is_last: true,
            ..table.renewal(holder.lock().id)
        };
        drop(table);
        let pause = match result {
            Ok(()) => {
                holder.lock().ended = last.session;
                // If this fails, the session expires.
                let _ = self.renew(last).await;
                Duration::ZERO
            }
            Err(Error::Refused(_)) => PAUSE_AFTER_REFUSAL,
            Err(_) => PAUSE,
        };
        holder.lock().may_start_at = Some(clock::boottime() + pause);
    }

    async fn renew_while_busy(&self, holder: &Mutex<Holder>) -> Result<(), Error> {
        let id = holder.lock().id;
        let mut swept = clock::boottime();
        loop {
            let renewal = holder.lock().table.renewal(id);
            let sent = clock::boottime();
            let reply = self.renew(renewal).await?;
            let mut holder = holder.lock();
            let reply = reply.filter(|it| Some(it.session) != holder.ended);
            let refused = || Error::Unreachable("the leader starts no session".into());
            holder.table.renewed(&reply.ok_or_else(refused)?, sent);
            let now = clock::boottime();
            if now >= holder.busy_at + IDLE_TIMEOUT {
                return Ok(());
            }
            holder.table.remove_idle(now, READ_LEASE_IDLE);
            if now >= swept + SWEEP_INTERVAL {
                swept = now;
                holder.table.remove_expired(now);
            }
        }
    }

    /// Sends a renewal outside the limit on concurrent requests. Those may all be writes that wait
    /// for it.
    async fn renew(&self, renewal: Renewal) -> Result<Option<Renewed>, Error> {
        let control = self.control();
        let request = ControlCommand::Lease(Box::new(renewal)).encode();
        let exchange = async {
            let (mut connection, generation) = control.check_out().await?;
            let reply = connection.exchange(&request).await;
            let reply = reply.map_err(|it| control.endpoint().configured().connection_error(it))?;
            control.check_in(connection, generation);
            document(reply)
        };
        let reply = clock::within(RENEWAL_TIMEOUT, Box::pin(exchange)).await;
        reply.ok_or_else(|| Error::TimedOut("the proxy did not respond".into()))?
    }
}

/// Returns whether `range` is a small part of a large object, as the ranges of a parallel download are.
fn is_one_of_many(found: &LocatedValue, range: &Range<u64>) -> bool {
    found.located().size > AHEAD_BYTES
        && (1 << 20..AHEAD_BYTES / 2).contains(&range.end.saturating_sub(range.start))
}

/// Returns the memory that a location may come to use, in bytes.
fn approximate_size(located: &Located) -> usize {
    let attributes = located
        .attributes
        .as_ref()
        .map_or(0, |it| it.as_bytes().len());
    // Extents rarely have less than 4 MiB, or more than 12 chunks.
    let extents = located
        .record
        .as_ref()
        .map_or(0, |it| it.size.div_ceil(4 << 20));
    let extents = extents.min(MAX_EXTENTS as u64) as usize;
    attributes
        + (1 + extents) * LOCATION_BYTES
        + (located.members.len() + 12 * extents) * ROUTE_BYTES
}
