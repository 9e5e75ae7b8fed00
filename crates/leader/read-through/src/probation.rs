//! The eviction policy for pages, which resists loops and scans.
//!
//! Every page is stored, and first passes through a short *window*, in which readers that are close
//! together share it. When it leaves the window, it keeps its place in the LRU order only if
//! something has not been used since the page's previous stay. A page without a previous stay
//! counts from the time at which the reading of its *group* began: its directory or repository.
//! Otherwise the page is [rejected](infinicache_objects::Catalog::reject), which makes it the next to be
//! evicted, unless it is read again before the space is needed.
//!
//! Staggered readers and their read-ahead may span more than the window. If a page of a large
//! object is needed again just after its rejection, its stay continues and the window widens.
//!
//! So a model that is larger than the pool keeps its first part instead of evicting what it needs
//! next, while a new model replaces an unused one in its first load. The rule is a relative of LIRS
//! (Jiang and Zhang, 2002), with the correlated references of LRU-K (O'Neil et al., 1993).

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{DefaultHasher, Hash, Hasher},
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::hash::HashMap;
use infinicache_objects::{Objects, OriginRecord, Prefix, Scope, next_stamp};
use parking_lot::Mutex;

/// The window has this fraction of the capacity.
const WINDOW_DIVISOR: u64 = 20;

/// The minimum number of full pages in the window, so that those that a reader has fetched for its
/// next requests stay until then. It is limited to this fraction of the capacity.
const MIN_WINDOW: (u64, u64) = (8, 8);

/// The window widens to at most this fraction of the capacity.
const MAX_WINDOW_DIVISOR: u64 = 4;

/// The number of rejected pages that are watched for late readers.
const MAX_WATCHED: usize = 32;

/// A widened window narrows by this fraction of each new page.
const NARROWING_DIVISOR: u64 = 128;

/// The time without a new page after which the reading of a group begins again.
const GROUP_PAUSE: Duration = Duration::from_secs(300);

/// How long ago the reading of a group can have begun, so that new pages in a directory that is
/// always busy still displace what is unused.
const MAX_GROUP_AGE: Duration = Duration::from_secs(3600);

/// The minimum number of pages and of groups that are remembered.
const MIN_HISTORY: usize = 16_384;

/// The windows, and the history of pages and groups.
#[derive(Debug, Default)]
pub(crate) struct Probation(Mutex<State>);

/// The space for which a page competes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Arena {
    /// The prefix of a quota, or an empty one for the whole pool.
    pub(crate) prefix: Prefix,
    /// In bytes without parity.
    pub(crate) capacity: u64,
    /// The size of a full page.
    pub(crate) page_bytes: u64,
}

#[derive(Debug, Default)]
struct State {
    windows: BTreeMap<Prefix, Window>,
    /// The stamp of the last use in each page's previous stay.
    stays: History<u64>,
    /// The stamps of the first and the last new page of each group.
    groups: History<(u64, u64)>,
}

#[derive(Debug, Default)]
struct Window {
    pages: VecDeque<NewPage>,
    bytes: u64,
    /// The total size of the pages that have ever entered.
    entered: u64,
    /// The size in bytes that late readers have needed.
    widened: u64,
    /// The last rejected pages of large objects, each with the stamp of its last use until then.
    watched: VecDeque<(NewPage, u64)>,
}

#[derive(Debug)]
struct NewPage {
    record: Weak<OriginRecord>,
    index: u64,
    bytes: u64,
    /// It displaces only objects whose last use has a lower stamp.
    since: u64,
    /// The value of [`Window::entered`] before it entered.
    position: u64,
}

/// A map that forgets its older half when it is full.
#[derive(Debug, Default)]
struct History<T> {
    newer: HashMap<u64, T>,
    older: HashMap<u64, T>,
}

impl Probation {
    /// Adds a page that is about to be stored, and decides about those that leave the window.
    pub(crate) fn enter(
        &self,
        objects: &Objects,
        arena: &Arena,
        record: &Arc<OriginRecord>,
        index: u64,
    ) {
        let State {
            windows,
            stays,
            groups,
        } = &mut *self.0.lock();
        let (group, now) = (group_of(record), next_stamp());
        let began = group_start(groups, group, now);
        groups.insert(group, (began, now), MIN_HISTORY);

        let page = record.record.page(index);
        let window = windows.entry(arena.prefix.clone()).or_default();
        let new = NewPage {
            record: Arc::downgrade(record),
            index,
            bytes: page.end - page.start,
            since: stays.get(hash((&record.key, index))).unwrap_or(began),
            position: window.entered,
        };
        window.push(objects, arena, new);

        let mut waiting = Vec::new();
        while window.bytes > arena.window_bytes().max(window.widened)
            && let Some(leaving) = window.pages.pop_front()
        {
            window.bytes -= leaving.bytes;
            let Some(record) = leaving.record.upgrade() else {
                continue;
            };
            let Some(page) = objects.stored(&record.page_key(leaving.index)) else {
                // It is still being written, unless that has failed or it is gone already.
                if record.fetches().is_leased(leaving.index) {
                    waiting.push(leaving);
                }
                continue;
            };
            let used = page.reference_bit().last_use();
            let limit = MIN_HISTORY.max(2 * objects.catalog().count());
            stays.insert(hash((&record.key, leaving.index)), used, limit);
            let scope = Scope::Prefix(&arena.prefix);
            let oldest = objects.catalog().oldest_use(scope, leaving.bytes);
            if oldest.is_none_or(|it| it >= leaving.since) {
                objects.catalog().reject(&page);
                if record.record.pages() > 1 {
                    window.watch(leaving, used);
                }
            }
        }
        for page in waiting.into_iter().rev() {
            window.bytes += page.bytes;
            window.pages.push_front(page);
        }
    }

