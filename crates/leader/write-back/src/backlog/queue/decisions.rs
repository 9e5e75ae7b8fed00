//! The ways in which an administrator gives up entries.

use infinicache_wire::give_up::{GiveUp, Plan, QueuedWrite, WriteState};

use super::{Entry, Queue, State};
use crate::keys::EntryKey;

impl Queue {
    /// Describes the unfinished entries after the sequence number `after`.
    pub(crate) fn writes(&self, after: u64) -> impl Iterator<Item = QueuedWrite> {
        let blocker = self.entries().find(|entry| entry.problem().is_some());
        let blocked_after = blocker.map_or(u64::MAX, |entry| entry.key.sequence);
        let unfinished = self
            .entries()
            .filter(move |entry| entry.key.sequence > after && !entry.is_finished());
        unfinished.map(move |entry| QueuedWrite {
            sequence: entry.key.sequence,
            version: entry.key.version,
            name: entry.key.name(),
            size: (!entry.key.is_delete).then_some(entry.key.size),
            state: match entry.problem() {
                Some(problem) => problem,
                None if entry.key.sequence > blocked_after => WriteState::Held,
                None => WriteState::Queued,
            },
        })
    }

    /// Gives up what a preview has shown. Returns `None` if that preview is out of date.
    pub(crate) fn give_up(&mut self, request: &GiveUp) -> Option<Vec<EntryKey>> {
        let writes = Vec::from_iter(self.writes(0));
        let plan = Plan::new(&writes, &request.name, &request.prefixes)?;
        if plan.token() != request.token {
            return None;
        }
        Some(self.abandon(|entry| {
            let found = plan
                .given_up
                .binary_search_by_key(&entry.key.sequence, |write| write.sequence);
            found.is_ok()
        }))
    }

    /// Gives up the entries that are lost or rejected, and returns them.
    pub(crate) fn skip_lost(&mut self) -> Vec<EntryKey> {
        self.abandon(|entry| entry.state == State::Lost || entry.is_rejected)
    }

    /// Gives up the first lost entry, or else the first failing one, and all after it.
    pub(crate) fn discard_held(&mut self) -> Vec<EntryKey> {
        let lost = self.entries().find(|entry| entry.state == State::Lost);
        let first = lost.or_else(|| self.entries().find(|entry| entry.failure.is_some()));
        let first = first.map_or(u64::MAX, |entry| entry.key.sequence);
        self.abandon(|entry| entry.key.sequence >= first)
    }

    fn abandon(&mut self, is_chosen: impl Fn(&Entry) -> bool) -> Vec<EntryKey> {
        let mut abandoned = Vec::new();
        self.latest.clear();
        self.given_up += 1;
        for (sequence, entry) in &mut self.entries {
            if !entry.is_finished() && is_chosen(entry) {
                entry.state = State::Abandoned;
                entry.failure = None;
                abandoned.push(entry.key.clone());
                // A gap is not on the nodes.
                if !entry.is_gap() {
                    self.unrecorded.insert(*sequence, entry.key.clone());
                }
            }
            if entry.state != State::Abandoned {
                self.latest.insert(entry.key.owner.clone(), *sequence);
            }
        }
        abandoned
    }

    /// Makes readers see what an abandoned entry had replaced.
    pub(super) fn hide(&mut self, sequence: u64) {
        let key = &self.entries[&sequence].key;
        if self.latest.get(&key.owner) != Some(&sequence) {
            return;
        }
        let mut earlier = self.entries.range(..sequence);
        match earlier
            .rfind(|(_, entry)| entry.key.owner == key.owner && entry.state != State::Abandoned)
        {
            Some((previous, _)) => self.latest.insert(key.owner.clone(), *previous),
            None => self.latest.remove(&key.owner),
        };
    }

    /// Returns the last entry that was given up but is still on the nodes, and the key that replaces
    /// it there. Entries up to the sequence number `finished` are left to the cursor.
    ///
    /// The replacement is an unacknowledged write without content, which every release drops.
    pub(crate) fn next_unrecorded(&mut self, finished: u64) -> Option<(EntryKey, EntryKey)> {
        loop {
            let last = self.unrecorded.last_entry()?;
            if let Some(entry) = self.entries.get_mut(last.key())
                && entry.key.version == last.get().version
                // Once a replacement has begun, only its end removes the original.
                && (entry.key.sequence > finished || entry.key != *last.get())
            {
                entry.key.is_through = true;
                return Some((last.get().clone(), entry.key.clone()));
            }
            last.remove();
        }
    }

    /// Notes that the nodes have the replacement from [`Self::next_unrecorded`].
    pub(crate) fn mark_recorded(&mut self, sequence: u64) {
        self.unrecorded.remove(&sequence);
    }
}

impl Entry {
    /// Returns why it holds the later entries, if it does.
    fn problem(&self) -> Option<WriteState> {
        match self.state {
            State::Lost => Some(WriteState::Lost),
            State::Unflushed => self.failure.clone().map(WriteState::Failing),
            _ => None,
        }
    }
}
