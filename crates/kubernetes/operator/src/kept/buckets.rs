//! Keeps serving a removed or renamed bucket until its content is flushed or deleted.
//!
//! A leader can flush a backlog only under its bucket's name, and acknowledges writes until a rolling
//! update replaces it. So a bucket is removed in two updates. The first makes a write-back bucket write
//! through, and one with `evict: never` refuse writes. The second follows when nothing is left to keep.
//! `status.storage` has its settings meanwhile.

use infinicache_wire::cache_report::CacheReport;

use super::state::{how_to_force, is_loss_allowed};
use crate::{
    act::Problem,
    desired::Desired,
    observed::Observed,
    plan::content::{holds_nothing, is_unused},
    resource::{Cache, CacheSpec, buckets::Bucket},
};

/// Adds the buckets of `status.storage` that the spec lacks to `cache`, and returns their names.
pub(crate) fn restore_removed(cache: &mut Cache) -> Vec<String> {
    let recorded = cache.status.iter().flat_map(|it| &it.storage.buckets);
    let recorded = Vec::from_iter(recorded.cloned());
    if is_loss_allowed(cache) {
        return Vec::new();
    }
    let spec = &mut cache.spec;
    let removed = recorded.iter().filter(|old| is_removed(spec, old));
    let removed = Vec::from_iter(removed.map(|old| retiring(spec, old)));
    let names = Vec::from_iter(removed.iter().map(|bucket| bucket.name.clone()));
    for old in removed {
        let buckets = spec.buckets.get_or_insert_default();
        // Under a new name, a newer write could reach the origin first, and be overwritten by the backlog.
        buckets.retain(|new| {
            let is_known = recorded.iter().any(|bucket| bucket.name == new.name);
            new.name != old.name && (is_known || !writes_same_keys(new, &old))
        });
        buckets.push(old);
    }
    names
}

/// Returns whether a backlog can be uploaded to the origin of `bucket`.
pub(super) fn can_flush(bucket: &Bucket) -> bool {
    let origin = bucket.origin.as_ref();
    origin.is_some_and(|origin| origin.starts_with("s3:"))
}

fn is_removed(spec: &CacheSpec, old: &Bucket) -> bool {
    let new = spec.bucket(&old.name);
    new.is_none_or(|new| can_flush(old) && !can_flush(new))
}

/// Returns whether `bucket` has no origin, and never evicts.
fn is_only_copy_kept(bucket: &Bucket) -> bool {
    bucket.origin.is_none() && bucket.evict.as_deref() == Some("never")
}

/// Returns the settings with which a removed bucket is served.
fn retiring(spec: &CacheSpec, old: &Bucket) -> Bucket {
    let mut bucket = old.clone();
    if bucket.write_back.take().is_some() {
        bucket.write_through = Some(true);
    }
    if is_only_copy_kept(&bucket) {
        // Its objects can still be read and deleted.
        bucket.quota = Some("0".into());
    }
    // The removal may be meant to end that access.
    bucket.public = None;
    // A proxy refuses to start with settings that refer to what the same edit has removed.
    if spec.store.is_none() {
        bucket.backup_after = None;
        bucket.park_after = None;
    }
    let mut classes = spec.classes.iter().flatten();
    bucket.class = bucket
        .class
        .filter(|name| classes.any(|class| class.name == *name));
    bucket
}

fn writes_same_keys(new: &Bucket, old: &Bucket) -> bool {
    let is_writable = new.write_back.is_some() || new.write_through == Some(true);
    let [Some(new), Some(old)] = [new, old].map(|bucket| {
        let origin = bucket.origin.as_ref()?;
        Some(format!("{}/", origin.trim_end_matches('/')))
    }) else {
        return false;
    };
    is_writable && (new.starts_with(&old) || old.starts_with(&new))
}

/// Returns the buckets that may have content which exists nowhere else.
pub(super) fn to_record(
    desired: &Desired<'_>,
    observed: &Observed,
    is_rolled_out: bool,
) -> Vec<Bucket> {
    let cache = desired.cache;
    let is_recorded = |bucket: &Bucket| {
        let mut recorded = cache.status.iter().flat_map(|it| &it.storage.buckets);
        recorded.any(|old| old.name == bucket.name)
    };
    let may_have_content = |bucket: &Bucket| {
        let Some(report) = observed.leader() else {
            let is_empty = holds_nothing(desired, observed) || is_unused(desired, observed);
            return !is_empty || observed.proxies().any(|pod| pod.ready);
        };
        let is_counting = report.collections.iter().any(|it| it.is_size_unknown);
        has_content(report, bucket)
            || match bucket.origin {
                None => is_counting || is_only_copy_kept(bucket) && !is_rolled_out,
                // New proxies cannot start if the bucket's Secret was removed with it.
                Some(_) => !is_rolled_out && !lacks_secret(observed, bucket),
            }
    };
    let is_needed = |bucket: &&Bucket| {
        let is_wanted = !desired.removed_buckets.contains(&bucket.name);
        is_wanted && (bucket.origin.is_none() || bucket.write_back.is_some())
            || is_recorded(bucket) && may_have_content(bucket)
    };
    let buckets = cache.spec.buckets.iter().flatten();
    buckets.filter(is_needed).cloned().collect()
}

fn has_content(report: &CacheReport, bucket: &Bucket) -> bool {
    if bucket.origin.is_some() {
        let mut backlogs = report.write_back.iter();
        backlogs.any(|backlog| backlog.bucket == bucket.name && backlog.objects > 0)
    } else {
        let mut collections = report.collections.iter();
        collections.any(|it| it.kind == "bucket" && it.name == bucket.name && it.stored_bytes > 0)
    }
}

fn lacks_secret(observed: &Observed, bucket: &Bucket) -> bool {
    let mut secrets = bucket.origin_fields.secrets();
    secrets.any(|(_, secret)| {
        let mut missing = observed.missing_secrets.iter();
        missing.any(|missing| missing.name == secret.name)
    })
}

/// Returns a problem for each removed bucket that still has content.
pub(crate) fn problems(desired: &Desired<'_>, observed: &Observed) -> Vec<Problem> {
    let problem = |name: &String| {
        let bucket = desired.cache.spec.bucket(name)?;
        let remedy = match bucket.origin {
            _ if !has_content(observed.leader()?, bucket) => return None,
            Some(_) => {
                "its unflushed writes have reached its origin. If they cannot, restore and correct it"
            }
            None => "it is empty. Delete its objects, or restore it",
        };
        Some(Problem {
            reason: "BucketNotEmpty",
            message: format!(
                "buckets: {name} was removed or renamed, but is served until {remedy}. {}",
                how_to_force(desired.cache)
            ),
        })
    };
    desired.removed_buckets.iter().filter_map(problem).collect()
}
