//! The Job whose pods load a model for `doctor --hosts`, one on each host.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use infinicache_operator::{
    Cache,
    names::{CACHE_LABEL, Names},
};
use k8s_openapi::api::{
    apps::v1::Deployment,
    batch::v1::Job,
    core::v1::{ContainerState, Pod, PodSpec},
};
use kube::{
    Api, Client, ResourceExt,
    api::{DeleteParams, ListParams, PostParams},
};
use serde_json::{Value, json};
use tokio::time;

use super::{facts::FetchError, request::with_timeout};
use crate::exit::{self, ExitReason};

/// The label of the pods, whose value is the Job's name.
const JOB_LABEL: &str = "infinicache.io/doctor";

/// The name of our container in each pod.
pub(super) const CONTAINER: &str = "doctor";

/// How long the pods may take to start. An autoscaler can add hosts in that time.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which Kubernetes ends the Job. It is enough to load 1 TB twice at 100 MB/s.
const JOB_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Where the pods run.
pub struct Placement {
    /// The number of pods.
    pub hosts: u16,
    /// The labels of the hosts.
    pub host_labels: BTreeMap<String, String>,
    /// The keys of the taints that the pods tolerate.
    pub tolerated_taints: Vec<String>,
    /// Further labels of the pods, by which `access.clients` may select them.
    pub pod_labels: BTreeMap<String, String>,
    /// The image of this command, unless it is beside that of the proxies.
    pub image: Option<String>,
}

/// A pod that is running.
pub(super) struct HostPod {
    pub(super) name: String,
    pub(super) host: String,
}

/// A Job that may not have been created yet.
pub(super) struct PilotJob {
    client: Client,
    namespace: String,
    name: String,
    hosts: usize,
    manifest: Job,
}

impl PilotJob {
    /// Describes the Job for the `Cache` called `cache`, or else for the only one in `namespace`.
    pub(super) async fn plan(
        client: &Client,
        namespace: &str,
        cache: Option<&str>,
        placement: &Placement,
    ) -> Result<Self> {
        let resource = choose_cache(client, namespace, cache).await?;
        let cache = resource.name_any();
        let proxies = ListParams::default().labels(&format!(
            "{CACHE_LABEL}={cache},app.kubernetes.io/component=proxy"
        ));
        let deployments = Api::<Deployment>::namespaced(client.clone(), namespace);
        let found = with_timeout(deployments.list(&proxies)).await;
        let found = found
            .context("cannot list the Deployments")?
            .into_iter()
            .next();
        let proxy = found.and_then(|deployment| deployment.spec?.template.spec);
        let proxy = proxy.with_context(|| {
            format!("the Cache {cache} has no proxies yet: run `infinicache doctor`")
        })?;
        let name = format!("infinicache-doctor-{:08x}", getrandom::u32()?);
        let manifest = manifest(&name, &resource, &proxy, placement)?;
        Ok(Self {
            client: client.clone(),
            namespace: namespace.to_owned(),
            name,
            hosts: placement.hosts.into(),
            manifest: serde_json::from_value(manifest)?,
        })
    }

    pub(super) fn namespace(&self) -> &str {
        &self.namespace
    }

    fn jobs(&self) -> Api<Job> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Creates the Job.
    pub(super) async fn create(&self) -> Result<()> {
        let created =
            with_timeout(self.jobs().create(&PostParams::default(), &self.manifest)).await;
        created
            .with_context(|| format!("cannot create a Job in the namespace {}", self.namespace))?;
        Ok(())
    }

    /// Deletes the Job and its pods, or says how to.
    pub(super) async fn delete(&self) {
        match with_timeout(self.jobs().delete(&self.name, &DeleteParams::background())).await {
            Ok(_) | Err(FetchError::Missing) => {}
            Err(error) => exit::notice(format_args!(
                "if the Job exists, run `kubectl -n {} delete job {}`: {error}",
                self.namespace, self.name
            )),
        }
    }

    /// Waits until all pods run, and says what they wait for meanwhile.
    pub(super) async fn wait_for_pods(&self) -> Result<Vec<HostPod>> {
        let api = Api::<Pod>::namespaced(self.client.clone(), &self.namespace);
        let own = ListParams::default().labels(&format!("{JOB_LABEL}={}", self.name));
        let deadline = Instant::now() + START_TIMEOUT;
        let mut shown = String::new();
        loop {
            time::sleep(POLL_INTERVAL).await;
            let pods = with_timeout(api.list(&own))
                .await
                .context("cannot list the pods")?
                .items;
            if let Some(reason) = pods.iter().find_map(failure) {
                bail!("a pod cannot run: {reason}");
            }
            let running = Vec::from_iter(pods.iter().filter_map(if_running));
            if running.len() >= self.hosts {
                return Ok(running);
            }
            let reason = pods.iter().find_map(obstacle).unwrap_or_else(|| {
                let missing = format!("see `kubectl -n {} get events`", self.namespace);
                if pods.len() < self.hosts {
                    missing
                } else {
                    "the others are starting".into()
                }
            });
            let state = format!(
                "{} of {} pods are running; {reason}",
                running.len(),
                self.hosts
            );
            ensure!(Instant::now() < deadline, "timed out: {state}");
            if state != shown {
                exit::notice(&state);
                shown = state;
            }
        }
    }
}

