//! Moves recently read values back to the first node class for their key.
//!
//! It also moves values that are in a faster class or have a different code than their policy
//! specifies. That happens when the policy is new, or because a front places a value before the
//! leader knows its key.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{clock, task};
use infinicache_objects::Object;
use infinicache_wire::NodeClass;
use tokio::time;
use tracing::debug;

use crate::{parking::Parking, round::round};

/// A read causes a promotion only if it is no older than this plus one round.
const RECENT: Duration = Duration::from_secs(5);

/// The number of candidates after which a round stops searching.
const BATCH: usize = 1_024;

/// The pause after a migration, as a multiple of its duration, so that a client that reads every
/// key does not keep the nodes busy.
const PAUSE_FACTOR: u32 = 3;

/// Runs a promotion round at regular intervals. Never returns.
pub(crate) async fn run(cache: Parking) {
    let mut from = 0;
    loop {
        let round = round(&cache.objects);
        time::sleep(round).await;
        let is_needed = cache.shared.nodes.list().has_classes()
            || cache
                .shared
                .policies
                .all()
                .iter()
                .any(|it| it.code.is_some());
        if !is_needed || cache.objects.check_open().is_err() {
            continue;
        }
        // This may visit every object, so it must not run on a thread that serves clients.
        let all = cache.clone();
        let misplaced;
        (misplaced, from) = task::spawn_blocking(move || find_misplaced(&all, from, round))
            .await
            .unwrap_or_default();
        for object in misplaced {
            let began = clock::now();
            if let Some(object) = object.upgrade()
                && let Some(class) = destination(&cache, &object, round)
                && let Err(error) = cache
                    .shared
                    .transfers
                    .migrate(&cache.objects, &object, class)
                    .await
            {
                debug!(?object, %class, %error, "cannot migrate an object");
            }
            time::sleep((clock::now() - began).min(RECENT) * PAUSE_FACTOR).await;
        }
    }
}

/// Returns the objects to move, starting at slot `from`, and the slot for the next round.
fn find_misplaced(cache: &Parking, from: usize, round: Duration) -> (Vec<Weak<Object>>, usize) {
    let (mut misplaced, mut next) = (Vec::new(), Some(from));
    while let Some(slot) = next.filter(|_| misplaced.len() < BATCH) {
        let objects;
        (objects, next) = cache.objects.catalog().walk_weak(slot, BATCH);
        let should_move = |it: Arc<Object>| destination(cache, &it, round).is_some();
        misplaced.extend(
            objects
                .into_iter()
                .filter(|it| it.upgrade().is_some_and(should_move)),
        );
    }
    (misplaced, next.unwrap_or(0))
}

/// Returns the class in which an object should be rewritten, or `None` if it can stay as it is.
fn destination(cache: &Parking, object: &Object, round: Duration) -> Option<NodeClass> {
    let (key, size, used) = (
        object.key(),
        Some(object.stored_size()),
        object.reference_bit(),
    );
    let is_hot =
        object.residence.level_on_nodes()? > 0 && used.is_set() && used.idle() <= round + RECENT;
    if !is_hot && !cache.shared.policies.overrides_placement(key) {
        return None;
    }
    let (class, first) = (
        cache.objects.class_of(object),
        cache.shared.placement.classes_for(key)[0],
    );
    if class < first || class > first && is_hot {
        return Some(first);
    }
    cache.shared.policies.of(key, |it| {
        (it.code.is_some() || it.unit_min.is_some()).then_some(())
    })?;
    let code = cache
        .shared
        .policies
        .code(key, size, cache.objects.settings().code);
    (code != object.code()
        && cache
            .shared
            .placement
            .code_for(object.object_key(), class, size)
            .ok()?
            == code)
        .then_some(class)
}
