//! The operator and its caches: what is seen of them, and what that means.

use infinicache_operator::{
    Cache,
    kinds::Kind,
    status::{
        freshness::staleness,
        health::STORE_REACHABLE,
        losses::{DATA_LOST, LOSSES_SEEN},
    },
};
use kube::{
    Api, Client, ResourceExt,
    api::{ApiResource, DynamicObject, ListParams},
};

use super::{
    checks::unseen::unseen,
    examine::in_time,
    facts::{Condition, Seen, condition, text_at},
    finding::Finding,
};
use crate::human;

/// The Deployments of the operator and of the doorman.
const PROGRAMS: &str = "app.kubernetes.io/part-of=infinicache,\
    app.kubernetes.io/component in (operator, doorman)";

/// What is looked at.
#[derive(Clone, Debug)]
pub struct CacheFacts {
    /// The Deployments of operator and doorman, wherever they are.
    pub(super) programs: Seen<Vec<DynamicObject>>,
    /// All caches of the cluster.
    pub(super) caches: Seen<Vec<DynamicObject>>,
}

/// Looks at the operator, and at all caches.
pub async fn examine_caches(client: &Client) -> CacheFacts {
    let list = async |resource: ApiResource, labels: &str| {
        let api = Api::<DynamicObject>::all_with(client.clone(), &resource);
        let which = ListParams::default().labels(labels);
        Ok(in_time(api.list(&which)).await?.items)
    };
    CacheFacts {
        programs: list(Kind::DEPLOYMENT.resource(), PROGRAMS).await,
        caches: list(ApiResource::erase::<Cache>(&()), "").await,
    }
}

/// Everything that is to be said of them.
pub fn check_caches(facts: &CacheFacts) -> Vec<Finding> {
    let caches = match &facts.caches {
        Ok(caches) => caches,
        Err(error) => {
            let missing = || {
                let advice = "install the operator: kubectl apply -k deploy/operator";
                Finding::bad(
                    "caches",
                    "the cluster does not know the resource Cache",
                    advice,
                )
            };
            return unseen("caches", error, missing);
        }
    };
    let mut findings = Vec::new();
    let may_sleep = |cache: &DynamicObject| text_at(cache, "/spec/idle/hibernateAfter").is_some();
    let missed = Some("caches stay as they are");
    findings.extend(program(&facts.programs, "operator", missed));
    let sleepers = caches.iter().any(may_sleep);
    let missed = sleepers.then_some("caches do not hibernate, though some are to");
    findings.extend(program(&facts.programs, "doorman", missed));
    if caches.is_empty() {
        let advice = "make one: infinicache cache create NAMESPACE/NAME";
        findings.push(Finding::doubtful("caches", "there is none", advice));
    }
    findings.extend(caches.iter().flat_map(cache));
    findings
}

/// Whether one of the programs runs. What is missed without it; nothing, if it need not be there.
fn program(programs: &Seen<Vec<DynamicObject>>, name: &str, missed: Option<&str>) -> Vec<Finding> {
    let programs = match programs {
        Ok(programs) => programs,
        Err(error) => return unseen(name, error, || Finding::bad(name, "is not installed", "")),
    };
    let is_it = |it: &&DynamicObject| {
        it.labels()
            .get("app.kubernetes.io/component")
            .is_some_and(|it| it == name)
    };
    let all: Vec<&DynamicObject> = programs.iter().filter(is_it).collect();
    let finding = match all[..] {
        [] => {
            let Some(missed) = missed else {
                return Vec::new();
            };
            let advice = "install it: kubectl apply -k deploy/operator";
            Finding::bad(name, format!("is not installed: {missed}"), advice)
        }
        // Kubernetes calls a Deployment without replicas available.
        [one] if one.data["spec"]["replicas"] == 0 => {
            let (place, deployment) = (one.namespace().unwrap_or_default(), one.name_any());
            let advice = format!("kubectl -n {place} scale deployment {deployment} --replicas=2");
            Finding::bad(name, "is scaled to 0 replicas", &advice)
        }
        [one] => match condition(one, "Available") {
            Condition::True => Finding::good(name, "is available"),
            Condition::False(why) | Condition::Unknown(why) => {
                let place = one.namespace().unwrap_or_default();
                let advice = format!("kubectl -n {place} describe deployment {}", one.name_any());
                Finding::bad(name, format!("is not available: {why}"), &advice)
            }
        },
        _ => {
            let places = all.iter().filter_map(|it| it.namespace());
            let found = format!(
                "there are several, in {}",
                places.collect::<Vec<_>>().join(", ")
            );
            Finding::bad(
                name,
                found,
                "delete all but one: each would undo what the other does",
            )
        }
    };
    vec![finding]
}

