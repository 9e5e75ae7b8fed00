//! The resumable reader of fronts, the S3 gateway and the client library.
//!
//! It returns the bytes of one version. If they move, or the leader changes, it locates the key
//! again and continues where it was. [`ReadRetry`] limits the attempts between two pieces. If the
//! key has another version by then, a caller that has passed nothing on may
//! [restart](ReadFailure::restart) with that.
//!
//! If the bytes are not where the leader says, the leader is asked to read them. Only it can confirm the damage, drop
//! the value, or turn to its origin or backup. So a miss is always the leader's answer, and never a reader's guess.

use std::{
    io,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use infinicache_engine::{
    Error, Holders, Pool, ReadError, ReadRetry, Reader,
    read::{fetch, read_into, reserve, stripe_memory},
};
use infinicache_host::{blank, boxed, clock, fail_point};
use infinicache_pages::{HeldPages, Origins, Pages};
use infinicache_wire::{
    decode::LARGE_PAYLOAD,
    pages::{Offsets, Wanted},
};

use crate::{
    leader_client::{LeaderClient, located_value::LocatedValue},
    located_reader::{LocatedReader, timed_out},
    paged_value::{FindLeader, PagedValue},
    source_counter::SourceCounter,
};

/// How long the first attempts wait for the only copy of a small value. If its node has stopped
/// responding, the leader soon turns to the value's origin.
const SINGLE_COPY_TIMEOUTS: [Duration; 3] = [Duration::from_secs(1); 3];

/// How a process reads values.
#[derive(Clone)]
pub struct ReadOptions {
    /// How long the nodes may send nothing, and how long a read waits for the next leader.
    pub timeout: Duration,
    /// The key's database, or `None` for the one that the leader's client has selected.
    pub database: Option<u8>,
    /// The origins from which this process fetches missing pages itself.
    pub origins: Option<Arc<dyn Origins>>,
    /// The page fetches that the read shares with others, if any.
    pub pages: Option<Pages>,
    /// The way to the next leader, unless the leader's client finds it by itself.
    pub find_leader: Option<FindLeader>,
    /// The counter for the sources of a value with a record, if the caller wants to know them.
    pub sources: Option<SourceCounter>,
}

/// The reason why a version cannot be read.
#[derive(Debug)]
pub enum ReadFailure {
    /// The key has this other value by now.
    Replaced(LocatedValue),
    /// The key has no value by now.
    Removed,
    /// The cache or the origin failed.
    Failed(Error),
}

/// A reader for a range of one version of a value.
pub struct ValueReader {
    leader: LeaderClient,
    key: Option<Bytes>,
    options: ReadOptions,
    found: LocatedValue,
    /// The bytes that have not been returned yet.
    rest: Range<u64>,
    attempt: Option<LocatedReader>,
    /// What earlier attempts have fetched ahead. A full pool may evict it before it is read.
    ahead: HeldPages,
    /// The number of attempts that have failed.
    failures: usize,
}

impl ReadOptions {
    /// Returns the options of a process that has no origins.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            database: None,
            origins: None,
            pages: None,
            find_leader: None,
            sources: None,
        }
    }
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<ReadFailure> for io::Error {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Replaced(_) | ReadFailure::Removed => Self::new(
                io::ErrorKind::StaleNetworkFileHandle,
                "the object changed while it was read",
            ),
            ReadFailure::Failed(error) => Self::other(error),
        }
    }
}

impl ReadFailure {
    /// Returns the value with which the read starts again.
    ///
    /// # Errors
    ///
    /// Returns this failure, unless the value was replaced and `retry` allows another attempt.
    pub fn restart(self, retry: &mut ReadRetry) -> Result<LocatedValue, Self> {
        match self {
            Self::Replaced(current) if retry.may_restart(clock::now()) => Ok(current),
            failure => Err(failure),
        }
    }
}

