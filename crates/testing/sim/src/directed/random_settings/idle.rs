//! Checks what the cache does while no client needs anything and nothing fails. No move is forced then.

use std::collections::BTreeSet;

use infinicache_wire::{contents::Scope, pins::PinState};

use super::{
    ledger::cost,
    workload::{PINNED, Workload},
};
use crate::{
    directed::{
        any_client as client,
        hosts::{Outcome, eventually, report},
        stage::pause,
    },
    history::{Millis, now},
    log::Eviction,
    settings::{Content, MODELS},
};

/// The time after which the room that the last write asked for has been made.
const WRITES_END: Millis = 1_500;

/// The size below which a value displaces nothing on disk.
const SMALL_VALUE_BYTES: usize = 64 << 10;

/// Lets the cache rest until its content has become unread, and checks what it has evicted meanwhile.
pub(super) async fn check(workload: &Workload) -> Outcome {
    let world = &workload.world;
    until_flushed(workload).await?;
    let pin = settled_pin(workload).await?;
    pause(WRITES_END, WRITES_END + 1).await;

    let began = now();
    let values = lasting_values(workload).await?;
    let rest = workload.settings.demote_after.unwrap_or(0) + 3_000;
    pause(rest, 2 * rest).await;
    // A pin that waits for room tries to fetch its pages, which are writes.
    if matches!(pin, Some(PinState::Failed(_))) {
        return Ok(());
    }
    let left = lasting_values(workload).await?;
    if let Some(key) = values.difference(&left).next() {
        return Err(format!("{key} has disappeared from an idle cache"));
    }
    if pin == Some(PinState::Cached) {
        check_pin_is_cached(workload).await?;
    }
    for eviction in world.evictions().iter().filter(|it| it.at >= began) {
        check_eviction(workload, eviction)?;
        world.count("eviction for an idle move");
    }
    Ok(())
}

async fn until_flushed(workload: &Workload) -> Outcome {
    eventually(|| async {
        if report(&workload.world).await?.has_backlog() {
            return Err("the backlog stays".into());
        }
        Ok(())
    })
    .await?;
    let mut ledger = workload.ledger();
    ledger.record_pressure(&workload.settings);
    for (key, entry) in &mut ledger.keys {
        entry.is_kept &= key.starts_with(PINNED);
    }
    Ok(())
}

/// Waits for the outcome of the pin, which must be cached if the cache has stated room for it.
async fn settled_pin(workload: &Workload) -> Outcome<Option<PinState>> {
    let settings = &workload.settings;
    eventually(|| async {
        let state = workload.pin().await?;
        workload.update_room().await?;
        let keys = workload.keys(PINNED);
        let ledger = workload.ledger();
        let sizes = keys.iter().flat_map(|key| &ledger.keys[key].value);
        let needed: u64 = sizes.map(|it| cost(settings, it.len() as u64)).sum();
        let kept = settings.buckets.iter();
        let kept = kept.filter(|bucket| bucket.content == Content::KeptValues);
        let reserved: u64 = kept.filter_map(|bucket| bucket.quota).sum();
        // A refusal is final, and the cache has stated less room while it lacked nodes.
        let lacks_room = ledger.has_exceeded_quota(MODELS, 0)
            || needed + reserved > ledger.room
            || ledger.has_failed;
        match state {
            None | Some(PinState::Cached) => Ok(state),
            Some(PinState::NoRoom(_)) if lacks_room => Ok(state),
            // It does not displace recently used values.
            Some(PinState::Failed(_)) if ledger.values_exceeded_at.is_some() => Ok(state),
            Some(state) => Err(format!("the pin fits, but is {state:?}")),
        }
    })
    .await
}

async fn check_pin_is_cached(workload: &Workload) -> Outcome {
    let leader = workload.leader().await?;
    let contents = leader.contents(PINNED.into(), Scope::Directory.into());
    let usage = contents.await.map_err(|error| error.to_string())?.total();
    let keys = workload.keys(PINNED);
    let ledger = workload.ledger();
    let values = keys.iter().flat_map(|key| &ledger.keys[key].value);
    if usage.cached_bytes < values.map(|value| value.len() as u64).sum() {
        return Err(format!("an idle cache lacks pinned bytes: {usage:?}"));
    }
    Ok(())
}

/// Returns the listed keys that have neither an origin nor a time to live.
async fn lasting_values(workload: &Workload) -> Outcome<BTreeSet<String>> {
    let mut keys = BTreeSet::new();
    for bucket in &workload.settings.buckets {
        if matches!(bucket.content, Content::Values | Content::KeptValues) && bucket.ttl.is_none() {
            keys.extend(eventually(|| client::list(&workload.world, bucket.name)).await?);
        }
    }
    Ok(keys)
}

/// Checks that a move has evicted only something colder, and that it was not the move of a small value.
fn check_eviction(workload: &Workload, eviction: &Eviction) -> Outcome {
    let settings = &workload.settings;
    let ledger = workload.ledger();
    let owners = (
        ledger.owner_of(&eviction.victim),
        ledger.owner_of(&eviction.moved),
    );
    let (Some((victim_key, victim)), Some((moved_key, moved))) = owners else {
        return Ok(());
    };
    let content = |key| settings.bucket_of(key).map(|bucket| bucket.content);
    let is_small = moved.doubtful.is_empty()
        && moved.value.as_ref().map(|it| it.len()) < Some(SMALL_VALUE_BYTES)
        && content(moved_key) == Some(Content::Values);
    if is_small {
        return Err(format!(
            "the small value {moved_key} has displaced {victim_key}"
        ));
    }
    // Otherwise the order of use is not the order of eviction: a full cache or class rejects scans, a new leader knows no reads,
    // the hot cache hides them, pins are fetched without them, and earlier writes go first.
    let is_order_known = !ledger.was_full
        && settings.buckets.iter().all(|it| it.class != Some("disk"))
        && !ledger.has_failed
        && !settings.swarm.has_hot_cache
        && !moved.is_kept
        && content(victim_key) != Some(Content::WriteBack);
    if let (Some(victim_used), Some(moved_used)) = (&victim.used, &moved.used)
        && is_order_known
        && victim_used.start > moved_used.end + WRITES_END
    {
        return Err(format!(
            "{moved_key} has displaced {victim_key}, which was used later"
        ));
    }
    Ok(())
}
