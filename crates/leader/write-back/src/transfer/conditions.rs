//! The condition of a request that publishes an entry, in a form that the origin understands.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point};
use infinicache_origin::{ObjectInfo, Publication, WriteCondition};
use parking_lot::Mutex;

/// How long a form is used before the standard one is tried again. A refusal may have had another cause.
const MEMORY: Duration = Duration::from_secs(600);

/// The state of a key at the origin.
#[derive(Clone, Default)]
pub(super) enum Current {
    /// The credentials may allow only writes.
    #[default]
    Unknown,
    Absent,
    Present(Box<ObjectInfo>),
}

/// The ways to state a condition, in the order in which they are tried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Standard,
    /// Ceph finds no match for an ETag in quotes.
    Unquoted,
    /// Not every server supports conditions.
    Omitted,
}

impl Current {
    /// Returns the condition that only this version meets.
    pub(super) fn condition(&self, form: Form) -> WriteCondition {
        match self {
            _ if form == Form::Omitted || fail_point("flushes_are_conditional") => {
                WriteCondition::Always
            }
            Self::Absent => WriteCondition::IfAbsent,
            Self::Present(info) if let Some(etag) = info.strong_etag() => {
                let etag = if form == Form::Unquoted {
                    unquoted(etag)
                } else {
                    etag
                };
                WriteCondition::IfMatch(etag.into())
            }
            _ => WriteCondition::Always,
        }
    }
}

/// An operation, and whether its object is new. A server may support conditions for only some.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    Put(bool),
    Copy(bool),
    Complete(bool),
    Delete,
}

impl Usage {
    pub(super) fn of(publication: Publication<'_>, current: &Current) -> Self {
        let is_new = matches!(current, Current::Absent);
        match publication {
            Publication::Put(..) | Publication::File(_) => Self::Put(is_new),
            Publication::Copy(..) => Self::Copy(is_new),
            Publication::Complete(..) => Self::Complete(is_new),
            Publication::Delete => Self::Delete,
        }
    }
}

/// The forms that a bucket's origin has accepted after refusing another, and since when.
#[derive(Default)]
pub(crate) struct ConditionForms(Mutex<BTreeMap<Usage, (Form, Instant)>>);

impl ConditionForms {
    pub(super) fn get(&self, usage: Usage) -> Form {
        match self.0.lock().get(&usage) {
            Some(&(form, since)) if clock::now() < since + MEMORY => form,
            _ => Form::Standard,
        }
    }

    pub(super) fn remember(&self, usage: Usage, form: Form) {
        self.0.lock().insert(usage, (form, clock::now()));
    }
}

pub(super) fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}
