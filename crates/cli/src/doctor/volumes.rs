//! Checks the CSI plug-in, and finds the pods that wait for it. Its own pods are ready once their kubelets have
//! registered them.

use std::collections::BTreeSet;

use infinicache_operator::names::{COMPONENT, VOLUME_PLUGIN};
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, GroupVersionKind, ListParams},
};

use super::{
    checks::unseen::unseen,
    facts::{Condition, FetchError, Fetched, condition, text_at},
    finding::Finding,
    request::with_timeout,
};

const SUBJECT: &str = "volume plug-in";
const DRIVER: &str = "infinicache.io";
const INSTALL: &str = "upgrade the chart with volumes.enabled=true, and check volumes.nodeSelector";

/// The number of objects in one response. The largest clusters have 300 such pages of pods.
const PAGE: u32 = 500;

type Objects = Api<DynamicObject>;

/// The objects of the plug-in.
#[derive(Clone, Debug)]
pub(super) struct VolumeFacts {
    driver: Fetched<DynamicObject>,
    /// Hosts whose kubelets have different directories need a DaemonSet for each.
    daemon_sets: Fetched<Vec<DynamicObject>>,
    /// The pods that have a volume on a host without a ready plug-in, as `NAMESPACE/NAME on HOST`.
    pub(super) stranded: Fetched<Vec<String>>,
}

impl VolumeFacts {
    pub(super) async fn examine(client: &Client) -> Self {
        let api = |group, kind| {
            let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
            Objects::all_with(client.clone(), &resource)
        };
        let labels = format!("app.kubernetes.io/part-of=infinicache,{COMPONENT}={VOLUME_PLUGIN}");
        let which = ListParams::default().labels(&labels);
        let daemon_sets = with_timeout(api("apps", "DaemonSet").list(&which)).await;
        Self {
            driver: with_timeout(api("storage.k8s.io", "CSIDriver").get(DRIVER)).await,
            daemon_sets: daemon_sets.map(|list| list.items),
            stranded: stranded_pods(api("", "PersistentVolume"), api("", "Pod")).await,
        }
    }

    /// Returns the findings, of which there are none if the plug-in is neither installed nor needed.
    pub(super) fn check(&self) -> Vec<Finding> {
        let mut findings = self.check_plugin();
        match &self.stranded {
            Ok(pods) if !pods.is_empty() => {
                let count = pods.len();
                let names = pods[..count.min(5)].join(", ");
                let found = format!("is missing for {count} of the pods with volumes: {names}");
                findings.push(Finding::bad(SUBJECT, found, INSTALL));
            }
            Err(error) if self.driver.is_ok() => {
                let found = format!("pods that wait for it: {error}");
                let advice = "retry with the right to list all pods and PersistentVolumes";
                findings.push(Finding::unknown(SUBJECT, found, advice));
            }
            _ => {}
        }
        findings
    }

    fn check_plugin(&self) -> Vec<Finding> {
        let no_host = || Finding::bad(SUBJECT, "runs on no host", INSTALL);
        let daemon_sets = match (&self.driver, &self.daemon_sets) {
            (Ok(_), Ok(daemon_sets)) => daemon_sets,
            (Ok(_), Err(error)) => return vec![unseen(SUBJECT, error, no_host)],
            (Err(FetchError::Missing), Ok(daemon_sets)) if !daemon_sets.is_empty() => {
                let found = format!("the CSIDriver {DRIVER} is missing");
                return vec![Finding::bad(SUBJECT, found, INSTALL)];
            }
            (Err(FetchError::Missing), _) => return Vec::new(),
            (Err(error), _) => return vec![unseen(SUBJECT, error, no_host)],
        };
        let count = |field: &str| -> u64 {
            let statuses = daemon_sets.iter().map(|set| &set.data["status"]);
            statuses.filter_map(|status| status[field].as_u64()).sum()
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

async fn stranded_pods(volumes: Objects, pods: Objects) -> Fetched<Vec<String>> {
    let mut claims = BTreeSet::new();
    for_each(volumes, |volume| {
        if volume.data["spec"]["csi"]["driver"] == DRIVER {
            let claim = |field| text_at(volume, &format!("/spec/claimRef/{field}"));
            claims.extend(claim("namespace").zip(claim("name")));
        }
    })
    .await?;
    let mut served_hosts = BTreeSet::new();
    let mut users = Vec::new();
    for_each(pods, |pod| {
        let Some(host) = text_at(pod, "/spec/nodeName") else {
            return;
        };
        let namespace = pod.namespace().unwrap_or_default();
        let is_ours = |volume: &serde_json::Value| {
            let claim = volume["persistentVolumeClaim"]["claimName"].as_str();
            volume["csi"]["driver"] == DRIVER
                || claim.is_some_and(|claim| claims.contains(&(namespace.clone(), claim.into())))
        };
        // The kubelet has removed the volumes of a finished pod, unless that is why its deletion lasts.
        let phase = &pod.data["status"]["phase"];
        let is_deleted = pod.metadata.deletion_timestamp.is_some();
        let is_finished = (phase == "Succeeded" || phase == "Failed") && !is_deleted;
        let mut volumes = pod.data["spec"]["volumes"].as_array().into_iter().flatten();
        let name = pod.labels().get("app.kubernetes.io/name");
        let is_plugin = name.is_some_and(|name| name == "infinicache-csi");
        if !is_finished && volumes.any(is_ours) {
            users.push((format!("{namespace}/{} on {host}", pod.name_any()), host));
        } else if is_plugin && condition(pod, "Ready") == Condition::True {
            served_hosts.insert(host);
        }
    })
    .await?;
    users.retain(|(_, host)| !served_hosts.contains(host));
    Ok(users.into_iter().map(|(pod, _)| pod).collect())
}

/// Visits all objects of one kind, a page at a time.
async fn for_each(api: Objects, mut visit: impl FnMut(&DynamicObject)) -> Fetched<()> {
    let mut which = ListParams::default().limit(PAGE);
    loop {
        let page = with_timeout(api.list(&which)).await?;
        page.items.iter().for_each(&mut visit);
        which.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if which.continue_token.is_none() {
            return Ok(());
        }
    }
}