impl ValueReader {
    /// Creates a reader for `range`, which is clamped to the value's size. Without its `key`, a
    /// value cannot be located again, and must be one object on the nodes.
    pub fn new(
        leader: LeaderClient,
        key: Option<Bytes>,
        found: LocatedValue,
        range: Range<u64>,
        options: ReadOptions,
    ) -> Self {
        let end = range.end.min(found.located().size);
        let found = if key.is_some() {
            found.for_first_attempt()
        } else {
            found
        };
        Self {
            leader,
            key,
            options,
            found,
            rest: range.start.min(end)..end,
            attempt: None,
            ahead: HeldPages::default(),
            failures: 0,
        }
    }

    /// Returns the offsets of the bytes that are left.
    pub fn rest(&self) -> Range<u64> {
        self.rest.clone()
    }

    /// Returns the number of bytes that are left.
    pub fn remaining(&self) -> u64 {
        self.rest.end - self.rest.start
    }

    /// Returns the next pieces, or none at the end. They count against the buffer budget.
    ///
    /// # Errors
    ///
    /// Fails if this version cannot be read any further.
    pub async fn next(&mut self) -> Result<Vec<Bytes>, ReadFailure> {
        self.next_before(self.rest.end).await
    }

    /// Returns the next `length` bytes, or all that are left, in one buffer. Neither the buffer nor
    /// the reader holds any of the budget afterwards, except for pages that time out by themselves.
    ///
    /// # Errors
    ///
    /// See [`Self::next`]. [`Error::OutOfMemory`] if the buffer cannot be allocated.
    pub async fn copy_next(&mut self, length: u64) -> Result<Bytes, ReadFailure> {
        let end = self.rest.start + length.min(self.remaining());
        self.end_attempt();
        let began = clock::now();
        let mut retry = ReadRetry::default();
        while self.is_one_unit(end) {
            let unit = clock::within(self.timeout(), read_unit(&self.leader, &self.found)).await;
            match unit.unwrap_or_else(|| Err(timed_out())) {
                Ok(unit) => {
                    self.rest.start = end;
                    return Ok(unit);
                }
                Err(error) => self.relocate(error, began, &mut retry).await?,
            }
        }
        let zeros = blank::bytes((end - self.rest.start) as usize);
        let mut buffer = try_allocate(end - self.rest.start)?;
        while self.rest.start < end {
            for piece in self.next_before(end).await? {
                if zeros.is_none() {
                    buffer.extend_from_slice(&piece);
                }
            }
        }
        self.end_attempt();
        Ok(zeros.map_or_else(|| buffer.into(), Bytes::from_static))
    }

    /// Reads the bytes that are left into the start of `buffer`, and returns their number.
    ///
    /// # Errors
    ///
    /// See [`Self::next`]. The buffer may then be partly overwritten.
    ///
    /// # Panics
    ///
    /// If the buffer is too short.
    pub async fn read_into(mut self, buffer: &mut [u8]) -> Result<usize, ReadFailure> {
        let buffer = &mut buffer[..self.remaining() as usize];
        let began = clock::now();
        let mut retry = ReadRetry::default();
        while self.found.located().record.is_none() {
            match read_into(
                &self.leader,
                &self.found,
                self.rest.start,
                buffer,
                self.timeout(),
            )
            .await
            {
                Ok(length) => return Ok(length),
                Err(error) => self.relocate(error, began, &mut retry).await?,
            }
        }
        let mut length = 0;
        while !self.rest.is_empty() {
            for piece in self.next().await? {
                buffer[length..][..piece.len()].copy_from_slice(&piece);
                length += piece.len();
            }
        }
        Ok(length)
    }

