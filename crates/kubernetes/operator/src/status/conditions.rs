//! Turns verdicts into Kubernetes conditions by adding transition times.

use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};

/// A condition without its transition time and generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The condition type.
    pub type_: &'static str,
    /// `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// The machine-readable reason.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
}

impl Verdict {
    /// Creates a verdict with status `True`.
    pub fn yes(type_: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            type_,
            status: "True",
            reason,
            message: message.into(),
        }
    }

    /// Creates a verdict with status `False`.
    pub fn no(type_: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status: "False",
            ..Self::yes(type_, reason, message)
        }
    }

    /// Creates a verdict with status `Unknown`.
    pub fn unknown(type_: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status: "Unknown",
            ..Self::yes(type_, reason, message)
        }
    }
}

/// The maximum message length in characters, within the limit of the schema.
const MAX_MESSAGE_LEN: usize = 32_000;

/// Converts verdicts to conditions. An unchanged status keeps its transition time.
pub fn conditions(
    before: &[Condition],
    verdicts: Vec<Verdict>,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let condition = |verdict: Verdict| {
        let before = before.iter().find(|it| it.type_ == verdict.type_);
        let since = before.filter(|it| it.status == verdict.status);
        let since = since.map_or(Time(seconds(now)), |it| it.last_transition_time.clone());
        Condition {
            type_: verdict.type_.into(),
            status: verdict.status.into(),
            reason: verdict.reason.into(),
            message: verdict.message.chars().take(MAX_MESSAGE_LEN).collect(),
            last_transition_time: since,
            observed_generation: generation,
        }
    };
    verdicts.into_iter().map(condition).collect()
}

/// Truncates `time` to whole seconds, as the API server does.
pub(super) fn seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
