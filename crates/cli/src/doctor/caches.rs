//! Checks the operator and the caches that it manages.

use std::collections::BTreeMap;

use infinicache_operator::{
    Cache,
    features::KNATIVE_FEATURES,
    kinds::Kind,
    knative_flags,
    settings::KNATIVE_NAMESPACE,
    status::{
        freshness::staleness,
        health::STORE_REACHABLE,
        hosts::SURVIVES_HOST,
        losses::{DATA_LOST, LOSSES_SEEN},
        origins::ORIGINS_REACHABLE,
        pins::PINS_CACHED,
        preloaded::PRELOADED,
        write_back::{WRITE_BACK, WRITES_GO_THROUGH},
    },
};
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, ListParams},
};

use super::{
    admin_port::component,
    checks::unseen::unseen,
    facts::{Condition, Fetched, condition, text_at},
    finding::{Finding, ORIGIN_ADVICE, PIN_ADVICE, or_good},
    request::with_timeout,
    volumes::VolumeFacts,
};
use crate::human;

/// The label selector for the Deployments of the operator and the doorman.
const PROGRAMS: &str = "app.kubernetes.io/part-of=infinicache,\
    app.kubernetes.io/component in (operator, doorman)";

/// The objects that [`check_caches`] checks.
#[derive(Clone, Debug)]
pub struct CacheFacts {
    /// The Deployments of the operator and the doorman, in any namespace.
    pub(super) programs: Fetched<Vec<DynamicObject>>,
    /// All caches of the cluster.
    pub(super) caches: Fetched<Vec<DynamicObject>>,
    /// The feature flags of Knative.
    pub(super) knative_flags: Fetched<DynamicObject>,
    /// The CSI plug-in, if it is installed.
    pub(super) volumes: VolumeFacts,
}

impl CacheFacts {
    /// Returns whether the cluster has the operator, any `Cache`, or a pod that waits for the CSI plug-in.
    pub fn is_installed(&self) -> bool {
        let programs = self.programs.iter().flatten();
        let is_operated = |caches: &Vec<_>| caches.len() + programs.count() > 0;
        let has_stranded_pods = self.volumes.stranded.iter().any(|pods| !pods.is_empty());
        has_stranded_pods || self.caches.as_ref().is_ok_and(is_operated)
    }
}

/// Fetches the operator's Deployments, the CSI plug-in and all caches.
pub async fn examine_caches(client: &Client) -> CacheFacts {
    let list = async |resource: ApiResource, labels: &str| {
        let api = Api::<DynamicObject>::all_with(client.clone(), &resource);
        let which = ListParams::default().labels(labels);
        Ok(with_timeout(api.list(&which)).await?.items)
    };
    let config_maps = Kind::CONFIG_MAP.api(client, KNATIVE_NAMESPACE);
    CacheFacts {
        programs: list(Kind::DEPLOYMENT.resource(), PROGRAMS).await,
        caches: list(ApiResource::erase::<Cache>(&()), "").await,
        knative_flags: with_timeout(config_maps.get(KNATIVE_FEATURES)).await,
        volumes: VolumeFacts::examine(client).await,
    }
}

/// Returns the findings for the operator, the doorman, the CSI plug-in and each cache.
pub fn check_caches(facts: &CacheFacts) -> Vec<Finding> {
    let caches = match &facts.caches {
        Ok(caches) => caches,
        Err(error) => {
            let missing = || {
                let advice = "install the operator: kubectl apply -k deploy/operator";
                Finding::bad("caches", "the Cache resource type is not installed", advice)
            };
            let mut findings = vec![unseen("caches", error, missing)];
            findings.extend(facts.volumes.check());
            return findings;
        }
    };
    let mut findings = Vec::new();
    let may_sleep = |cache: &DynamicObject| text_at(cache, "/spec/idle/hibernateAfter").is_some();
    let impact = Some("caches are not reconciled");
    findings.extend(program(&facts.programs, "operator", impact));
    let sleepers = caches.iter().any(may_sleep);
    let impact = sleepers.then_some("caches with spec.idle.hibernateAfter cannot hibernate");
    findings.extend(program(&facts.programs, "doorman", impact));
    findings.extend(facts.volumes.check());
    if caches.is_empty() {
        let advice = "create one: infinicache cache create NAMESPACE/NAME";
        findings.push(Finding::doubtful("caches", "none found", advice));
    }
    // Without Knative, or the right to read its flags, the caches' conditions still say what is wrong.
    if let Ok(flags) = &facts.knative_flags {
        findings.extend(
            caches
                .iter()
                .filter_map(|cache| missing_flags(cache, flags)),
        );
    }
    findings.extend(caches.iter().flat_map(cache));
    findings
}

