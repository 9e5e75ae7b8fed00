//! Publishes Kubernetes events for a cache: one for each condition change and each data loss.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{
    Client, Resource,
    runtime::events::{Event, EventType, Recorder, Reporter},
};
use tracing::warn;

use crate::{
    names::MANAGER,
    resource::{Cache, status::CacheStatus},
    status::{
        fronts::{KUBERNETES_TOO_OLD, LOCAL_READS},
        health::STORE_REACHABLE,
        hosts::SURVIVES_HOST,
        links::{LINKS_ENCRYPTED, SWITCHING},
        losses::{DATA_LOST, OBJECTS_LOST, RESTARTED_EMPTY},
        origins::ORIGINS_REACHABLE,
        pins::PINS_CACHED,
        preloaded::{PRELOAD_FAILED, PRELOADED},
        ready::WAKING,
        write_back::{UNFLUSHED_LOST, WRITE_BACK},
    },
};

/// The maximum length of an event's note, in bytes.
const MAX_NOTE_LEN: usize = 1000;

/// An event to publish for a cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheEvent {
    /// The machine-readable reason.
    pub reason: String,
    /// The human-readable message.
    pub note: String,
    /// True if the event needs the user's attention.
    pub is_warning: bool,
}

impl CacheEvent {
    /// Creates an event that needs the user's attention.
    pub(crate) fn warning(reason: &str, note: &str) -> Self {
        Self {
            reason: reason.into(),
            note: note.into(),
            is_warning: true,
        }
    }

    /// Returns the events for a change of the status.
    ///
    /// `is_handover` means that a proxy is stopping on purpose, so having no leader is normal.
    pub fn of(before: &CacheStatus, after: &CacheStatus, is_handover: bool) -> Vec<Self> {
        let mut happened = Self::between(&before.conditions, &after.conditions);
        for it in &mut happened {
            it.is_warning &= !(is_handover && ["Loading", "NoLeader"].contains(&&*it.reason));
        }
        let writes_back = after.conditions.iter().any(|it| it.type_ == WRITE_BACK);
        // Each loss is an event, also while the condition still reports an earlier one.
        let [before, after] = [before, after].map(|it| it.losses.clone().unwrap_or_default());
        if after.empty_restarts > before.empty_restarts {
            let note = "the cache restarted empty: the leader reached too few nodes to recover their values";
            happened.push(Self::warning(RESTARTED_EMPTY, note));
            if writes_back {
                let note = "any unflushed writes were lost with the nodes; check the origins for the latest ones";
                happened.push(Self::warning(UNFLUSHED_LOST, note));
            }
        }
        if after.objects > before.objects {
            let (new, total) = (after.objects - before.objects, after.objects);
            let note = format!("values lost: {new}; total so far: {total}");
            happened.push(Self::warning(OBJECTS_LOST, &note));
        }
        happened
    }

    /// Returns the events for the changes between two sets of conditions.
    ///
    /// Messages are not compared, because they contain numbers that change constantly. The
    /// exception is the one that names lost objects.
    pub fn between(before: &[Condition], after: &[Condition]) -> Vec<Self> {
        let is_new = |it: &&Condition| {
            let before = before.iter().find(|before| before.type_ == it.type_);
            before.is_none_or(|before| {
                (&before.status, &before.reason) != (&it.status, &it.reason)
                    || it.reason == UNFLUSHED_LOST && before.message != it.message
            })
        };
        // A healthy condition is only worth an event if it was unhealthy before.
        let is_news = |it: &&Condition| {
            let before = before.iter().find(|before| before.type_ == it.type_);
            let was_so = before.is_some_and(|it| it.type_ == "Ready" || it.status == "True");
            it.status == "True" || was_so || it.type_ != "Ready" && is_warning(it)
        };
        let others = after.iter().filter(|it| it.type_ != DATA_LOST);
        let happened = others.filter(is_new).filter(is_news);
        happened
            .map(|it| Self {
                reason: it.reason.clone(),
                note: it.message[..it.message.floor_char_boundary(MAX_NOTE_LEN)].into(),
                is_warning: is_warning(it),
            })
            .collect()
    }
}

fn is_warning(condition: &Condition) -> bool {
    match &*condition.type_ {
        "Ready" => condition.status != "True" && condition.reason != WAKING,
        "Stalled" | "Degraded" | "Full" => condition.status == "True",
        ORIGINS_REACHABLE | PINS_CACHED | STORE_REACHABLE | SURVIVES_HOST | WRITE_BACK => {
            condition.status == "False"
        }
        LOCAL_READS => condition.reason == KUBERNETES_TOO_OLD,
        LINKS_ENCRYPTED => condition.status == "False" && condition.reason != SWITCHING,
        PRELOADED => condition.reason == PRELOAD_FAILED,
        _ => false,
    }
}

/// Creates an event recorder. Reuse it, so that repeated events are merged into one with a count.
pub fn recorder(client: &Client) -> Recorder {
    let reporter = Reporter {
        controller: MANAGER.into(),
        instance: std::env::var("HOSTNAME").ok(),
    };
    Recorder::new(client.clone(), reporter)
}

/// Publishes events for `cache`.
///
/// Failures are only logged, because the cache does not depend on its events.
pub async fn publish(recorder: &Recorder, cache: &Cache, happened: Vec<CacheEvent>) {
    let about = cache.object_ref(&());
    for CacheEvent {
        reason,
        note,
        is_warning,
    } in happened
    {
        let event = Event {
            type_: if is_warning {
                EventType::Warning
            } else {
                EventType::Normal
            },
            action: "Reconcile".into(),
            reason,
            note: Some(note),
            secondary: None,
        };
        if let Err(error) = recorder.publish(&event, &about).await {
            warn!(%error, "cannot publish event");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};

    use super::*;

    fn condition(aspect: &str, status: &str, reason: &str) -> Condition {
        Condition {
            type_: aspect.into(),
            status: status.into(),
            reason: reason.into(),
            message: "7 of 12".into(),
            last_transition_time: Time(Timestamp::UNIX_EPOCH),
            observed_generation: None,
        }
    }

    fn events(before: &[Condition], after: &[Condition]) -> Vec<(String, bool)> {
        let happened = CacheEvent::between(before, after).into_iter();
        happened.map(|it| (it.reason, it.is_warning)).collect()
    }

    #[test]
    fn only_status_or_reason_changes_cause_events() {
        let creating = condition("Ready", "False", "Creating");
        let serving = condition("Ready", "True", "Serving");
        let healthy = condition("Degraded", "False", "AllWhole");
        let lost = condition("Degraded", "True", "NodesLost");
        assert_eq!(events(&[], &[creating.clone(), healthy.clone()]), []);
        let before = [creating, healthy.clone()];
        let served = [("Serving".to_owned(), false)];
        assert_eq!(events(&before, &[serving.clone(), healthy.clone()]), served);
        let mut later = serving.clone();
        later.message = "8 of 12".into();
        assert_eq!(events(&[serving], &[later]), []);
        let warned = [("NodesLost".to_owned(), true)];
        assert_eq!(
            events(slice::from_ref(&healthy), slice::from_ref(&lost)),
            warned
        );
        assert_eq!(
            events(slice::from_ref(&lost), slice::from_ref(&healthy)),
            [("AllWhole".to_owned(), false)]
        );
        let unobserved = condition("Degraded", "Unknown", "Unobserved");
        assert_eq!(
            events(slice::from_ref(&healthy), slice::from_ref(&unobserved)),
            []
        );
        assert_eq!(events(&[unobserved], &[healthy]), []);
    }
}
