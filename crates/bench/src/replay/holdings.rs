//! Estimates the cache's contents from the client side: keys that were set, and have not been
//! deleted or found missing since.

use std::{collections::HashMap, time::Duration};

/// The estimated contents of a cache over time.
#[derive(Clone, Debug, Default)]
pub struct Holdings {
    sizes: HashMap<u32, u64>,
    bytes: u64,
    most: u64,
    /// Bytes held, integrated over time.
    byte_seconds: f64,
    changed: Duration,
}

impl Holdings {
    /// Records that `key` has a value of `bytes` bytes.
    pub fn set(&mut self, key: u32, bytes: u64, now: Duration) {
        self.advance(now);
        let before = self.sizes.insert(key, bytes).unwrap_or(0);
        self.bytes = self.bytes - before + bytes;
        self.most = self.most.max(self.bytes);
    }

    /// Records that `key` has no value.
    pub fn unset(&mut self, key: u32, now: Duration) {
        self.advance(now);
        self.bytes -= self.sizes.remove(&key).unwrap_or(0);
    }

    /// Returns the peak number of bytes held.
    pub fn peak(&self) -> u64 {
        self.most
    }

    /// Returns the bytes held, integrated over the time up to `now`.
    pub fn byte_seconds(&mut self, now: Duration) -> f64 {
        self.advance(now);
        self.byte_seconds
    }

    fn advance(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.changed);
        self.byte_seconds += self.bytes as f64 * passed.as_secs_f64();
        self.changed = self.changed.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_peak_and_byte_seconds() {
        let second = Duration::from_secs;
        let mut holdings = Holdings::default();
        holdings.set(1, 100, second(0));
        holdings.set(2, 50, second(1));
        holdings.set(1, 20, second(2));
        holdings.unset(2, second(4));
        holdings.unset(2, second(4));
        holdings.unset(3, second(3));
        assert_eq!(holdings.peak(), 150);
        // 100 for a second, 150 for one, 70 for two, and 20 for six.
        assert_eq!(
            holdings.byte_seconds(second(10)),
            100.0 + 150.0 + 140.0 + 120.0
        );
    }
}
