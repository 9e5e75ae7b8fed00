//! Watches the caches and their objects, and reports which cache has changed.
//!
//! A watch keeps only the name and a digest of each object, and sees only those with a cache's label.
//! Secrets are not watched. Each watch fails alone, so a kind that is missing or forbidden holds up no other.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use futures_util::StreamExt;
use infinicache_daemon::chain;
use infinicache_host::backoff::Backoff;
use infinicache_platform::witness::Record;
use kube::{
    Client, ResourceExt,
    api::DynamicObject,
    runtime::watcher::{self, Event, watcher},
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{self, Instant};
use tracing::{debug, warn};

use crate::{
    client::watch_config,
    desired::{doorman::DOORMAN, part::fingerprint},
    kinds::Kind,
    names::{CACHE_LABEL, COMPONENT},
    observe::is_controlled_by_any_cache,
};

const BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(1), Duration::from_secs(30)).with_jitter();

/// The backoff for a kind that is forbidden or not installed, which usually lasts.
const UNAVAILABLE: Backoff =
    Backoff::new(Duration::from_mins(2), Duration::from_mins(30)).with_jitter();

/// The namespace and the name of an object.
pub(crate) type Key = (String, String);

/// What a watch has seen.
pub(crate) enum Change {
    /// A cache or one of its workloads has changed, which needs a reconcile now.
    Urgent(Key),
    /// Another object of a cache has changed, which its next periodic reconcile must read.
    Part(Key),
    /// A doorman has changed, which the next periodic reconcile of each cache must read.
    Doormen,
}

/// Returns the kinds that [`Watches::run`] must watch: all that a reconcile lists for a cache.
pub(crate) fn kinds() -> impl Iterator<Item = Kind> {
    let others = [Kind::CACHE, Kind::REVISION, Kind::REPLICA_SET, Kind::POD];
    others.into_iter().chain(Kind::LISTED)
}

/// The watches that work, by namespace and kind, and the time from which each has reported every change.
#[derive(Debug, Default)]
pub(crate) struct Watches(Mutex<BTreeMap<(Option<String>, Kind), Instant>>);

impl Watches {
    /// Returns the time from which every change of a kind in `namespace` has been reported.
    pub(crate) fn since(&self, namespace: &str, kind: Kind) -> Option<Instant> {
        let working = self.0.lock();
        let of_namespace = || working.get(&(Some(namespace.to_owned()), kind));
        working.get(&(None, kind)).or_else(of_namespace).copied()
    }

    /// Reports the changes of one kind in `namespace`, or in the cluster. Never returns.
    pub(crate) async fn run(
        &self,
        client: &Client,
        namespace: Option<&str>,
        kind: Kind,
        report: impl Fn(Change),
    ) {
        let key = (namespace.map(str::to_owned), kind);
        let labels = if kind == Kind::CACHE { "" } else { CACHE_LABEL };
        let mut objects = Objects::new(kind);
        let on_event = |event: Option<Event<DynamicObject>>| match event {
            Some(Event::Init) => objects.begin_list(),
            Some(Event::InitApply(object) | Event::Apply(object)) => objects.apply(object, &report),
            Some(Event::Delete(object)) => objects.delete(&object, &report),
            Some(Event::InitDone) => {
                objects.end_list(&report);
                self.0.lock().insert(key.clone(), Instant::now());
            }
            None => drop(self.0.lock().remove(&key)),
        };
        follow(client, namespace, kind, labels, on_event).await;
    }
}

/// Reports the changes of the doormen's pods in `namespace`. Never returns.
pub(crate) async fn doormen(client: &Client, namespace: &str, report: impl Fn(Change)) {
    let labels = format!("{COMPONENT}={DOORMAN}");
    let on_event = |event| {
        if let Some(Event::Apply(_) | Event::Delete(_)) = event {
            report(Change::Doormen);
        }
    };
    follow(client, Some(namespace), Kind::POD, &labels, on_event).await;
}

