//! Brings one cache closer to what its resource says, and tells how it is.

use std::{sync::Arc, time::Duration};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{
    Api, Client, Error, ResourceExt,
    api::{Patch, PatchParams},
    runtime::events::Recorder,
};
use serde_json::{Value, json};
use tokio::time::{self, Instant};
use tracing::{debug, info, warn};

use crate::{
    act::{Problem, StepOutcome, act},
    demand::Leaders,
    desired::{Desired, secrets::Fresh},
    events::{self, Happening},
    metrics::OperatorMetrics,
    observe::observe,
    plan::ReconcilePlan,
    proxies::Proxies,
    resource::{Cache, status::CacheStatus},
    settings::OperatorSettings,
    status::{
        conditions::{Verdict, conditions},
        view::View,
    },
    version::Version,
};

/// How soon a cache is looked at again that something was done to.
const SOON: Duration = Duration::from_secs(2);

/// How often one is looked at in which nothing seems to happen: its proxy knows more than the API.
const LATER: Duration = Duration::from_secs(10);

/// How long a reconcile may take in all.
const DEADLINE: Duration = Duration::from_secs(45);

/// How long its steps may take. The rest of the time is for the status, which must not wait for a
/// webhook that hangs.
const STEPS_DEADLINE: Duration = Duration::from_secs(25);

/// A reconcile did not finish in time.
#[derive(Debug, thiserror::Error)]
#[error("the Kubernetes API did not answer within {} s", DEADLINE.as_secs())]
struct TimedOut;

/// What the operator works with.
#[derive(Clone)]
pub struct Context<P> {
    /// The API of the cluster.
    pub client: Client,
    /// How proxies are asked.
    pub proxies: P,
    /// What the operator brings to each cache.
    pub settings: OperatorSettings,
    /// What publishes what happens.
    pub recorder: Recorder,
    /// What it counts.
    pub metrics: Arc<OperatorMetrics>,
    /// The leaders that are polled between reconciles.
    pub leaders: Arc<Leaders>,
}

