//! The log of recent denials that `ACL LOG` reports.

use std::collections::VecDeque;

use bytes::Bytes;

/// The maximum number of entries.
const MAX_ENTRIES: usize = 128;

/// The length at which names are truncated, because unauthenticated clients can supply them.
const MAX_NAME_BYTES: usize = 1024;

/// A repeated denial joins an entry that was updated within this many milliseconds.
const GROUPING_WINDOW_MS: u64 = 60_000;

/// The number of newest entries that are searched for a repeated denial.
const GROUPING_DEPTH: usize = 10;

/// The recent denials, newest first.
#[derive(Debug, Default)]
pub(crate) struct Denials {
    entries: VecDeque<Denial>,
    /// The number of entries ever created, which is the next entry's ID.
    next_id: u64,
}

/// A log entry: one denial, or identical denials at most a minute apart.
#[derive(Clone, Debug)]
pub(crate) struct Denial {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) refused: DeniedAction,
    /// The `CLIENT LIST` line of the client that was denied last.
    pub(crate) client: String,
    /// The time of the first denial, in Unix milliseconds.
    pub(crate) created_ms: u64,
    /// The time of the last denial, in Unix milliseconds.
    pub(crate) updated_ms: u64,
}

/// The action that was denied, and the user who attempted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeniedAction {
    /// The kind of denial: `command`, `key`, `channel` or `auth`.
    pub(crate) reason: &'static str,
    pub(crate) context: Context,
    /// The name of the command, the key or the channel.
    pub(crate) object: Bytes,
    pub(crate) user: Bytes,
}

/// The context in which a command is called.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Context {
    #[default]
    Connection,
    Transaction,
    Script,
}

impl Context {
    /// Returns the name that `ACL LOG` reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Connection => "toplevel",
            Self::Transaction => "multi",
            Self::Script => "lua",
        }
    }
}

impl Denials {
    /// Records a denial. `client` is the client's `CLIENT LIST` line.
    pub(crate) fn add(&mut self, refused: DeniedAction, client: String, now_ms: u64) {
        let truncate =
            |name: &Bytes| Bytes::copy_from_slice(&name[..name.len().min(MAX_NAME_BYTES)]);
        let refused = DeniedAction {
            object: truncate(&refused.object),
            user: truncate(&refused.user),
            ..refused
        };
        let is_same = |it: &Denial| {
            now_ms.abs_diff(it.updated_ms) <= GROUPING_WINDOW_MS && it.refused == refused
        };
        let same = self.entries.iter().take(GROUPING_DEPTH).position(is_same);
        let same = same.and_then(|at| self.entries.remove(at));
        let first = same.unwrap_or_else(|| {
            self.next_id += 1;
            Denial {
                id: self.next_id - 1,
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
        self.entries.truncate(MAX_ENTRIES);
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Denial> {
        self.entries.iter().take(count).cloned().collect()
    }

    /// Removes all entries.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_repeats_and_drops_old_entries() {
        let mut denials = Denials::default();
        let mut refuse = |object: &str, now_ms| {
            let refused = DeniedAction {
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
        let summary: Vec<_> = entries
            .iter()
            .map(|it| (it.id, it.count, &it.client))
            .collect();
        assert_eq!(
            summary,
            [(0, 2, &"at 60000".into()), (1, 1, &"at 2000".into())]
        );
        assert_eq!(
            refuse("a", 200_000).len(),
            3,
            "the earlier entry is too old"
        );
        for number in 0..2 * MAX_ENTRIES {
            refuse(&number.to_string(), 300_000);
        }
        assert_eq!(refuse(&"x".repeat(1 << 20), 300_000).len(), MAX_ENTRIES);
        assert_eq!(denials.newest(1)[0].refused.object.len(), MAX_NAME_BYTES);
    }
}
