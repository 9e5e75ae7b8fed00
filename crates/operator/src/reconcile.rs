//! Brings one cache closer to what its resource says, and tells how it is.

use std::{sync::Arc, time::Duration};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{
    Api, Client, Error, ResourceExt,
    api::{Patch, PatchParams},
    runtime::events::Recorder,
};
use serde_json::json;
use tracing::{debug, info};

use crate::{
    act::{Problem, StepOutcome, act},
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
/// there is, and each step holds only for what was seen. Once all is as it is to be, it writes nothing.
///
/// # Errors
///
/// If the API fails. What it refuses for a reason goes into the status instead.
pub async fn reconcile(
    context: &Context<impl Proxies>,
    namespace: &str,
    name: &str,
) -> Result<Reconciled, Error> {
    let caches = Api::<Cache>::namespaced(context.client.clone(), namespace);
    // What started this may be older than the deletion of the cache.
    let found = caches.get_opt(name).await?;
    let Some(cache) = found.filter(|cache| cache.metadata.deletion_timestamp.is_none()) else {
        context.metrics.tell(namespace, name, None);
        let again = None;
        return Ok(Reconciled { steps: 0, again });
    };
    let desired = match Desired::new(&cache, &context.settings) {
        Ok(desired) => desired,
        Err(unusable) => {
            let stalled = Verdict::so("Stalled", "InvalidSpec", unusable.to_string());
            tell(&caches, context, &cache, invalid(&cache, stalled)).await?;
            let again = Some(LATER);
            return Ok(Reconciled { steps: 0, again });
        }
    };
    let observed = observe(&context.client, &context.proxies, &cache, &desired).await?;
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
    tell(&caches, context, &cache, view.status()).await?;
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
    for step in &plan.steps {
        match act(&context.client, namespace, step).await? {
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
) -> Result<(), Error> {
    let namespace = cache.namespace().unwrap_or_default();
    let metrics = &context.metrics;
    metrics.tell(&namespace, &cache.name_any(), Some(&status.conditions));
    let before = cache.status.clone().unwrap_or_default();
    if status == before {
        return Ok(());
    }
    let happened = Happening::between(&before.conditions, &status.conditions);
    // A merge patch leaves what it does not name, so what is no more is named as null.
    let mut document = json!(status);
    for (field, _) in json!(before).as_object().into_iter().flatten() {
        // Indexing enters a null where there is nothing.
        let _ = &mut document[field];
    }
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

/// The status of a cache of which nothing can be made. What runs is left as it is.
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