/// Passes on the events of a watch, and `None` when it fails. It then starts again with a list.
async fn follow(
    client: &Client,
    namespace: Option<&str>,
    kind: Kind,
    labels: &str,
    mut on_event: impl FnMut(Option<Event<DynamicObject>>),
) {
    let mut failures = 0_u32;
    loop {
        let began = Instant::now();
        let mut events = pin!(watcher(
            kind.api_in(client, namespace),
            watch_config(labels)
        ));
        let failure = loop {
            match events.next().await {
                Some(Ok(event)) => on_event(Some(event)),
                // The watcher resumes after the last event that it received.
                Some(Err(watcher::Error::WatchFailed(kube::Error::ReadEvents(_)))) => {
                    time::sleep(BACKOFF.first()).await;
                }
                Some(Err(error)) => break error,
                None => unreachable!("a watcher never ends"),
            }
        };
        on_event(None);
        if began.elapsed() > BACKOFF.longest() {
            failures = 0;
        }
        let code = status_code(&failure);
        let (resource, error) = (kind.plural, chain(&failure));
        // Knative is optional, and the server ends a watch whose version it has compacted.
        if matches!(code, Some(404 | 410)) && kind != Kind::CACHE {
            debug!(resource, error, "cannot watch; retrying");
        } else {
            warn!(
                event = "watch_failed",
                resource, error, "cannot watch; retrying"
            );
        }
        // Reconciles poll any other kind meanwhile, but nothing else finds a new cache.
        let is_unavailable = matches!(code, Some(403 | 404)) && kind != Kind::CACHE;
        let backoff = if is_unavailable { UNAVAILABLE } else { BACKOFF };
        backoff.after(failures).sleep().await;
        failures = failures.saturating_add(1);
    }
}

fn status_code(error: &watcher::Error) -> Option<u16> {
    match error {
        watcher::Error::InitialListFailed(kube::Error::Api(status))
        | watcher::Error::WatchStartFailed(kube::Error::Api(status))
        | watcher::Error::WatchFailed(kube::Error::Api(status))
        | watcher::Error::WatchError(status) => Some(status.code),
        _ => None,
    }
}

/// The objects that one watch has seen.
struct Objects {
    kind: Kind,
    known: BTreeMap<Key, Seen>,
}

struct Seen {
    cache: Key,
    is_urgent: bool,
    digest: u64,
    /// False until the list in progress has contained the object.
    is_listed: bool,
}

impl Seen {
    fn change(&self) -> Change {
        if self.is_urgent {
            Change::Urgent(self.cache.clone())
        } else {
            Change::Part(self.cache.clone())
        }
    }
}

impl Objects {
    fn new(kind: Kind) -> Self {
        let known = BTreeMap::new();
        Self { kind, known }
    }

    fn begin_list(&mut self) {
        for seen in self.known.values_mut() {
            seen.is_listed = false;
        }
    }

    fn end_list(&mut self, report: impl Fn(Change)) {
        for (_, deleted) in self.known.extract_if(.., |_, seen| !seen.is_listed) {
            report(deleted.change());
        }
    }

    fn apply(&mut self, object: DynamicObject, report: impl Fn(Change)) {
        let key = key_of(&object);
        let is_cache = self.kind == Kind::CACHE;
        let is_workload = [Kind::DEPLOYMENT, Kind::DAEMON_SET, Kind::NODE].contains(&self.kind);
        let cache = match object.labels().get(CACHE_LABEL) {
            Some(name) if !is_cache => (key.0.clone(), name.clone()),
            _ => key.clone(),
        };
        let seen = Seen {
            cache,
            is_urgent: is_cache || is_workload && is_controlled_by_any_cache(&object),
            digest: digest(self.kind, object),
            is_listed: true,
        };
        let before = self.known.get(&key);
        if before.is_none_or(|before| before.digest != seen.digest) {
            report(seen.change());
        }
        if let Some(before) = before.filter(|before| before.cache != seen.cache) {
            report(before.change());
        }
        self.known.insert(key, seen);
    }

    fn delete(&mut self, object: &DynamicObject, report: impl Fn(Change)) {
        if let Some(deleted) = self.known.remove(&key_of(object)) {
            report(deleted.change());
        }
    }
}

fn key_of(object: &DynamicObject) -> Key {
    (object.namespace().unwrap_or_default(), object.name_any())
}

/// Returns a digest of `object` that the routine writes of an idle cache do not change.
fn digest(kind: Kind, mut object: DynamicObject) -> u64 {
    let version = object.metadata.resource_version.take();
    match kind {
        // The operator writes the status. If someone else does, its next write meets a conflict.
        Kind::CACHE => {
            object.data["status"] = Value::Null;
            let managers = object.managed_fields_mut();
            managers.retain(|manager| manager.subresource.as_deref() != Some("status"));
        }
        // A leader without nodes renews its Lease every few seconds.
        Kind::LEASE => {
            object.data = Value::Null;
            object.metadata.generation = None;
            object.metadata.managed_fields = None;
            for value in object.annotations_mut().values_mut() {
                if let Ok(mut record) = serde_json::from_str::<Record>(value) {
                    record.told_ms = 0;
                    *value = json!(record).to_string();
                }
            }
        }
        _ => return fingerprint(&json!(version)),
    }
    fingerprint(&json!(object))
}
