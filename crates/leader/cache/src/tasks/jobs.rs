//! Applies the policy settings that cover a whole prefix: quotas, node warm-up and end times.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{clock, task};
use infinicache_objects::{FlushScope, ObjectRef, Prefix};
use infinicache_policy::KeyPolicy;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time};
use tracing::{info, warn};

use super::policy_file::PolicyFile;
use crate::cache::Cache;

/// The interval between checks for a replaced policy file and for jobs that have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The delay before retrying after a failure to delete values or set their TTL.
const RETRY: Duration = Duration::from_secs(5);

/// The time by which writes that were committing when their policy appeared have finished.
const LATE_COMMITS: Duration = Duration::from_secs(2);

type Job = (Prefix, KeyPolicy);

fn current_jobs(cache: &Cache) -> Vec<Job> {
    let all = cache
        .features
        .policies
        .all()
        .into_iter()
        .filter(KeyPolicy::is_counted);
    all.filter_map(|it| Some((Prefix::new(it.prefix.as_bytes())?, it)))
        .collect()
}

/// Reloads the policy file. Clones share a lock, so older contents never replace newer ones.
#[derive(Clone)]
pub(crate) struct Reloader(Arc<Mutex<Cache>>);

impl Reloader {
    pub(crate) fn new(cache: &Cache) -> Self {
        Self(Arc::new(Mutex::new(cache.clone())))
    }

    /// Reads the file and sets the quotas; returns whether the policies changed. Blocks on I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid. The previous policies stay in effect.
    pub(crate) fn reload(&self) -> anyhow::Result<bool> {
        let cache = self.0.lock();
        let refreshed = cache.features.policies.refresh();
        if matches!(refreshed, Ok(true)) {
            cache.objects.key_leases().begin_revoke_all();
        }
        let jobs = current_jobs(&cache);
        let quota = |(prefix, policy): &Job| (prefix.clone(), policy.quota.map(|it| it.0));
        // First, so that a lowered quota does not evict what must stay.
        let never = jobs.iter().filter(|it| it.1.never_evicts);
        let never = never.map(|it| it.0.clone()).collect();
        let catalog = cache.objects.catalog();
        catalog.change_retention(|it| it.never = never);
        let limits = &cache.features.limits;
        limits.set_policy_quotas(jobs.iter().map(quota).collect());
        refreshed
    }
}

/// Applies a replaced policy file immediately, and starts and ends jobs. Never returns.
pub(crate) async fn run(cache: Cache, mut file: Option<PolicyFile>, reloader: Reloader) {
    // Policies without an end time may be much older than this term, and clients may have made
    // their keys persistent. Do not apply their TTL retroactively.
    let mut dated = current_jobs(&cache);
    dated.retain(|(_, policy)| policy.until.is_none());
    let mut jobs = Jobs {
        dated: dated.into_iter().map(|(prefix, _)| prefix).collect(),
        cache,
        known: Vec::new(),
        retry_at: None,
        tasks: JoinSet::new(),
    };
    loop {
        time::sleep(clock::until_tick(POLL_INTERVAL)).await;
        let mut is_new = false;
        if file.is_some() {
            let reloader = reloader.clone();
            let checking = task::spawn_blocking(move || {
                // The periodic reload reports an invalid file.
                let is_new = file.as_mut().is_some_and(PolicyFile::lock_if_replaced)
                    && reloader.reload().is_ok();
                (file, is_new)
            });
            let Ok(checked) = checking.await else { return };
            (file, is_new) = checked;
        }
        if jobs.cache.objects.check_open().is_ok() {
            jobs.apply().await;
        }
        if is_new && let Some(file) = &mut file {
            info!(event = "policies_replaced", "the policy file was replaced");
            file.acknowledge();
        }
    }
}

struct Jobs {
    cache: Cache,
    known: Vec<Job>,
    /// The prefixes whose existing values have been given the policy's TTL.
    dated: Vec<Prefix>,
    retry_at: Option<Instant>,
    tasks: JoinSet<()>,
}

