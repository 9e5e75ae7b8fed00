//! Health checks that run between faults, and the final audit of a simulation.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use infinicache_node::LocalLink;
use infinicache_wire::{
    InstanceId,
    control::{Located, NodeState, PoolStatus},
};
use redis_protocol::resp2::types::BytesFrame;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    clients::{self, FILLERS, KEYS},
    history::{Completion, Invocation},
    mirror, pages,
    platform::{leader_client, start_proxy},
    redis::Redis,
    s3, successor,
    world::{Run, WAKES, World},
};

/// Timeout of one health check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of checks for leftover chunks, one second apart. They must outlast the timeouts of an
/// open write and of a remote read.
const MAX_LEFTOVER_CHECKS: usize = 120;

/// Time within which a surplus proxy must exit.
const SURPLUS_PROXY_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for a paused proxy to confirm its leadership with its nodes.
const LEADING: Duration = Duration::from_secs(3);

/// Maximum time since the last message of a healthy member, in milliseconds.
pub(crate) const SILENCE_MS: u64 = 2_500;

/// Returns why the pool is unhealthy according to its leader, or `None` if it is healthy.
pub(crate) async fn unsettled(world: &World) -> Option<String> {
    unsettled_with(world, 0).await
}

/// Like [`unsettled`], but expects exactly those values to lack parity that the pool has no room to re-encode.
pub(crate) async fn unsettled_within_room(world: &World) -> Option<String> {
    match timeout(CHECK_TIMEOUT * 10, count_too_large(world)).await {
        Ok(Ok(too_large)) => unsettled_with(world, too_large).await,
        Ok(Err(why)) => Some(why),
        Err(_) => Some("the proxy does not respond".into()),
    }
}

/// Returns the number of values that have all their chunks, but can never get the pool's parity: some node would need a
/// chunk of both the old and the new form, and has room for only one.
async fn count_too_large(world: &World) -> Result<u64, String> {
    let swarm = &world.swarm;
    let run = leader(world).await.ok_or("there is no proxy")?;
    let text = |error: std::io::Error| error.to_string();
    let mut redis = Redis::connect(run.redis()).await.map_err(text)?;
    let mut count = 0;
    for key in BTreeSet::from_iter(all_keys(world)) {
        let Some(value) = peek(&mut redis, &key).await? else {
            continue;
        };
        let both_chunks = value.size / u64::from(value.data) + value.size / swarm.data as u64;
        count += u64::from(
            usize::from(value.parity) < swarm.parity
                && value.members.iter().all(Option::is_some)
                && swarm.names < value.members.len() + swarm.data + swarm.parity
                && both_chunks > swarm.node_memory,
        );
    }
    Ok(count)
}

fn all_keys(world: &World) -> Vec<String> {
    let mut keys = world.state().other_keys.clone();
    keys.extend((0..KEYS + FILLERS).map(|key| world.key(key)));
    keys
}

async fn unsettled_with(world: &World, degraded: u64) -> Option<String> {
    let Some(run) = leader(world).await else {
        return Some("there is no proxy".into());
    };
    if run.process.is_frozen() {
        return Some("the proxy is frozen".into());
    }
    match timeout(CHECK_TIMEOUT, check_leader(world, &run, degraded)).await {
        Ok(Ok(())) => None,
        Ok(Err(why)) => Some(why),
        Err(_) => Some("the proxy does not respond".into()),
    }
}

/// Returns the newest proxy or, with replicas, the one that reports being the leader.
pub(crate) async fn leader(world: &World) -> Option<Run> {
    if !world.has_replicas() {
        return world.newest();
    }
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    for run in runs.into_iter().filter(|it| !it.process.is_frozen()) {
        let metrics = pages::metrics(run.admin()).await.unwrap_or_default();
        if metrics.get("infinicache_replica_role{role=\"leader\"}") == Some(&1) {
            return Some(run);
        }
    }
    None
}