    /// Returns the next pieces, and reads nothing beyond `end` ahead.
    #[boxed]
    async fn next_before(&mut self, end: u64) -> Result<Vec<Bytes>, ReadFailure> {
        let began = clock::now();
        let mut retry = ReadRetry::default();
        while self.rest.start < end {
            if self.attempt.is_none() {
                self.attempt = Some(self.open(self.rest.start..end)?);
            }
            let timeout = self.timeout();
            let attempt = self.attempt.as_mut().expect("it has just been opened");
            match attempt.next(timeout).await {
                Ok(pieces) if pieces.is_empty() => {}
                Ok(pieces) => {
                    self.rest.start += pieces.iter().map(|it| it.len() as u64).sum::<u64>();
                    self.ahead.release_until(self.rest.start);
                    return Ok(pieces);
                }
                Err(error) => self.relocate(error, began, &mut retry).await?,
            }
        }
        Ok(Vec::new())
    }

    /// Returns how long the nodes may send nothing in the current attempt.
    fn timeout(&self) -> Duration {
        let located = self.found.located();
        let is_single_copy = located.record.is_none()
            && located.members.len() == 1
            && self.found.geometry().stripes() == 1;
        match SINGLE_COPY_TIMEOUTS.get(self.failures) {
            Some(&short) if is_single_copy && self.key.is_some() => short.min(self.options.timeout),
            _ => self.options.timeout,
        }
    }

    fn end_attempt(&mut self) {
        if self.attempt.is_some()
            && let Some(pages) = &self.options.pages
            && let Some(record) = &self.found.located().record
        {
            self.ahead = pages.hold(record, &self.rest);
        }
        self.attempt = None;
    }

    fn open(&self, range: Range<u64>) -> Result<LocatedReader, Error> {
        if let Some(value) = self.found.local_value() {
            return Ok(LocatedReader::Local(
                value.clone(),
                range,
                self.leader.budget().clone(),
            ));
        }
        let Some(record) = &self.found.located().record else {
            let reader = Reader::new(self.leader.clone(), self.found.clone(), range);
            return Ok(LocatedReader::Whole(reader));
        };
        let no_key = || Error::Protocol("the leader sent a record without its key".into());
        let key = self.key.clone().ok_or_else(no_key)?;
        let options = &self.options;
        let open = |it: &Arc<dyn Origins>| it.open(options.database.unwrap_or(0), &key, record);
        let value = PagedValue {
            leader: self.leader.clone(),
            found: self.found.clone(),
            database: options.database,
            origin: options.origins.as_ref().and_then(open),
            key,
            find_leader: options.find_leader.clone(),
            timeout: options.timeout,
            sources: options.sources.clone(),
        };
        let own_pages = || Pages::new(self.leader.budget().clone());
        let pages = options.pages.clone().unwrap_or_else(own_pages);
        Ok(LocatedReader::Extents(value.read(&pages, range)))
    }

    /// Returns whether the bytes up to `end` are the whole value, and that is a single unit.
    fn is_one_unit(&self, end: u64) -> bool {
        let geometry = self.found.geometry();
        self.found.located().record.is_none()
            && self.found.local_value().is_none()
            && end > 0
            && (self.rest.start..end) == (0..geometry.size())
            && geometry.unit_len(0, 0) as u64 == end
    }

    /// Finds this version again after an attempt has failed with `error`. The caller has been waiting since `began`.
    #[boxed]
    async fn relocate(
        &mut self,
        error: Error,
        began: Instant,
        retry: &mut ReadRetry,
    ) -> Result<(), ReadFailure> {
        self.attempt = None;
        let Some(key) = self.key.clone() else {
            return Err(error.into());
        };
        self.leader.forget_lease(&key);
        let is_early = matches!(error, Error::TimedOut(_)) && self.timeout() < self.options.timeout;
        self.failures += 1;
        self.found = if is_early {
            self.locate(key, began).await?
        } else if matches!(error, Error::Lost { .. }) {
            let current = self.locate(key, began).await?;
            let error = if self.leader_decides() {
                not_where_located()
            } else {
                error
            };
            if self.has_moved(&current) {
                retry.wait(ReadError::Replaced(error)).await?;
                current
            } else if self.may_relay(&current) {
                current.relayed()
            } else {
                // The leader drops a lost value only once its key is unlocked.
                retry.wait(ReadError::Transient(error)).await?;
                current
            }
        } else if self.found.located().record.is_none() {
            // The origin does not have to wait for hung disks or nodes.
            let failed = match error {
                Error::TimedOut(_) if self.may_use_origin(&self.found) => {
                    ReadError::Transient(error)
                }
                error => error.into(),
            };
            retry.wait(failed).await?;
            let current = self.locate(key, began).await?;
            if self.may_use_origin(&current) && !self.has_moved(&current) {
                current.relayed()
            } else {
                current
            }
        } else if error.is_unsupported() && self.leader.knows_pages() {
            self.leader.stop_using_pages();
            self.locate(key, began).await?
        } else {
            // A reader of extents has done its own retries.
            return Err(error.into());
        };
        Ok(())
    }

