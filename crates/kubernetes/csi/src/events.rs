//! Shows the progress and the result of a volume as events of its pod, and notices when that pod is deleted.
//!
//! An error of the call would become an event too, but the kubelet doubles its pause after each.

use std::{future::pending, time::Duration};

use infinicache_client::load::Summary;
use infinicache_daemon::units::format_size;
use k8s_openapi::{
    api::core::v1::{Event, Pod},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use kube::{
    Api, Client,
    api::{GetParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use tokio::time;
use tracing::{debug, info};

use crate::{
    caches::ask,
    failure::{Failure, one_line},
    messages::DRIVER,
    request::{PodName, VolumeRequest},
    volumes::id_of,
};

/// A volume that is ready by then gets no event about its progress.
const FIRST_REPORT: Duration = Duration::from_secs(3);

/// While 1,024 pods wait, the API server answers 200 reads a second from its memory, and gets 70 writes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECKS_PER_REPORT: u32 = 3;

/// The reason of the event that shows a volume's progress.
const FETCHING: &str = "Fetching";

/// The writer of pods' events.
pub(crate) struct PodEvents {
    /// `None` outside a cluster.
    pub(crate) api: Option<Client>,
    pub(crate) host: String,
}

impl PodEvents {
    /// Keeps one event of the pod up to date with the result of `describe`. Returns once the pod is being deleted,
    /// which the kubelet would only report after its call has ended, up to two minutes later.
    pub(crate) async fn follow(
        &self,
        volume: &VolumeRequest,
        describe: impl Fn() -> String,
    ) -> Failure {
        let Some(api) = &self.api else {
            return pending().await;
        };
        let pod = &volume.pod;
        let started = Time(Timestamp::now());
        time::sleep(FIRST_REPORT).await;
        let mut count = 0;
        loop {
            count += 1;
            let event = self.event(volume, FETCHING, &describe(), count, &started);
            write(api.clone(), event).await;
            for _ in 0..CHECKS_PER_REPORT {
                if is_deleted(api, pod).await {
                    return Failure::Missing("the pod has been deleted".into());
                }
                time::sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Logs how the `size` bytes of a volume were fetched, and tells its pod in the background.
    pub(crate) fn report_load(&self, volume: &VolumeRequest, size: u64, load: &Summary) {
        let mut message = format!("{:?}: {load}", volume.selection.source);
        if load.bytes() < size {
            let shared = format_size(size - load.bytes());
            message += &format!("; {shared} were on this host, or were fetched for other volumes");
        }
        info!(
            event = "fetched",
            namespace = volume.pod.namespace,
            pod = volume.pod.name,
            summary = message,
            "fetched a volume"
        );
        if let Some(api) = &self.api {
            let event = self.event(volume, "Fetched", &message, 1, &Time(Timestamp::now()));
            tokio::spawn(write(api.clone(), event));
        }
    }

    /// Returns the event of a volume for `reason`, which replaces any earlier one for that reason.
    fn event(
        &self,
        volume: &VolumeRequest,
        reason: &str,
        message: &str,
        count: u32,
        started: &Time,
    ) -> Value {
        let pod = &volume.pod;
        let id = &id_of(&volume.target)[..32];
        // A fill that spans an update of the plug-in continues the event that the earlier release has named.
        let name = match reason {
            FETCHING => format!("infinicache-{id}"),
            _ => format!("infinicache-{id}-{}", reason.to_lowercase()),
        };
        json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {
                "name": name,
                "namespace": pod.namespace,
            },
            "involvedObject": {
                "apiVersion": "v1",
                "kind": "Pod",
                "namespace": pod.namespace,
                "name": pod.name,
                "uid": pod.uid,
            },
            "source": { "component": DRIVER, "host": self.host },
            "type": "Normal",
            "reason": reason,
            "message": one_line(message),
            "count": count,
            "firstTimestamp": started,
            "lastTimestamp": Time(Timestamp::now()),
        })
    }
}

async fn write(api: Client, event: Value) {
    let field = |name| event["metadata"][name].as_str().unwrap_or_default();
    let events = Api::<Event>::namespaced(api, field("namespace"));
    let options = PatchParams::apply(DRIVER).force();
    if let Err(error) = ask(events.patch(field("name"), &options, &Patch::Apply(&event))).await {
        debug!(%error, "cannot write an event");
    }
}

/// Returns whether `pod` is gone or terminating. A fill continues while the API cannot tell.
async fn is_deleted(api: &Client, pod: &PodName) -> bool {
    let pods = Api::<Pod>::namespaced(api.clone(), &pod.namespace);
    let found = ask(pods.get_metadata_opt_with(&pod.name, &GetParams::any())).await;
    let is_waiting = |found: ObjectMeta| {
        found.uid.as_ref() == Some(&pod.uid) && found.deletion_timestamp.is_none()
    };
    found.is_ok_and(|found| !found.is_some_and(|found| is_waiting(found.metadata)))
}
