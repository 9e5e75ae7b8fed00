//! Verdicts become conditions, with the time of their last change.

use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};

/// What is said of one aspect of a cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Which aspect.
    pub aspect: &'static str,
    /// `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// Why, in one word.
    pub reason: &'static str,
    /// Why, in a sentence.
    pub message: String,
}

impl Verdict {
    /// It is so.
    pub fn so(aspect: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            aspect,
            status: "True",
            reason,
            message: message.into(),
        }
    }

    /// It is not so.
    pub fn not(aspect: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status: "False",
            ..Self::so(aspect, reason, message)
        }
    }

    /// It is not known.
    pub fn unknown(aspect: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status: "Unknown",
            ..Self::so(aspect, reason, message)
        }
    }
}

/// The longest message that the schema of conditions takes.
const LONGEST: usize = 32_000;

/// The conditions for these verdicts. What stays as it is keeps the time at which it began.
pub fn conditions(
    before: &[Condition],
    told: Vec<Verdict>,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let condition = |verdict: Verdict| {
        let before = before.iter().find(|it| it.type_ == verdict.aspect);
        let since = before.filter(|it| it.status == verdict.status);
        let since = since.map_or(Time(seconds(now)), |it| it.last_transition_time.clone());
        Condition {
            type_: verdict.aspect.into(),
            status: verdict.status.into(),
            reason: verdict.reason.into(),
            message: verdict.message.chars().take(LONGEST).collect(),
            last_transition_time: since,
            observed_generation: generation,
        }
    };
    told.into_iter().map(condition).collect()
}

/// An API server keeps whole seconds only.
pub(super) fn seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