    /// Returns whether a new page would displace something, and so outlast the window in a full arena.
    pub(crate) fn would_accept(
        &self,
        objects: &Objects,
        arena: &Arena,
        record: &OriginRecord,
        index: u64,
    ) -> bool {
        let state = self.0.lock();
        let since = state.stays.get(hash((&record.key, index)));
        let since =
            since.unwrap_or_else(|| group_start(&state.groups, group_of(record), next_stamp()));
        objects
            .catalog()
            .oldest_use(
                Scope::Prefix(&arena.prefix),
                MIN_WINDOW.0 * arena.page_bytes,
            )
            .is_some_and(|oldest| oldest < since)
    }

    /// Forgets the pages of deleted objects, which would otherwise stay until new ones arrive.
    pub(crate) fn sweep(&self) {
        self.0.lock().windows.retain(|_, window| {
            let is_deleted = |it: &mut NewPage| it.record.strong_count() == 0;
            while let Some(page) = window.pages.pop_front_if(is_deleted) {
                window.bytes -= page.bytes;
            }
            !window.pages.is_empty()
        });
    }
}

impl Window {
    /// Adds `new`, and takes back the rejected pages that late readers have read or fetched again.
    fn push(&mut self, objects: &Objects, arena: &Arena, mut new: NewPage) {
        self.entered += new.bytes;
        self.widened = self.widened.saturating_sub(new.bytes / NARROWING_DIVISOR);
        for (page, used) in mem::take(&mut self.watched).into_iter().rev() {
            let span = self.entered - page.position + page.bytes;
            if span > arena.capacity / MAX_WINDOW_DIVISOR {
                continue;
            }
            let is_refetched = page.index == new.index && page.record.ptr_eq(&new.record);
            if !is_refetched && page.last_use(objects).is_none_or(|it| it <= used) {
                self.watched.push_front((page, used));
                continue;
            }
            // If nearly everything has been used since, this is the next pass of a loop.
            let oldest = objects
                .catalog()
                .oldest_accepted_use(Scope::Prefix(&arena.prefix), arena.window_bytes());
            if oldest.is_none_or(|it| it >= used) {
                continue;
            }
            self.widened = self.widened.max(span);
            if is_refetched {
                new.since = page.since;
            } else {
                self.bytes += page.bytes;
                self.pages.push_front(page);
            }
        }
        self.bytes += new.bytes;
        self.pages.push_back(new);
    }

    fn watch(&mut self, rejected: NewPage, used: u64) {
        if self.watched.len() == MAX_WATCHED {
            self.watched.pop_front();
        }
        self.watched.push_back((rejected, used));
    }
}

impl NewPage {
    /// Returns the stamp of its last use, if it is stored.
    fn last_use(&self, objects: &Objects) -> Option<u64> {
        let page = objects.stored(&self.record.upgrade()?.page_key(self.index))?;
        Some(page.reference_bit().last_use())
    }
}

impl Arena {
    fn window_bytes(&self) -> u64 {
        let least = (MIN_WINDOW.0 * self.page_bytes).min(self.capacity / MIN_WINDOW.1);
        (self.capacity / WINDOW_DIVISOR).max(least)
    }
}

impl<T: Copy> History<T> {
    fn get(&self, hash: u64) -> Option<T> {
        let found = self.newer.get(&hash).or_else(|| self.older.get(&hash));
        found.copied()
    }

    /// Inserts a value. At least `limit` entries are remembered, and at most twice as many.
    fn insert(&mut self, hash: u64, value: T, limit: usize) {
        if self.newer.len() >= limit {
            self.older = mem::take(&mut self.newer);
        }
        self.newer.insert(hash, value);
    }
}

/// Returns the stamp at which the current reading of `group` began.
fn group_start(groups: &History<(u64, u64)>, group: u64, now: u64) -> u64 {
    let current = groups
        .get(group)
        .filter(|(_, last)| now.saturating_sub(*last) < GROUP_PAUSE.as_nanos() as u64);
    current
        .map_or(now, |(first, _)| first)
        .max(now.saturating_sub(MAX_GROUP_AGE.as_nanos() as u64))
}

/// Returns the group that the object's readers have named, or else its directory.
fn group_of(record: &OriginRecord) -> u64 {
    let end = record.key.iter().rposition(|it| *it == b'/');
    hash((&record.key[..end.unwrap_or(0)], record.group()))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests;
