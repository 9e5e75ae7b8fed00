//! What rules have to know of a command: its name, its categories, and what it does to which keys.

use super::category::Categories;

/// A command that rules can name.
#[derive(Debug)]
pub(super) struct KnownCommand {
    /// In lower case; that of a subcommand is like `client|id`.
    pub(super) name: &'static str,
    pub(super) categories: Categories,
    pub(super) keys: &'static [KeyPlace],
}

/// Where keys are among the arguments, and what is done to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyPlace {
    /// From the first to the last, which counts from the end if it is negative, with a step.
    Range(Access, usize, isize, usize),
    /// As many as this argument says, behind it, with a step.
    Counted(Access, usize, usize),
    /// The command may reach keys that it does not name.
    Anywhere(Access),
}

/// What is done to a key, or may be: its value is read, or changed. A command that does neither
/// tells no more than that the key is there, or how long its value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) reads: bool,
    pub(super) writes: bool,
}

impl Access {
    pub(super) const NEITHER: Self = Self {
        reads: false,
        writes: false,
    };
    pub(super) const READ: Self = Self {
        reads: true,
        writes: false,
    };
    pub(super) const WRITE: Self = Self {
        reads: false,
        writes: true,
    };
    pub(super) const BOTH: Self = Self {
        reads: true,
        writes: true,
    };

    /// Whether who may do this may do `other`.
    pub(super) fn covers(self, other: Self) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }

    /// This and `other`.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            reads: self.reads || other.reads,
            writes: self.writes || other.writes,
        }
    }
}
