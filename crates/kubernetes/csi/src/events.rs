//! Shows the progress of a volume as an event of its pod.
//!
//! An error of the call would become an event too, but the kubelet doubles its pause after each.

use std::{convert::Infallible, time::Duration};

use k8s_openapi::{api::core::v1::Event, apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use serde_json::json;
use tokio::time;
use tracing::debug;

use crate::{
    caches::API_TIMEOUT, failure::one_line, messages::DRIVER, request::VolumeRequest,
    volumes::id_of,
};

/// A volume that is ready by then gets no event.
const FIRST_REPORT: Duration = Duration::from_secs(3);

/// While 1,024 pods wait, the API server gets 70 writes a second.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// The writer of pods' events.
pub(crate) struct PodEvents {
    /// `None` outside a cluster.
    pub(crate) api: Option<Client>,
    pub(crate) host: String,
}

impl PodEvents {
    /// Keeps one event of the pod up to date with the result of `describe`, until this is dropped.
    pub(crate) async fn report(
        &self,
        volume: &VolumeRequest,
        describe: impl Fn() -> String,
    ) -> Infallible {
        let pod = &volume.pod;
        let name = format!("infinicache-{}", &id_of(&volume.target)[..32]);
        let started = Time(Timestamp::now());
        let mut count = 0;
        loop {
            time::sleep(if count == 0 {
                FIRST_REPORT
            } else {
                REPORT_INTERVAL
            })
            .await;
            count += 1;
            let Some(api) = &self.api else { continue };
            let event = Patch::Apply(json!({
                "apiVersion": "v1",
                "kind": "Event",
                "metadata": { "name": name },
                "involvedObject": {
                    "apiVersion": "v1",
                    "kind": "Pod",
                    "namespace": pod.namespace,
                    "name": pod.name,
                    "uid": pod.uid,
                },
                "source": { "component": DRIVER, "host": self.host },
                "type": "Normal",
                "reason": "Fetching",
                "message": one_line(&describe()),
                "count": count,
                "firstTimestamp": started,
                "lastTimestamp": Time(Timestamp::now()),
            }));
            let events = Api::<Event>::namespaced(api.clone(), &pod.namespace);
            let options = PatchParams::apply(DRIVER).force();
            match time::timeout(API_TIMEOUT, events.patch(&name, &options, &event)).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => debug!(%error, "cannot write an event"),
                Err(_) => debug!("writing an event timed out"),
            }
        }
    }
}