/// Returns a finding if the nodes of `cache` need feature flags that are off in Knative's ConfigMap `flags`.
fn missing_flags(cache: &DynamicObject, flags: &DynamicObject) -> Option<Finding> {
    let missing = knative_flags::missing(&cache.clone().try_parse().ok()?, flags);
    if missing.is_empty() {
        return None;
    }
    let enabled = missing.iter().map(|flag| (flag, "enabled"));
    let patch = serde_json::json!({ "data": BTreeMap::from_iter(enabled) });
    let found = format!("{} needs {}", subject(cache), missing.join(", "));
    let advice = format!(
        "kubectl -n {KNATIVE_NAMESPACE} patch configmap {KNATIVE_FEATURES} --type merge -p '{patch}'"
    );
    Some(Finding::bad(KNATIVE_FEATURES, found, &advice))
}

/// Checks that the Deployment `name` is available. `impact` describes the effect of its absence,
/// and is `None` if it is optional.
fn program(
    programs: &Fetched<Vec<DynamicObject>>,
    name: &str,
    impact: Option<&str>,
) -> Option<Finding> {
    let missing = || Finding::bad(name, "is not installed", "");
    let programs = match programs {
        Ok(programs) => programs,
        Err(error) => return Some(unseen(name, error, missing)),
    };
    let is_it = |deployment: &&DynamicObject| component(deployment) == name;
    let all: Vec<&DynamicObject> = programs.iter().filter(is_it).collect();
    Some(match all[..] {
        [] => {
            let impact = impact?;
            let advice = "install it: kubectl apply -k deploy/operator";
            Finding::bad(name, format!("is not installed: {impact}"), advice)
        }
        // Kubernetes reports a Deployment with zero replicas as available.
        [one] if one.data["spec"]["replicas"] == 0 => {
            let (namespace, deployment) = (one.namespace().unwrap_or_default(), one.name_any());
            let advice =
                format!("kubectl -n {namespace} scale deployment {deployment} --replicas=2");
            Finding::bad(name, "is scaled to 0 replicas", &advice)
        }
        [one] => match condition(one, "Available") {
            Condition::True => Finding::good(name, "is available"),
            Condition::False(why) | Condition::Unknown(why) => {
                let namespace = one.namespace().unwrap_or_default();
                let advice = format!(
                    "kubectl -n {namespace} describe deployment {}",
                    one.name_any()
                );
                Finding::bad(name, format!("is not available: {why}"), &advice)
            }
        },
        _ => {
            let namespaces = all.iter().filter_map(|it| it.namespace());
            let found = format!(
                "is installed more than once, in {}",
                namespaces.collect::<Vec<_>>().join(", ")
            );
            Finding::bad(
                name,
                found,
                "delete all but one: they would overwrite each other's changes",
            )
        }
    })
}

