//! What was refused lately, and to whom, as `ACL LOG` tells it.

use std::collections::VecDeque;

use bytes::Bytes;

/// Most entries.
const MOST: usize = 128;

/// Most bytes that an entry keeps of a name: a client gives names before it has authenticated.
const LONGEST: usize = 1024;

/// Refusals of the same are one entry if the last was within so many milliseconds.
const TOGETHER_MS: u64 = 60_000;

/// So many of the newest entries are looked through for one of the same.
const LOOKED_AT: usize = 10;

/// What was refused lately, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    entries: VecDeque<Denial>,
    /// Entries that there have been.
    begun: u64,
}

/// What was refused once, or several times within a minute.
#[derive(Clone, Debug)]
pub(crate) struct Denial {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) refused: Refused,
    /// What is known of the client that was refused last.
    pub(crate) client: String,
    /// When it was refused first, in milliseconds since 1970.
    pub(crate) created_ms: u64,
    /// When it was refused last.
    pub(crate) updated_ms: u64,
}

/// What was refused, and to whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    /// What was not allowed: `command`, `key`, `channel` or `auth`.
    pub(crate) reason: &'static str,
    pub(crate) context: Context,
    /// The name of the command, the key or the channel.
    pub(crate) object: Bytes,
    pub(crate) user: Bytes,
}

/// From where a command is called.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Context {
    #[default]
    Connection,
    Transaction,
    Script,
}

impl Context {
    /// What Redis calls it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Connection => "toplevel",
            Self::Transaction => "multi",
            Self::Script => "lua",
        }
    }
}

impl Denials {
    /// Something was refused now, to a client of which this is known.
    pub(crate) fn add(&mut self, refused: Refused, client: String, now_ms: u64) {
        let kept = |name: &Bytes| Bytes::copy_from_slice(&name[..name.len().min(LONGEST)]);
        let refused = Refused {
            object: kept(&refused.object),
            user: kept(&refused.user),
            ..refused
        };
        let is_same =
            |it: &Denial| now_ms.abs_diff(it.updated_ms) <= TOGETHER_MS && it.refused == refused;
        let same = self.entries.iter().take(LOOKED_AT).position(is_same);
        let same = same.and_then(|at| self.entries.remove(at));
        let first = same.unwrap_or_else(|| {
            self.begun += 1;
            Denial {
                id: self.begun - 1,
                count: 0,
                refused,
                client: String::new(),
                created_ms: now_ms,
                updated_ms: now_ms,
            }
        });
        self.entries.push_front(Denial {
            count: first.count + 1,
            client,
            updated_ms: now_ms,
            ..first
        });
        self.entries.truncate(MOST);
    }

    /// The newest entries, so many at most.
    pub(crate) fn newest(&self, count: usize) -> Vec<Denial> {
        self.entries.iter().take(count).cloned().collect()
    }

    /// Forgets all entries.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_refused_again_is_counted_and_what_is_old_goes() {
        let mut denials = Denials::default();
        let mut refuse = |object: &str, now_ms| {
            let refused = Refused {
                reason: "key",
                context: Context::Connection,
                object: object.to_owned().into(),
                user: "app".into(),
            };
            denials.add(refused, format!("at {now_ms}"), now_ms);
            denials.newest(usize::MAX)
        };
        refuse("a", 1_000);
        refuse("b", 2_000);
        let entries = refuse("a", 60_000);
        let told: Vec<_> = entries
            .iter()
            .map(|it| (it.id, it.count, &it.client))
            .collect();
        assert_eq!(
            told,
            [(0, 2, &"at 60000".into()), (1, 1, &"at 2000".into())]
        );
        assert_eq!(refuse("a", 200_000).len(), 3, "that is long ago");
        for number in 0..2 * MOST {
            refuse(&number.to_string(), 300_000);
        }
        assert_eq!(refuse(&"x".repeat(1 << 20), 300_000).len(), MOST);
        assert_eq!(denials.newest(1)[0].refused.object.len(), LONGEST);
    }
}