impl Jobs {
    async fn apply(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        let (cache, jobs) = (self.cache.clone(), current_jobs(&self.cache));
        // Evict before setting TTLs, which counts as a use and would change the eviction order.
        while jobs != self.known && cache.features.limits.evict_over_quota() {
            tokio::task::yield_now().await;
        }
        for job @ (prefix, policy) in &jobs {
            let keys = cache.objects.catalog().tally(prefix).keys_with_hidden();
            if policy.has_ended(cache.objects.now()) {
                if keys > 0 && self.retry_at <= Some(clock::now()) {
                    self.end(prefix, keys).await;
                }
                continue;
            }
            if let Some(bytes) = policy
                .warm
                .filter(|_| keys == 0 && !self.known.contains(job))
            {
                let warming = warm(cache.clone(), prefix.clone(), bytes.0);
                self.tasks.spawn(task::scoped(warming));
            }
            if policy.ttl.is_some() && !self.dated.contains(prefix) {
                self.dated.push(prefix.clone());
                let applying = backfill_ttl(cache.clone(), prefix.clone());
                self.tasks.spawn(task::scoped(applying));
            }
        }
        self.dated
            .retain(|it| jobs.iter().any(|(prefix, _)| prefix == it));
        self.known = jobs;
    }

    async fn end(&mut self, prefix: &Prefix, keys: u64) {
        let scope = FlushScope {
            prefix: prefix.clone(),
            database: None,
        };
        if let Err(error) = self.cache.objects.clear(&scope).await {
            warn!(prefix = prefix.as_str(), %error, "cannot delete the values of an ended job; will retry");
            self.retry_at = Some(clock::now() + RETRY);
            return;
        }
        info!(
            prefix = prefix.as_str(),
            keys, "job ended; its values were deleted"
        );
    }
}

async fn warm(cache: Cache, prefix: Prefix, bytes: u64) {
    let prefix = prefix.as_str();
    let placement = &cache.features.placement;
    let nodes = placement.warm(prefix.as_bytes(), bytes).await;
    info!(prefix, ?nodes, "woke nodes for a job");
}

/// Applies a policy's TTL to the values that were written before the policy was loaded.
async fn backfill_ttl(cache: Cache, prefix: Prefix) {
    let written_before_ms = cache.objects.now_ms() + 1;
    for pause in [Duration::ZERO, LATE_COMMITS] {
        time::sleep(pause).await;
        while let Err(error) = backfill_ttl_once(&cache, &prefix, written_before_ms).await {
            warn!(prefix = prefix.as_str(), %error, "cannot set the time to live of a job's values");
            time::sleep(RETRY).await;
        }
    }
}

async fn backfill_ttl_once(
    cache: &Cache,
    prefix: &Prefix,
    written_before_ms: u64,
) -> Result<(), Error> {
    let expiry = |ObjectRef(object): ObjectRef| {
        let (written_ms, expiry) = (object.version().counter / 1000, object.expiration().entry());
        // A sequence above 0 means that a client has changed the expiry.
        let needs_ttl = expiry.at_ms == 0 && expiry.sequence == 0 && written_ms < written_before_ms;
        let ttl = cache
            .features
            .policies
            .keys
            .of_longest(object.key(), |it| it.ttl.filter(|_| needs_ttl))?;
        Some(written_ms.saturating_add(ttl.as_millis() as u64))
    };
    let mut from = Some(0);
    while let Some(slot) = from {
        let mut objects;
        (objects, from) = cache.objects.catalog().walk(prefix, slot, 1_000);
        objects.retain(|it| !it.is_internal());
        objects.sort_by_cached_key(|it| it.reference_bit().stamp());
        let keys = objects.into_iter().filter_map(|it| {
            let key = Bytes::copy_from_slice(it.key());
            expiry(ObjectRef(it)).map(|_| key)
        });
        for key in Vec::from_iter(keys) {
            let held = cache.objects.lock(std::slice::from_ref(&key)).await;
            if let Some(at_ms) = cache.objects.peek(&key).and_then(expiry) {
                held.set_expiry(&key, Some(at_ms)).await?;
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}