async fn check_leader(world: &World, run: &Run, degraded: u64) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    let (status, page) = pages::get(run.admin(), "/readyz").await.map_err(text)?;
    if status != 200 {
        let line = page.lines().last().unwrap_or_default();
        return Err(format!("not ready: {line}"));
    }
    let mut redis = Redis::connect(run.redis()).await.map_err(text)?;
    let view = view(&mut redis).await?;
    let mut members = 0;
    let healthy: BTreeSet<InstanceId> = {
        let state = world.state();
        let healthy = state
            .instances
            .values()
            .filter(|it| !it.process.is_frozen());
        healthy
            .filter_map(|it| it.inside.get().map(LocalLink::instance))
            .collect()
    };
    for node in &view.nodes {
        if node.member.is_none() {
            continue;
        }
        members += 1;
        let is_healthy = node.state == NodeState::Active
            && node.heard_ms.is_some_and(|it| it < SILENCE_MS)
            && node.instance.is_some_and(|it| healthy.contains(&it));
        if !is_healthy {
            return Err(format!(
                "node {} is {:?}, last seen {:?} ms ago",
                node.name, node.state, node.heard_ms
            ));
        }
    }
    // Read the metrics after the view, so that any member lost by then shows as degraded objects.
    let figures = pages::metrics(run.admin()).await.map_err(text)?;
    let figure = |name: &str| figures.get(&format!("infinicache_proxy_{name}")).copied();
    for (name, expected) in [
        ("objects_degraded", degraded),
        ("tombstones", 0),
        ("view_change_pending", 0),
    ] {
        if figure(name) != Some(expected) {
            return Err(format!("{name} {:?}", figure(name)));
        }
    }
    if figure("view_members") != Some(members) {
        return Err(format!(
            "the view has {:?} members, expected {members}",
            figure("view_members")
        ));
    }
    Ok(())
}

async fn view(redis: &mut Redis) -> Result<PoolStatus, String> {
    match redis.ask(&[b"IC.NODES"]).await {
        Ok(BytesFrame::BulkString(json)) => {
            serde_json::from_slice(&json).map_err(|it| it.to_string())
        }
        other => Err(format!("{other:?}")),
    }
}