/// Returns the findings for the status that the operator reports for `cache`.
fn cache(cache: &DynamicObject) -> Vec<Finding> {
    let subject = subject(cache);
    let seen = cache.data.pointer("/status/observedGeneration");
    if seen.and_then(serde_json::Value::as_i64) != cache.metadata.generation {
        let advice = "check that the operator is running, and read its logs";
        return vec![Finding::bad(
            &subject,
            "the operator has not observed the latest spec",
            advice,
        )];
    }
    let if_true = |aspect: &str| reason_if(cache, aspect, "True");
    let if_false = |aspect: &str| reason_if(cache, aspect, "False");
    let mut findings = Vec::new();
    if let Some(age) = text_at(cache, "/status/observedAt").and_then(|it| staleness(&it)) {
        let found = format!(
            "the status is stale: it was last confirmed {} ago",
            human::time(age)
        );
        let advice = "check that the operator is running, and read its logs; the cache may be down";
        findings.push(Finding::bad(&subject, found, advice));
    }
    if let Some(why) = if_true(DATA_LOST) {
        let advice = format!(
            "reload the values if needed; this clears after 24 hours, or with: \
             kubectl -n {} annotate cache {} {LOSSES_SEEN}=\"$(date +%s)\" --overwrite",
            cache.namespace().unwrap_or_default(),
            cache.name_any()
        );
        findings.push(Finding::bad(&subject, why, &advice));
    }
    findings.extend(write_back(cache));
    if let Some(why) = if_true("Stalled") {
        let advice = "see docs/reference/operator.md for the meaning of each reason";
        findings.push(Finding::bad(&subject, format!("is stalled: {why}"), advice));
    }
    let ready = condition_status(cache, "Ready");
    let ready_why = ready.as_ref().map_or("no Ready condition", |(_, why)| why);
    if ready.as_ref().is_none_or(|(status, _)| status != "True") {
        let advice = "unless it is also Stalled, wait for it: kubectl wait --for=condition=Ready";
        findings.push(Finding::bad(
            &subject,
            format!("is not ready: {ready_why}"),
            advice,
        ));
    }
    if let Some(why) = if_false(STORE_REACHABLE) {
        let advice = "check spec.store, its Secret and the network policies";
        findings.push(Finding::bad(&subject, why, advice));
    }
    if let Some(why) = if_false(ORIGINS_REACHABLE) {
        findings.push(Finding::bad(&subject, why, ORIGIN_ADVICE));
    }
    if let Some(why) = if_false(PINS_CACHED) {
        findings.push(Finding::bad(&subject, why, PIN_ADVICE));
    }
    for aspect in [SURVIVES_HOST, PRELOADED] {
        if let Some(why) = if_false(aspect) {
            let advice = "see docs/reference/operator.md for the meaning of each reason";
            findings.push(Finding::doubtful(&subject, why, advice));
        }
    }
    for (aspect, advice) in [
        (
            "Degraded",
            "the cache repairs itself if nodes are available",
        ),
        (
            "Full",
            "check spec.nodes.max, and that the cluster and the quota have capacity for more nodes",
        ),
        (
            "DrainsHeld",
            "drains continue once that content is safe; see docs/guide/hosts.md",
        ),
        (
            "UpdateAvailable",
            "set spec.version to the operator's version",
        ),
    ] {
        if let Some(why) = if_true(aspect) {
            findings.push(Finding::doubtful(&subject, why, advice));
        }
    }
    or_good(findings, &subject, ready_why)
}

fn subject(cache: &DynamicObject) -> String {
    format!(
        "cache {}/{}",
        cache.namespace().unwrap_or_default(),
        cache.name_any()
    )
}

/// Returns the finding for the write-back buckets of `cache`, if they have a problem.
pub(super) fn write_back(cache: &DynamicObject) -> Option<Finding> {
    let why = reason_if(cache, WRITE_BACK, "False")?;
    let advice = "run `infinicache flush BUCKET --list`, and see docs/guide/write-back.md";
    Some(match why.split_once(':') {
        Some((WRITES_GO_THROUGH, _)) => Finding::doubtful(&subject(cache), why, advice),
        _ => Finding::bad(&subject(cache), why, advice),
    })
}

/// Returns the `reason: message` of the condition of type `aspect`, if that has the status `wanted`.
fn reason_if(cache: &DynamicObject, aspect: &str, wanted: &str) -> Option<String> {
    let (status, why) = condition_status(cache, aspect)?;
    (status == wanted).then_some(why)
}

/// Returns the status of the condition of type `aspect`, and its `reason: message`.
fn condition_status(cache: &DynamicObject, aspect: &str) -> Option<(String, String)> {
    let conditions = cache.data.pointer("/status/conditions")?.as_array()?;
    let found = conditions.iter().find(|it| it["type"] == aspect)?;
    let text = |name: &str| found[name].as_str().unwrap_or_default();
    Some((
        text("status").into(),
        format!("{}: {}", text("reason"), text("message")),
    ))
}
