//! Checks the CSI plug-in. Its pods are ready once their kubelets have registered them.

use infinicache_operator::names::{COMPONENT, VOLUME_PLUGIN};
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, GroupVersionKind, ListParams},
};

use super::{
    checks::unseen::unseen,
    examine::with_timeout,
    facts::{FetchError, Fetched},
    finding::Finding,
};

const SUBJECT: &str = "volume plug-in";
const DRIVER: &str = "infinicache.io";

/// The objects of the plug-in.
#[derive(Clone, Debug)]
pub(super) struct VolumeFacts {
    driver: Fetched<DynamicObject>,
    /// Hosts whose kubelets have different directories need a DaemonSet for each.
    daemon_sets: Fetched<Vec<DynamicObject>>,
}

impl VolumeFacts {
    pub(super) async fn examine(client: &Client) -> Self {
        let api = |group, kind| {
            let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
            Api::<DynamicObject>::all_with(client.clone(), &resource)
        };
        let labels = format!("app.kubernetes.io/part-of=infinicache,{COMPONENT}={VOLUME_PLUGIN}");
        let which = ListParams::default().labels(&labels);
        let daemon_sets = with_timeout(api("apps", "DaemonSet").list(&which)).await;
        Self {
            driver: with_timeout(api("storage.k8s.io", "CSIDriver").get(DRIVER)).await,
            daemon_sets: daemon_sets.map(|list| list.items),
        }
    }

    /// Returns the findings, of which there are none if the plug-in is not installed.
    pub(super) fn check(&self) -> Vec<Finding> {
        let install = "upgrade the chart with volumes.enabled=true, and check volumes.nodeSelector";
        let no_host = || Finding::bad(SUBJECT, "runs on no host", install);
        let daemon_sets = match (&self.driver, &self.daemon_sets) {
            (Ok(_), Ok(daemon_sets)) => daemon_sets,
            (Ok(_), Err(error)) => return unseen(SUBJECT, error, no_host),
            (Err(FetchError::Missing), Ok(daemon_sets)) if !daemon_sets.is_empty() => {
                let found = format!("the CSIDriver {DRIVER} is missing");
                return vec![Finding::bad(SUBJECT, found, install)];
            }
            (Err(FetchError::Missing), _) => return Vec::new(),
            (Err(error), _) => return unseen(SUBJECT, error, no_host),
        };
        let count = |field: &str| -> u64 {
            let counts = daemon_sets
                .iter()
                .map(|set| set.data["status"][field].as_u64());
            counts.flatten().sum()
        };
        let desired = count("desiredNumberScheduled");
        let ready = count("numberReady");
        if desired == 0 {
            return vec![no_host()];
        }
        let found = format!("is ready on {ready} of {desired} hosts");
        if ready >= desired {
            return vec![Finding::good(SUBJECT, found)];
        }
        let advice = format!(
            "kubectl -n {} describe daemonsets,pods -l {COMPONENT}={VOLUME_PLUGIN}; the namespace must allow \
             privileged pods, and volumes.kubeletDir must be the kubelet's directory",
            daemon_sets[0].namespace().unwrap_or_default()
        );
        vec![Finding::bad(SUBJECT, found, &advice)]
    }
}