impl<P> Context<P> {
    /// All that it takes.
    pub fn new(client: Client, proxies: P, settings: OperatorSettings) -> Self {
        Self {
            recorder: events::recorder(&client),
            client,
            proxies,
            settings,
            metrics: Arc::default(),
            leaders: Arc::default(),
        }
    }
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconciled {
    /// How many steps were taken.
    pub steps: usize,
    /// When to look again; never, if the cache is gone.
    pub again: Option<Duration>,
}

/// Does what can be done now for a cache, and tells how it is.
///
/// # Guarantees
///
/// It may end after any request, run any number of times, and beside another: it begins with what
/// there is, and each step holds only for what was seen. Once all is as it is to be, it writes only
/// the timestamp of the status, twice a minute.
///
/// # Errors
///
/// If the API fails, or takes more than 45 s. What it refuses for a reason goes into the status instead.
pub async fn reconcile(
    context: &Context<impl Proxies>,
    namespace: &str,
    name: &str,
) -> Result<Reconciled, Error> {
    let attempt = time::timeout(DEADLINE, attempt(context, namespace, name)).await;
    attempt.map_err(|_| Error::Service(TimedOut.into()))?
}

async fn attempt(
    context: &Context<impl Proxies>,
    namespace: &str,
    name: &str,
) -> Result<Reconciled, Error> {
    let caches = Api::<Cache>::namespaced(context.client.clone(), namespace);
    // What started this may be older than the deletion of the cache.
    let found = caches.get_opt(name).await?;
    let Some(cache) = found.filter(|cache| cache.metadata.deletion_timestamp.is_none()) else {
        context.metrics.tell(namespace, name, None);
        context.leaders.record(namespace, name, None);
        let again = None;
        return Ok(Reconciled { steps: 0, again });
    };
    let desired = match Desired::new(&cache, &context.settings) {
        Ok(desired) => desired,
        Err(unusable) => {
            let stalled = Verdict::so("Stalled", "InvalidSpec", unusable.to_string());
            tell(&caches, context, &cache, invalid(&cache, stalled), false).await?;
            let again = Some(LATER);
            return Ok(Reconciled { steps: 0, again });
        }
    };
    let observed = observe(&context.client, &context.proxies, &cache, &desired).await?;
    context.leaders.record(namespace, name, Some(&observed));
    let version = Version::of(&cache, &observed, &context.settings.version);
    let fresh = Fresh::draw().map_err(|error| Error::Service(error.into()))?;
    let plan = ReconcilePlan::new(&desired, &version, &observed, &fresh);
    let (done, problems) = carry_out(context, namespace, &plan).await?;
    let view = View {
        cache: &cache,
        desired: &desired,
        version: &version,
        observed: &observed,
        work: plan.work,
        sleep: plan.sleep,
        problems: &problems,
    };
    let is_handover = observed.proxies().any(|pod| pod.leaving);
    tell(&caches, context, &cache, view.status(), is_handover).await?;
    Ok(Reconciled {
        steps: done,
        again: Some(if done > 0 { SOON } else { LATER }),
    })
}

/// Takes all steps that can be taken; one that cannot keeps none of the others from it.
async fn carry_out(
    context: &Context<impl Proxies>,
    namespace: &str,
    plan: &ReconcilePlan,
) -> Result<(usize, Vec<Problem>), Error> {
    let mut done = 0;
    let mut problems = Vec::new();
    let deadline = Instant::now() + STEPS_DEADLINE;
    for step in &plan.steps {
        let acting = time::timeout_at(deadline, act(&context.client, namespace, step));
        let Ok(outcome) = acting.await else {
            warn!(
                event = "steps_timed_out",
                namespace, done, "remaining steps are postponed"
            );
            context.metrics.failures.inc();
            break;
        };
        match outcome? {
            StepOutcome::Done => done += 1,
            StepOutcome::Stale => debug!("what was to be changed has changed"),
            StepOutcome::Stalled(problem) => problems.push(problem),
        }
    }
    if done > 0 {
        info!(namespace, done, "cache changed");
    }
    Ok((done, problems))
}

/// Writes a status that is new, and what has happened by that.
async fn tell(
    caches: &Api<Cache>,
    context: &Context<impl Proxies>,
    cache: &Cache,
    status: CacheStatus,
    is_handover: bool,
) -> Result<(), Error> {
    let namespace = cache.namespace().unwrap_or_default();
    let metrics = &context.metrics;
    metrics.tell(&namespace, &cache.name_any(), Some(&status.conditions));
    let before = cache.status.clone().unwrap_or_default();
    if status == before {
        return Ok(());
    }
    let happened = Happening::of(&before, &status, is_handover);
    let mut document = json!(status);
    remove_missing(&mut document, &json!(before));
    let patch = json!({
        "metadata": { "resourceVersion": cache.resource_version() },
        "status": document,
    });
    let (name, params) = (cache.name_any(), PatchParams::default());
    let patched = caches
        .patch_status(&name, &params, &Patch::Merge(patch))
        .await;
    match patched {
        Ok(_) => {
            events::publish(&context.recorder, cache, happened).await;
            Ok(())
        }
        // Another client has changed it meanwhile, or it is gone: there will be a next time.
        Err(Error::Api(status)) if [404, 409].contains(&status.code) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Sets each field to null that only `before` has, at any depth: a merge patch keeps what it omits.
fn remove_missing(patch: &mut Value, before: &Value) {
    let (Value::Object(patch), Value::Object(before)) = (patch, before) else {
        return;
    };
    for (field, before) in before {
        remove_missing(patch.entry(field).or_insert(Value::Null), before);
    }
}

/// The status of a cache of which nothing can be made. What runs is left as it is, and is not observed:
/// so the timestamp stays, and shows that the other conditions are stale.
fn invalid(cache: &Cache, stalled: Verdict) -> CacheStatus {
    let before = cache.status.clone().unwrap_or_default();
    let generation = cache.metadata.generation;
    let now = k8s_openapi::jiff::Timestamp::now();
    let is_other = |it: &&Condition| it.type_ != stalled.aspect;
    let mut told: Vec<Condition> = before.conditions.iter().filter(is_other).cloned().collect();
    told.extend(conditions(
        &before.conditions,
        vec![stalled],
        generation,
        now,
    ));
    CacheStatus {
        observed_generation: generation,
        conditions: told,
        ..before
    }
}