/// Reads every key once more, then compares the chunks on the nodes with the catalog.
pub(crate) async fn final_audit(world: &Arc<World>) {
    let reader = clients::reader();
    let reading = world.clone();
    let read = reader.spawn(async move { read_everything(&reading).await });
    read.await.expect("the reader is never killed");
    // Expired values take time to be removed, and writes that clients left open take longer.
    let mut found = Vec::new();
    for _ in 0..MAX_LEFTOVER_CHECKS {
        let looking = world.clone();
        found = match reader.spawn(async move { leftovers(&looking).await }).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => vec![error],
            Err(error) => vec![error.to_string()],
        };
        if found.is_empty() {
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    world.history().violations.extend(found);
}

async fn read_everything(world: &World) {
    let mut connection = None;
    for key in 0..KEYS + FILLERS {
        let mut is_read = false;
        // A broken link may be detected only when it is used.
        for _ in 0..20 {
            let answer = clients::ask(world, 9, &mut connection, Invocation::Get { key }).await;
            is_read = matches!(answer, Completion::Value(_) | Completion::Absent);
            if is_read {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        if !is_read {
            world.violation(format!("key {key} cannot be read from a healthy pool"));
        }
    }
}

/// Checks that a second proxy, started by mistake, does not take over from a healthy leader.
pub(crate) async fn check_surplus_proxy(world: &Arc<World>) {
    let reader = clients::reader();
    // Check twice: the proxy may not have noticed broken connections, or may have just taken over.
    for _ in 0..2 {
        sleep(LEADING).await;
        let looking = world.clone();
        let why = reader.spawn(async move { unsettled(&looking).await }).await;
        if !matches!(why, Ok(None)) {
            return;
        }
    }
    let Some(first) = world.newest() else { return };
    let figures = reader.spawn(async move { pages::metrics(first.admin()).await });
    // Without members, a second proxy cannot find out that there is a leader.
    let has_members = figures.await.is_ok_and(|it| {
        it.is_ok_and(|figures| {
            figures
                .get("infinicache_proxy_view_members")
                .is_some_and(|it| *it > 0)
        })
    });
    if !has_members {
        return;
    }
    let second = start_proxy(world).id;
    let end = Instant::now() + SURPLUS_PROXY_TIMEOUT;
    while world.state().runs.contains_key(&second) && Instant::now() < end {
        sleep(Duration::from_millis(200)).await;
        if world.history().is_led_by(second) {
            return world.violation("a second proxy took over from a healthy leader".into());
        }
    }
}

/// Returns where the value of `key` is, without counting as a read.
async fn peek(redis: &mut Redis, key: &str) -> Result<Option<Located>, String> {
    match redis.ask(&[b"IC.LOCATE", key.as_bytes(), b"PEEK"]).await {
        Ok(BytesFrame::Null) => Ok(None),
        Ok(BytesFrame::BulkString(json)) => serde_json::from_slice(&json)
            .map(Some)
            .map_err(|it| it.to_string()),
        other => Err(format!("{other:?}")),
    }
}

/// Returns a violation for each node whose chunk count differs from the catalog.
async fn leftovers(world: &World) -> Result<Vec<String>, String> {
    let run = leader(world).await.ok_or("there is no proxy")?;
    if world.has_gateway {
        // Unfinished uploads and pages are kept on purpose, but only keys are counted below.
        let leader = leader_client(&run);
        let text = |error: infinicache_engine::Error| error.to_string();
        s3::delete_uploads(&leader).await.map_err(text)?;
        mirror::discard_all(&leader).await.map_err(text)?;
    }
    let text = |error: std::io::Error| error.to_string();
    let mut redis = Redis::connect(run.redis()).await.map_err(text)?;
    let view = view(&mut redis).await?;
    let mut listed: BTreeMap<_, u64> = BTreeMap::new();
    for key in all_keys(world) {
        let mut located = peek(&mut redis, &key).await?;
        let version = located.as_ref().map(|it| (key.clone(), it.version));
        if let Some(version) = version
            && world.has_gateway
            && !world.state().merged_versions.contains(&version)
        {
            // As for a client of the first release, this merges a list of extents into one object.
            // No extent may then be left. It also restores a parked value, so it is done only once.
            let merging = redis.ask(&[b"IC.LOCATE", key.as_bytes()]).await;
            if let BytesFrame::Error(error) = merging.map_err(text)? {
                // A small node may lack the room for both forms. A delete must free the extents too.
                if error.starts_with("OOM ") {
                    redis.ask(&[b"DEL", key.as_bytes()]).await.map_err(text)?;
                }
                return Err(format!("key {key} cannot be merged: {error}"));
            }
            world.state().merged_versions.insert(version);
            located = peek(&mut redis, &key).await?;
        }
        let Some(located) = located else { continue };
        let holders: BTreeSet<_> = located.members.iter().flatten().collect();
        if !located.parked && holders.len() < located.members.len() {
            let members = &located.members;
            return Err(format!(
                "key {key} is missing a chunk or has two on one member: {members:?}"
            ));
        }
        for member in located.members.into_iter().flatten() {
            *listed.entry(member).or_default() += 1;
        }
    }
    let mut found = Vec::new();
    let instances: Vec<_> = world.state().instances.values().cloned().collect();
    for instance in instances {
        let address = SocketAddr::new(instance.process.address(), WAKES);
        let figures = pages::metrics(address).await.map_err(text)?;
        let held = figures.get("infinicache_node_chunks").copied();
        let node = view
            .nodes
            .iter()
            .find(|it| it.name == crate::world::name_of(instance.name));
        // Skip non-members: they either exit or are emptied when woken.
        let Some(member) = node.and_then(|it| it.member) else {
            continue;
        };
        let listed = listed.get(&member).copied().unwrap_or(0);
        if held != Some(listed) {
            let chunks = successor::chunk_ids(&instance);
            found.push(format!(
                "node {} holds {held:?} chunks, {listed} are listed for {member:?}: {chunks:?}",
                instance.id
            ));
        }
    }
    Ok(found)
}