/// What the operator tells of a cache.
fn cache(cache: &DynamicObject) -> Vec<Finding> {
    let name = format!(
        "{}/{}",
        cache.namespace().unwrap_or_default(),
        cache.name_any()
    );
    let subject = format!("cache {name}");
    let seen = cache.data.pointer("/status/observedGeneration");
    if seen.and_then(serde_json::Value::as_i64) != cache.metadata.generation {
        let advice = "see whether the operator runs, and what it logs";
        return vec![Finding::bad(
            &subject,
            "the operator has not seen its spec",
            advice,
        )];
    }
    let is_so = |aspect: &str| told(cache, aspect).filter(|(status, _)| status == "True");
    let mut findings = Vec::new();
    if let Some(age) = text_at(cache, "/status/observedAt").and_then(|it| staleness(&it)) {
        let found = format!(
            "the status is stale: it was last confirmed {} ago",
            human::time(age)
        );
        let advice = "see whether the operator runs, and what it logs; the cache may be down";
        findings.push(Finding::bad(&subject, found, advice));
    }
    if let Some((_, why)) = is_so(DATA_LOST) {
        let advice = format!(
            "reload the values if needed; this clears after 24 hours, or by: \
             kubectl -n {} annotate cache {} {LOSSES_SEEN}=\"$(date +%s)\" --overwrite",
            cache.namespace().unwrap_or_default(),
            cache.name_any()
        );
        findings.push(Finding::bad(&subject, why, &advice));
    }
    if let Some((_, why)) = is_so("Stalled") {
        let advice = "docs/operator.md says what each reason means";
        findings.push(Finding::bad(
            &subject,
            format!("does not get better by waiting: {why}"),
            advice,
        ));
    }
    let ready = told(cache, "Ready");
    let ready_why = ready.as_ref().map_or("nothing is known", |(_, why)| why);
    if ready.as_ref().is_none_or(|(status, _)| status != "True") {
        let advice =
            "wait for it: kubectl wait --for=condition=Ready; Stalled says if that is in vain";
        findings.push(Finding::bad(
            &subject,
            format!("is not ready: {ready_why}"),
            advice,
        ));
    }
    if let Some((_, why)) = told(cache, STORE_REACHABLE).filter(|(status, _)| status == "False") {
        let advice = "check spec.store, its Secret and the network policies";
        findings.push(Finding::bad(&subject, why, advice));
    }
    for (aspect, advice) in [
        ("Degraded", "it repairs itself, if nodes can be had"),
        (
            "Full",
            "check spec.nodes.max, and that the cluster and the quota have room for more nodes",
        ),
        (
            "UpdateAvailable",
            "set spec.version to what the operator makes",
        ),
    ] {
        if let Some((_, why)) = is_so(aspect) {
            findings.push(Finding::doubtful(&subject, why, advice));
        }
    }
    if findings.is_empty() {
        findings.push(Finding::good(&subject, ready_why));
    }
    findings
}

/// The status of a condition, and its reason and message.
fn told(cache: &DynamicObject, aspect: &str) -> Option<(String, String)> {
    let conditions = cache.data.pointer("/status/conditions")?.as_array()?;
    let told = conditions.iter().find(|it| it["type"] == aspect)?;
    let text = |name: &str| told[name].as_str().unwrap_or_default();
    Some((
        text("status").into(),
        format!("{}: {}", text("reason"), text("message")),
    ))
}
