//! Key access by commands: the flags that `COMMAND GETKEYSANDFLAGS` reports, and the
//! permissions that ACL key patterns must grant.
//!
//! The first flag is `RO` (the value is unchanged), `RW` (modified), `OW` (overwritten regardless
//! of its content) or `RM` (removed). `access` means that the command returns or copies the value's
//! bytes. `update`, `insert` and `delete` name the kind of change.

use bytes::Bytes;

/// The way a command accesses its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyUse {
    /// ACL key patterns do not apply: there are no keys, the arguments at the key positions are
    /// shard channels, or the subcommand's row describes them.
    Unchecked,
    /// The mode of the first key, and the mode of all other keys.
    Fixed(KeyMode, KeyMode),
    /// The mode depends on the command's arguments.
    ByOptions {
        flags: fn(&[Bytes]) -> &'static str,
        access: fn(&[Bytes]) -> Access,
    },
    /// The command can reach keys that it does not name, so it requires read and write permission
    /// on all keys. Most smart client commands name a write in progress instead of its key.
    AnyKey,
}

/// The way a command accesses one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyMode {
    /// The flags, separated by spaces.
    flags: &'static str,
    /// The permissions that the user needs on the key.
    pub(crate) access: Access,
}

pub(super) const INSPECT: KeyMode = KeyMode::new("RO", Access::NEITHER);
pub(super) const READ: KeyMode = KeyMode::new("RO access", Access::READ);
pub(super) const MODIFY: KeyMode = KeyMode::new("RW access update", Access::BOTH);
pub(super) const UPDATE: KeyMode = KeyMode::new("RW update", Access::WRITE);
pub(super) const APPEND: KeyMode = KeyMode::new("RW insert", Access::WRITE);
pub(super) const OVERWRITE: KeyMode = KeyMode::new("OW update", Access::WRITE);
pub(super) const CREATE: KeyMode = KeyMode::new("OW insert", Access::WRITE);
pub(super) const TAKE: KeyMode = KeyMode::new("RW access delete", Access::BOTH);
pub(super) const DELETE: KeyMode = KeyMode::new("RM delete", Access::WRITE);
/// A conditional delete. It requires read permission because the result reveals the value.
pub(super) const COMPARE_AND_DELETE: KeyMode = DELETE.requiring(Access::BOTH);

/// The key of `SET`, which is also read if the old value is returned or compared.
pub(super) const SET_OPTIONS: KeyUse = KeyUse::ByOptions {
    flags: |args| {
        let returns_old = has_any(args, 2, &[b"GET"]);
        if returns_old { MODIFY } else { OVERWRITE }.flags
    },
    access: |args| Access {
        reads: has_any(args, 3, &[b"GET", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"]),
        writes: true,
    },
};

/// The key of `BITFIELD`, which is only read if every operation is a `GET`.
pub(super) const BITFIELD_OPERATIONS: KeyUse = KeyUse::ByOptions {
    flags: |args| {
        let writes = has_any(args, 2, &[b"SET", b"INCRBY"]);
        if writes { MODIFY } else { READ }.flags
    },
    access: |args| {
        let is_get = |it: &[Bytes]| it.len() == 3 && it[0].eq_ignore_ascii_case(b"GET");
        let operations = args.get(2..).unwrap_or_default();
        Access {
            reads: true,
            writes: !operations.chunks(3).all(is_get),
        }
    },
};

impl KeyMode {
    const fn new(flags: &'static str, access: Access) -> Self {
        Self { flags, access }
    }

    /// Returns a mode that reports the same flags but requires the permissions `access`.
    pub(super) const fn requiring(self, access: Access) -> Self {
        Self { access, ..self }
    }
}

/// Read and write permissions on a key, either required or granted. A command that requires neither
/// reveals only metadata, such as the key's existence or the value's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Access {
    reads: bool,
    writes: bool,
}

impl Access {
    pub(crate) const NEITHER: Self = Self::new(false, false);
    pub(crate) const READ: Self = Self::new(true, false);
    pub(crate) const WRITE: Self = Self::new(false, true);
    pub(crate) const BOTH: Self = Self::new(true, true);

    const fn new(reads: bool, writes: bool) -> Self {
        Self { reads, writes }
    }

    /// Returns whether these permissions include all of `other`.
    pub(crate) fn covers(self, other: Self) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }

    /// Returns the permissions that are in `self` or in `other`.
    pub(crate) fn union(self, other: Self) -> Self {
        Self::new(self.reads || other.reads, self.writes || other.writes)
    }
}

/// Returns the flags of the first key in the call `args`, and the flags of all its other keys.
pub(crate) fn of(key_use: KeyUse, args: &[Bytes]) -> [&'static str; 2] {
    match key_use {
        KeyUse::Fixed(first, others) => [first.flags, others.flags],
        KeyUse::ByOptions { flags, .. } => [flags(args); 2],
        KeyUse::Unchecked | KeyUse::AnyKey => [INSPECT.flags; 2],
    }
}

/// Returns whether an argument at index `from` or later is one of `options`, ignoring case.
fn has_any(args: &[Bytes], from: usize, options: &[&[u8]]) -> bool {
    let is_option = |arg: &Bytes| options.iter().any(|it| arg.eq_ignore_ascii_case(it));
    args.iter().skip(from).any(is_option)
}
