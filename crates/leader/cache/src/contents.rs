//! Lists and frees what is cached, by model and by prefix.
//!
//! Nothing is counted in advance, so writes pay nothing and a new leader needs no more than its
//! catalog. A request visits every object instead, in short batches on a thread of its own.
//!
//! - [`selection`]: which keys and models a request covers;
//! - `usage`: what one object adds;
//! - `prefixes` and `models`: the sums of keys and of mirrored files;
//! - `eviction`: what may be dropped.

mod eviction;
mod models;
mod prefixes;
pub(crate) mod selection;
mod usage;

use std::{sync::Arc, time::Duration};

use infinicache_engine::Error;
use infinicache_host::{clock, task};
use infinicache_objects::Database;
use infinicache_wire::contents::{Contents, Evicted, Scope};
use tokio::{sync::OwnedMutexGuard, time};

use self::{models::ModelSums, prefixes::PrefixSums, selection::Selection};
use crate::cache::Cache;

/// How long a request waits for those before it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a request waits for the leader to read a changed list of pins.
const PINS_TIMEOUT: Duration = Duration::from_secs(2);
const PINS_POLL: Duration = Duration::from_millis(20);

/// How often an eviction tries the objects whose keys were being changed, and its pause.
const ATTEMPTS: u32 = 3;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn describe(cache: &Cache, selection: Selection) -> Result<Contents, Error> {
    until_pins_apply(cache).await?;
    let selection = Arc::new(selection);
    if selection.scope == Scope::Key {
        return spawn(cache, &selection, survey, None).await;
    }
    run(cache, &selection, survey).await
}

pub(crate) async fn evict(cache: &Cache, selection: Selection) -> Result<Evicted, Error> {
    until_pins_apply(cache).await?;
    let selection = Arc::new(selection);
    let mut freed_bytes = 0;
    for _ in 0..ATTEMPTS {
        let pass = run(cache, &selection, eviction::run).await?;
        freed_bytes += pass.freed_bytes;
        if pass.is_complete {
            break;
        }
        time::sleep(ATTEMPT_PAUSE).await;
    }
    let left = run(cache, &selection, survey).await?.total();
    Ok(Evicted { freed_bytes, left })
}

/// Waits until the catalog knows the current pins, so that a pin that was just removed protects nothing.
async fn until_pins_apply(cache: &Cache) -> Result<(), Error> {
    let deadline = clock::now() + PINS_TIMEOUT;
    while !cache.features.room.has_applied_pins() && clock::now() < deadline {
        time::sleep(PINS_POLL).await;
    }
    if cache.features.room.has_unread_pins() {
        return Err(Error::Unreachable(
            "the leader is still reading the pins".into(),
        ));
    }
    Ok(())
}

/// Runs `work`, which visits every object, on another thread and after earlier such requests.
async fn run<T: Send + 'static>(
    cache: &Cache,
    selection: &Arc<Selection>,
    work: fn(&Cache, &Selection) -> T,
) -> Result<T, Error> {
    let busy = || Error::Unreachable("too many requests are listing the cache".into());
    let locking = cache.features.survey.clone().lock_owned();
    let permit = clock::within(QUEUE_TIMEOUT, locking)
        .await
        .ok_or_else(busy)?;
    spawn(cache, selection, work, Some(permit)).await
}

async fn spawn<T: Send + 'static>(
    cache: &Cache,
    selection: &Arc<Selection>,
    work: fn(&Cache, &Selection) -> T,
    permit: Option<OwnedMutexGuard<()>>,
) -> Result<T, Error> {
    let (cache, selection) = (cache.clone(), selection.clone());
    // The thread has the permit, because it outlives a request that is cancelled.
    let working = task::spawn_blocking(move || {
        let _permit = permit;
        work(&cache, &selection)
    });
    let stopped = |_| Error::Unreachable("the leader is stopping".into());
    working.await.map_err(stopped)
}

fn survey(cache: &Cache, selection: &Selection) -> Contents {
    let mut contents = Contents {
        has_origin: selection.has_origin(cache),
        ..Contents::default()
    };
    if selection.scope == Scope::Key {
        contents.entries.extend(usage::of_key(cache, selection));
        return contents;
    }
    let mut prefixes = PrefixSums::new(cache, selection);
    let mut models = ModelSums::new(cache, selection);
    cache.objects.catalog().for_each(|object| {
        if Database::of(object.key()) == Database::MIRRORS {
            models.visit(&object);
        } else {
            prefixes.visit(&object);
        }
    });
    prefixes.finish(&mut contents);
    models.finish(&mut contents);
    contents.entries.sort_by(|a, b| a.name.cmp(&b.name));
    contents
}
