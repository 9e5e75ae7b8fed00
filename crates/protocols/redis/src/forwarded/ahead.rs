//! What the later commands of a pipeline may have changed at another proxy.
//!
//! Of `GET k; SET k new` that proxy may have run both and answered neither. Run again, the `GET`
//! would see the `SET` that follows it. So a front announces the commands that it is about to repeat.

use bytes::Bytes;
use infinicache_host::hash::HashMap;

/// Bytes that the keys of a session may take here. Beyond that any key may have changed.
const MOST: usize = 1 << 20;

/// What a key takes besides its bytes.
const OVERHEAD: usize = 64;

/// What a command does to a key, besides giving it another value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyEffect {
    /// Whether the value is removed, or used before it is.
    pub(super) is_removed: bool,
    /// Whether the value stays, and expires at another time.
    pub(super) is_dated: bool,
}

impl KeyEffect {
    const ANY: Self = Self {
        is_removed: true,
        is_dated: true,
    };
}

/// The changes that a front has announced. A position counts the repeated commands before one.
#[derive(Debug, Default)]
pub(super) struct ChangesAhead {
    /// The last position that changes a key of whichever database, and what all of them do to it.
    keys: HashMap<Bytes, (u64, KeyEffect)>,
    bytes: usize,
    /// The last position that may change any key.
    any_key: u64,
    /// The last position that changes anything.
    last: u64,
    /// How many repeated commands have come.
    repeated: u64,
}

impl ChangesAhead {
    /// The command at `position` changes a key.
    pub(super) fn announce(&mut self, position: u64, key: &[u8], effect: KeyEffect) {
        self.last = position.max(self.last);
        if let Some((last, all)) = self.keys.get_mut(key) {
            *last = position.max(*last);
            all.is_removed |= effect.is_removed;
            all.is_dated |= effect.is_dated;
        } else if self.bytes + key.len() + OVERHEAD <= MOST {
            self.bytes += key.len() + OVERHEAD;
            self.keys
                .insert(Bytes::copy_from_slice(key), (position, effect));
        } else {
            self.announce_any(position);
        }
    }

    /// The command at `position` may change any key.
    pub(super) fn announce_any(&mut self, position: u64) {
        self.any_key = position.max(self.any_key);
        self.last = position.max(self.last);
    }

    /// The next repeated command has come.
    pub(super) fn advance(&mut self) {
        self.repeated += 1;
    }

    /// Whether the commands after that one change anything.
    pub(super) fn has_any(&self) -> bool {
        self.last >= self.repeated
    }

    /// What the commands after that one may do to a key, if they change it.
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
    fn a_change_is_ahead_of_the_commands_before_it_only() {
        let mut ahead = ChangesAhead::default();
        ahead.announce(2, b"k", KeyEffect::default());
        let seen = [(); 3].map(|()| {
            ahead.advance();
            (ahead.of(b"k").is_some(), ahead.of(b"other").is_some())
        });
        assert_eq!(seen, [(true, false), (true, false), (false, false)]);
    }

    #[test]
    fn too_many_keys_stand_for_all() {
        let mut ahead = ChangesAhead::default();
        for number in 0..MOST / OVERHEAD {
            ahead.announce(1, &number.to_le_bytes(), KeyEffect::default());
        }
        ahead.advance();
        assert!(ahead.bytes <= MOST);
        assert_eq!(ahead.of(b"other"), Some(KeyEffect::ANY));
    }
}
