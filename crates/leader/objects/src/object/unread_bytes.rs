//! Decides which reads of an origin's object count as misses, so that each byte from the origin counts once.
//!
//! What is cached when a read begins does not tell: many readers can share one fetch, and a page that was fetched
//! ahead is cached before its first read.

use std::ops::Range;

/// The bytes that an origin has sent for the readers of one object, and that no read has been charged with.
#[derive(Debug, Default)]
pub struct UnreadBytes {
    /// Negative while reads that were counted at their lookup wait for their fetches.
    balance: i64,
    /// The range of the last read that was counted at its lookup.
    last_lookup: Range<u64>,
    /// True from the start of a preload until the next read.
    is_preloading: bool,
}

impl UnreadBytes {
    /// Adds bytes that the origin has sent.
    pub fn add(&mut self, bytes: u64) {
        if !self.is_preloading {
            self.balance = self.balance.saturating_add_unsigned(bytes);
        }
    }

    /// Charges no read with what has been fetched, or is fetched before the next read.
    pub fn begin_preload(&mut self) {
        self.balance = 0;
        self.is_preloading = true;
    }

    /// Makes fetches count again, because a reader has looked the object up.
    pub fn end_preload(&mut self) {
        self.is_preloading = false;
    }

    /// Returns how many of `length` bytes that a client has received came from the origin.
    pub fn charge_delivered(&mut self, length: u64) -> u64 {
        self.charge(self.available(0).min(length))
    }

    /// Returns how many bytes of `range` will come from the origin, given that `missing` of them are not cached.
    pub fn charge_lookup(&mut self, range: &Range<u64>, missing: u64) -> u64 {
        let last = std::mem::replace(&mut self.last_lookup, range.clone());
        self.charge(if *range == last {
            // The two reads may share a fetch.
            self.available(missing).min(missing)
        } else if range.start == last.end {
            // The fetch for an earlier range may have brought this one too.
            self.available(0).min(range.end - range.start).max(missing)
        } else {
            missing
        })
    }

    /// Returns the balance once `expected` more bytes have been fetched, or 0 if that is negative.
    fn available(&self, expected: u64) -> u64 {
        expected.saturating_add_signed(self.balance)
    }

    fn charge(&mut self, bytes: u64) -> u64 {
        self.balance = self.balance.saturating_sub_unsigned(bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_fetch_is_charged_once() {
        let mut unread = UnreadBytes::default();
        let lookups = [(); 3].map(|()| unread.charge_lookup(&(0..100), 100));
        assert_eq!(lookups, [100, 0, 0]);
        unread.add(100);
        // The object has been evicted.
        assert_eq!(unread.charge_lookup(&(0..100), 100), 100);
        unread.add(100 + 150);
        let deliveries = [(); 3].map(|()| unread.charge_delivered(100));
        assert_eq!(deliveries, [100, 50, 0]);
    }

    #[test]
    fn rest_of_a_page_is_charged_to_the_reads_that_continue() {
        let mut unread = UnreadBytes::default();
        assert_eq!(unread.charge_lookup(&(0..10), 10), 10);
        unread.add(25);
        let charges = [0..10, 10..20, 20..30, 30..40].map(|range| unread.charge_lookup(&range, 0));
        assert_eq!(charges, [0, 10, 5, 0]);
    }

    #[test]
    fn preload_is_charged_to_no_read() {
        let mut unread = UnreadBytes::default();
        unread.add(10);
        unread.begin_preload();
        unread.add(90);
        unread.end_preload();
        unread.add(5);
        assert_eq!(unread.charge_delivered(100), 5);
    }
}
