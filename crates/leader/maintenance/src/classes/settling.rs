//! Moves unread content from memory to disk, so that memory nodes can stop.
//!
//! It also moves values that are in a faster class or have a different code than their policy
//! specifies. That happens when the policy is new, or because a front places a value before the
//! leader knows its key.

use std::{
    future::ready,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream};
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, task};
use infinicache_objects::{Loss, Object, Placement};
use infinicache_wire::NodeClass;
use tokio::{task::coop::consume_budget, time};
use tracing::debug;

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    relocation::{Destination, Moved},
};

/// The pause between reads after which the earlier ones no longer count toward a promotion.
const READS_FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// The backoff after rounds in which every move has failed.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The task and its setting.
#[derive(Clone)]
pub(crate) struct Settling {
    pub(crate) cache: Maintenance,
    /// The time without a read after which content leaves memory.
    pub(crate) demote_after: Duration,
}

/// The reason why an object is rewritten.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Move {
    /// Its policy asks for this class, or for another code in it.
    Policy(NodeClass),
    Unread,
}

impl Settling {
    /// Runs a round at regular intervals. Never returns.
    pub(crate) async fn run(self) {
        let cache = &self.cache;
        let objects = &cache.objects;
        let mut backoff = RETRY;
        loop {
            time::sleep(objects.catalog().sweep_interval()).await;
            let policies = &objects.settings().policies;
            let is_needed = cache.nodes.list().has_classes()
                || policies.all().iter().any(|it| it.code.is_some());
            if !is_needed || objects.check_open().is_err() {
                continue;
            }
            // This visits every object, so it must not run on a thread that serves clients.
            let all = self.clone();
            let due = task::spawn_blocking(move || all.find_due()).await;
            let due = due.unwrap_or_default();
            let is_idle = due.is_empty();
            // Slow disks must leave transfers for repair.
            let parallel = cache.transfers.max_pool_transfers().div_ceil(2).max(1);
            let small_values_fit = AtomicBool::new(true);
            let moves = stream::iter(due).map(|object| self.settle(object, &small_values_fit));
            let moved = moves.buffer_unordered(parallel);
            if moved
                .fold(is_idle, |any, is_moved| ready(any || is_moved))
                .await
            {
                backoff.reset();
            } else {
                backoff.sleep().await;
            }
        }
    }

    /// Returns the objects to move. Metadata leaves memory after the last content.
    fn find_due(&self) -> Vec<Weak<Object>> {
        let (mut due, mut metadata) = (Vec::new(), Vec::new());
        let (mut has_content_in_memory, mut has_content_elsewhere) = (false, false);
        self.cache.objects.catalog().for_each(|object| {
            let Some(level) = object.residence.level_on_nodes() else {
                return;
            };
            if level > 0 && object.reference_bit().idle() >= READS_FORGOTTEN_AFTER {
                object.residence.forget_reads();
            }
            let is_content = !is_metadata(&object);
            has_content_in_memory |= is_content && level == 0;
            has_content_elsewhere |= is_content && level > 0;
            match self.next_move(&object) {
                Some(Move::Unread) if !is_content => metadata.push(Arc::downgrade(&object)),
                Some(_) => due.push((object.last_use(), Arc::downgrade(&object))),
                None => {}
            }
        });
        // Coldest first. A move evicts only what is colder, so in any other order full disks would leave more in memory.
        due.sort_by_key(|(last_use, _)| *last_use);
        let mut due = Vec::from_iter(due.into_iter().map(|(_, object)| object));
        if has_content_elsewhere && !has_content_in_memory {
            due.append(&mut metadata);
        }
        due
    }

    /// Moves an object if that is still due, and returns whether it has. Once a small value has found no room, it clears
    /// `small_values_fit` and skips the others, of which there may be millions.
    async fn settle(&self, object: Weak<Object>, small_values_fit: &AtomicBool) -> bool {
        let cache = &self.cache;
        let Some(object) = object.upgrade() else {
            return false;
        };
        let class = match self.next_move(&object) {
            None => return false,
            Some(Move::Policy(class)) => class,
            Some(Move::Unread) => NodeClass::Disk,
        };
        let is_small = !class.is_memory() && cache.objects.writes().is_small_value(&object);
        if is_small && !small_values_fit.load(Relaxed) {
            consume_budget().await;
            return false;
        }
        let moving = cache.relocate(&object, Destination::Class(class), Cause::Settling);
        match moving.await {
            Ok(moved) => moved == Moved::Rewritten,
            Err(error) => {
                debug!(?object, %error, "cannot migrate an object");
                cache.metrics.demotion_failures.inc();
                if is_small && matches!(error, Error::OutOfMemory(_)) {
                    small_values_fit.store(false, Relaxed);
                }
                false
            }
        }
    }

    /// Returns why an object should be rewritten, or `None` if it can stay as it is.
    fn next_move(&self, object: &Object) -> Option<Move> {
        let Maintenance {
            objects, placement, ..
        } = &self.cache;
        let policies = &objects.settings().policies;
        let (key, size) = (object.key(), Some(object.stored_size()));
        // Idle time has a resolution of one second, so the true value may be almost a second less.
        let is_unread = object.residence.level_on_nodes()? == 0
            && self.demote_after != Duration::MAX
            && (object.reference_bit().idle() > self.demote_after || is_metadata(object));
        if !is_unread && !policies.overrides_placement(key) {
            return None;
        }
        let class = objects.class_of(object);
        let classes = placement.classes_for(key);
        if class < classes[0] {
            return Some(Move::Policy(classes[0]));
        } else if is_unread
            && classes.contains(&NodeClass::Disk)
            && policies.of(key, |it| it.class) != Some(NodeClass::Memory)
            // Its flush reads it soon, and then it is cached like any other.
            && objects.loss(object) != Loss::Unflushed
        {
            return Some(Move::Unread);
        }
        let code = policies.code(key, size, objects.settings().code);
        let is_outdated = policies.overrides_code(key)
            && code != object.code()
            && placement.code_for(object.object_key(), class, size).ok()? == code;
        is_outdated.then_some(Move::Policy(class))
    }
}

fn is_metadata(object: &Object) -> bool {
    Placement::is_metadata(object.object_key(), object.stored_size())
}
