//! Tracks what the later commands of a pipeline may have changed on a previous leader.
//!
//! Given `GET k; SET k new`, that leader may have run both and replied to neither. A replayed `GET`
//! would then see the `SET` that follows it. So a front announces the commands it is about to
//! replay.

use bytes::Bytes;
use infinicache_host::hash::HashMap;

/// Maximum bytes of announced keys per session. Beyond that, any key is assumed to have changed.
const MAX_BYTES: usize = 1 << 20;

/// Bookkeeping bytes charged for each key.
const OVERHEAD: usize = 64;

/// The effect of a command on a key, other than replacing its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyEffect {
    /// True if the command may delete the value.
    pub(super) is_removed: bool,
    /// True if the command keeps the value and changes its expiry.
    pub(super) changes_expiry: bool,
}

impl KeyEffect {
    const ANY: Self = Self {
        is_removed: true,
        changes_expiry: true,
    };
}

/// The changes that a front has announced. A command's position is the number of replayed commands
/// before it.
#[derive(Debug, Default)]
pub(super) struct ChangesAhead {
    /// For each key, in any database: the last position that changes it, and the combined effect.
    keys: HashMap<Bytes, (u64, KeyEffect)>,
    bytes: usize,
    /// The last position that may change any key.
    any_key: u64,
    /// The last position that changes anything.
    last: u64,
    /// The number of replayed commands received so far.
    repeated: u64,
}

impl ChangesAhead {
    /// Records that the command at `position` changes `key`.
    pub(super) fn announce(&mut self, position: u64, key: &[u8], effect: KeyEffect) {
        self.last = position.max(self.last);
        if let Some((last, all)) = self.keys.get_mut(key) {
            *last = position.max(*last);
            all.is_removed |= effect.is_removed;
            all.changes_expiry |= effect.changes_expiry;
        } else if self.bytes + key.len() + OVERHEAD <= MAX_BYTES {
            self.bytes += key.len() + OVERHEAD;
            self.keys
                .insert(Bytes::copy_from_slice(key), (position, effect));
        } else {
            self.announce_any(position);
        }
    }

    /// Records that the command at `position` may change any key.
    pub(super) fn announce_any(&mut self, position: u64) {
        self.any_key = position.max(self.any_key);
        self.last = position.max(self.last);
    }

    /// Advances to the next replayed command.
    pub(super) fn advance(&mut self) {
        self.repeated += 1;
    }

    /// Returns whether any command after the current one changes anything.
    pub(super) fn has_any(&self) -> bool {
        self.last >= self.repeated
    }

    /// Returns the effect on `key` of the commands after the current one, if they may change it.
    pub(super) fn of(&self, key: &[u8]) -> Option<KeyEffect> {
        if self.any_key >= self.repeated {
            return Some(KeyEffect::ANY);
        }
        let (last, effect) = self.keys.get(key)?;
        (*last >= self.repeated).then_some(*effect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_ahead_of_earlier_commands_only() {
        let mut ahead = ChangesAhead::default();
        ahead.announce(2, b"k", KeyEffect::default());
        let seen = [(); 3].map(|()| {
            ahead.advance();
            (ahead.of(b"k").is_some(), ahead.of(b"other").is_some())
        });
        assert_eq!(seen, [(true, false), (true, false), (false, false)]);
    }

    #[test]
    fn overflow_marks_all_keys_as_changed() {
        let mut ahead = ChangesAhead::default();
        for number in 0..MAX_BYTES / OVERHEAD {
            ahead.announce(1, &number.to_le_bytes(), KeyEffect::default());
        }
        ahead.advance();
        assert!(ahead.bytes <= MAX_BYTES);
        assert_eq!(ahead.of(b"other"), Some(KeyEffect::ANY));
    }
}
