//! Promotion: a value that is read returns to the first class of its key.
//!
//! So does one that is nearer than its policy says, or has another code: the policy may be new, and a
//! front places a value before the leader knows its key.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{clock, task};
use infinicache_wire::NodeClass;
use tokio::time;
use tracing::debug;

use super::round::round;
use crate::{
    cache::{Cache, migration::migrate},
    metadata::catalog::Object,
};

/// A read of longer ago than this and a round promotes nothing.
const LATELY: Duration = Duration::from_secs(5);

/// Values that a round takes on at most.
const MOST: usize = 1_024;

/// How much longer than a migration the pause after it is: a scan must not keep the nodes busy.
const REST: u32 = 3;

/// Goes round for ever.
pub(crate) async fn run(cache: Cache) {
    let mut from = 0;
    loop {
        let round = round(&cache);
        time::sleep(round).await;
        let is_needed = cache.writes().placement.has_classes()
            || cache
                .metadata()
                .policies
                .all()
                .iter()
                .any(|it| it.code.is_some());
        if !is_needed || cache.is_open().is_err() {
            continue;
        }
        // Every object may be looked at: not on a thread that serves clients.
        let all = cache.clone();
        let misplaced;
        (misplaced, from) = task::spawn_blocking(move || look(&all, from, round))
            .await
            .unwrap_or_default();
        for object in misplaced {
            let began = clock::now();
            if let Some(object) = object.upgrade()
                && let Some(class) = destination(&cache, &object, round)
                && let Err(error) = migrate(&cache, &object, class).await
            {
                debug!(?object, %class, %error, "object stays where it is");
            }
            time::sleep((clock::now() - began).min(LATELY) * REST).await;
        }
    }
}

/// What is to move of the objects from a slot on, and the slot at which the next round begins.
fn look(cache: &Cache, from: usize, round: Duration) -> (Vec<Weak<Object>>, usize) {
    let (mut misplaced, mut next) = (Vec::new(), Some(from));
    while let Some(slot) = next.filter(|_| misplaced.len() < MOST) {
        let objects;
        (objects, next) = cache.metadata().catalog.survey(slot, MOST);
        let is_to_move = |it: Arc<Object>| destination(cache, &it, round).is_some();
        misplaced.extend(
            objects
                .into_iter()
                .filter(|it| it.upgrade().is_some_and(is_to_move)),
        );
    }
    (misplaced, next.unwrap_or(0))
}

/// The class in which an object is to be written anew, if it is.
fn destination(cache: &Cache, object: &Object, round: Duration) -> Option<NodeClass> {
    let (key, size, used) = (
        object.key(),
        Some(object.stored_size()),
        object.reference_bit(),
    );
    let (policies, placement) = (&cache.metadata().policies, &cache.writes().placement);
    let is_hot = object.residence.level() > 0 && used.is_set() && used.idle() <= round + LATELY;
    if object.residence.is_parked() || !is_hot && !policies.places(key) {
        return None;
    }
    let (class, first) = (
        cache.holders().class_of(object),
        placement.classes_for(key)[0],
    );
    if class < first || class > first && is_hot {
        return Some(first);
    }
    policies.of(key, |it| {
        (it.code.is_some() || it.unit_min.is_some()).then_some(())
    })?;
    let code = policies.code(key, size, cache.settings().code);
    (code != object.code() && placement.code_for(key, class, size).ok()? == code).then_some(class)
}