    /// Returns whether `current` has other chunks or members than the last attempt had.
    fn has_moved(&self, current: &LocatedValue) -> bool {
        let (before, now) = (self.found.located(), current.located());
        (before.write, &before.members) != (now.write, &now.members)
    }

    /// Returns whether the leader can relay `current`, and the last attempt has not asked it to.
    fn may_relay(&self, current: &LocatedValue) -> bool {
        self.found.located().record.is_none()
            && current.located().record.is_none()
            && self.leader_decides()
    }

    /// Returns whether the leader can relay `current` from an origin, and the last attempt has not asked it to.
    fn may_use_origin(&self, current: &LocatedValue) -> bool {
        current.located().has_origin && self.may_relay(current)
    }

    /// Returns whether the leader can read a value for others. That of release 0.1.0 cannot.
    fn leader_decides(&self) -> bool {
        self.leader.knows_pages() && !fail_point("leader_decides_misses")
    }

    /// Returns the current location of this version, for a caller that has been waiting since `began`.
    #[boxed]
    async fn locate(&mut self, key: Bytes, began: Instant) -> Result<LocatedValue, ReadFailure> {
        // The wait for silent nodes counts toward the failover wait, so that the two do not add up.
        self.leader.control().endpoint().check_wait(began)?;
        if let Some(find_leader) = &self.options.find_leader
            && let Some(leader) = find_leader().await
        {
            self.leader = leader;
        }
        let current = if let database @ Some(_) = self.options.database {
            let offsets = Offsets::NONE;
            let wanted = Wanted {
                offsets,
                database,
                reports: false,
            };
            self.leader.locate_range(key, wanted).await?
        } else {
            self.leader.look_up_location(&key, &(0..0)).await?
        };
        let current = current.ok_or(ReadFailure::Removed)?;
        if current.located().version != self.found.located().version {
            return Err(ReadFailure::Replaced(current));
        }
        Ok(current)
    }
}

/// Returns the error for a value whose chunks are missing although the leader still has it. It is not a miss.
fn not_where_located() -> Error {
    Error::Unreachable("the value's chunks are not where the leader has them".into())
}

#[boxed]
async fn read_unit(leader: &LeaderClient, found: &LocatedValue) -> Result<Bytes, Error> {
    let memory = stripe_memory(&found.geometry());
    let mut memory = reserve(leader.budget(), memory).await?;
    // The caller may keep the value indefinitely, so attach an empty reservation to it.
    let units = fetch(leader, found, 0, &[0], memory.split(0)).await?;
    let unit = units.into_iter().next().unwrap_or_default();
    // A small unit would keep a whole receive buffer alive.
    Ok(match unit.len() {
        LARGE_PAYLOAD.. => unit,
        _ => BytesMut::from(&unit[..]).freeze(),
    })
}

/// Allocates a buffer for `length` bytes.
///
/// # Errors
///
/// [`Error::OutOfMemory`], where an ordinary allocation would abort.
pub fn try_allocate(length: u64) -> Result<Vec<u8>, Error> {
    let mut buffer = Vec::new();
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let failed = |_| Error::OutOfMemory(format!("failed to allocate {length} bytes"));
    buffer.try_reserve_exact(length).map_err(failed)?;
    Ok(buffer)
}