async fn choose_cache(client: &Client, namespace: &str, wanted: Option<&str>) -> Result<Cache> {
    let caches = Api::<Cache>::namespaced(client.clone(), namespace);
    let listed = with_timeout(caches.list(&ListParams::default())).await;
    let listed =
        listed.context("cannot list the Cache resources; --hosts requires the operator")?;
    let names = Vec::from_iter(listed.iter().map(ResourceExt::name_any));
    let is_chosen =
        |cache: &Cache| wanted.map_or(names.len() == 1, |name| cache.name_any() == name);
    if let Some(cache) = listed.into_iter().find(is_chosen) {
        return Ok(cache);
    }
    let problem = match &names[..] {
        [] => "no Cache: set --namespace".into(),
        _ => format!(
            "these Caches, one of which --name must be: {}",
            names.join(", ")
        ),
    };
    bail!(ExitReason::Invalid(format!(
        "the namespace {namespace} has {problem}"
    )))
}

fn phase(pod: &Pod) -> &str {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    phase.unwrap_or_default()
}

fn if_running(pod: &Pod) -> Option<HostPod> {
    let host = pod.spec.as_ref()?.node_name.clone()?;
    let name = pod.name_any();
    container_state(pod)?
        .running
        .is_some()
        .then_some(HostPod { name, host })
}

/// Returns the state of our container in `pod`, which may also have sidecars.
fn container_state(pod: &Pod) -> Option<&ContainerState> {
    let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
    statuses
        .find(|status| status.name == CONTAINER)?
        .state
        .as_ref()
}

/// Returns why `pod` will not run, however long one waits.
fn failure(pod: &Pod) -> Option<String> {
    let state = container_state(pod);
    if let Some(ended) = state.and_then(|state| state.terminated.as_ref()) {
        let message = ended.message.as_deref().unwrap_or_default().trim();
        let advice = match ended.exit_code {
            // The status for invalid arguments.
            2 => "; --image must be of the same release as this command",
            _ => "",
        };
        return Some(format!(
            "it has exited with status {}: {message:?}{advice}",
            ended.exit_code
        ));
    }
    let waiting = state.and_then(|state| state.waiting.as_ref());
    match waiting.and_then(|waiting| waiting.reason.as_deref()) {
        // Such as the lack of the Secret, in a cache without buckets or mirrors.
        Some("CreateContainerConfigError" | "InvalidImageName") => waiting?.message.clone(),
        _ if phase(pod) == "Failed" => Some(
            pod.status
                .as_ref()?
                .message
                .clone()
                .unwrap_or("it has failed".into()),
        ),
        _ => None,
    }
}

/// Returns the message of the scheduler or the kubelet that says why `pod` has not started.
fn obstacle(pod: &Pod) -> Option<String> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    match conditions
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")
    {
        Some(unscheduled) => unscheduled.message.clone(),
        None => container_state(pod)?.waiting.as_ref()?.message.clone(),
    }
}

/// Returns the image of this command that is published with the image `proxy`. A digest names only that one.
fn image_beside(proxy: &str) -> Option<String> {
    let (registry, tag) = proxy.split('@').next()?.rsplit_once("infinicache-proxy:")?;
    Some(format!("{registry}infinicache:{tag}"))
}

fn manifest(name: &str, cache: &Cache, proxy: &PodSpec, placement: &Placement) -> Result<Value> {
    let proxy_image = proxy
        .containers
        .first()
        .and_then(|container| container.image.as_deref());
    let image = placement
        .image
        .clone()
        .or_else(|| image_beside(proxy_image?));
    let image = image
        .context("cannot tell the image of this command from that of the proxies: set --image")?;
    let mut labels = placement.pod_labels.clone();
    labels.insert(JOB_LABEL.into(), name.into());
    let tolerate = |key| json!({ "key": key, "operator": "Exists" });
    let tolerations = Vec::from_iter(placement.tolerated_taints.iter().map(tolerate));
    let container = json!({
        "name": CONTAINER,
        "image": image,
        "args": ["doctor", "--pilot-host"],
        "stdin": true,
        "stdinOnce": true,
        "envFrom": [{ "secretRef": { "name": Names::of(cache).library_environment() } }],
        // Without a limit, because that would be what the loads meet.
        "resources": { "requests": { "cpu": "100m", "memory": "512Mi" } },
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": { "drop": ["ALL"] },
        },
        "volumeMounts": [{ "name": "tmp", "mountPath": "/tmp" }],
    });
    let pod = json!({
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": false,
        // The variables for a Service called `infinicache` would be taken for settings.
        "enableServiceLinks": false,
        "imagePullSecrets": proxy.image_pull_secrets,
        "nodeSelector": placement.host_labels,
        "tolerations": tolerations,
        "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [{
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": { "matchLabels": { JOB_LABEL: name } },
        }] } },
        "securityContext": { "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
        "containers": [container],
        "volumes": [{ "name": "tmp", "emptyDir": {} }],
    });
    Ok(json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": { "name": name },
        "spec": {
            "parallelism": placement.hosts,
            "completions": placement.hosts,
            "backoffLimit": 0,
            "activeDeadlineSeconds": JOB_TIMEOUT.as_secs(),
            // This removes the Job if the command is killed.
            "ttlSecondsAfterFinished": 30,
            "template": { "metadata": { "labels": labels }, "spec": pod },
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_that_beside_the_proxies() {
        for (proxy, expected) in [
            (
                "example.com:5000/a/infinicache-proxy:1.2",
                Some("example.com:5000/a/infinicache:1.2"),
            ),
            ("infinicache-proxy:1.2@sha256:00", Some("infinicache:1.2")),
            ("infinicache-proxy@sha256:00", None),
            ("example.com/proxy:1.2", None),
        ] {
            assert_eq!(image_beside(proxy).as_deref(), expected, "{proxy}");
        }
    }
}
