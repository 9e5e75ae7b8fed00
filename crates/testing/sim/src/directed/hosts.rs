//! Scenarios in which nodes share hosts, which start late and die.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use infinicache_socket::simulation::switch_off;
use infinicache_wire::{cache_report::CacheReport, control::Located, pins::Pin};
use redis_protocol::resp2::types::BytesFrame;
use tokio::time::timeout;
use tracing::info;

use super::{
    replicas::begin_with_members,
    stage::{begin, fail_over, instances, pause, until_healthy},
};
use crate::{
    audit,
    clients::reader,
    draw::{chance, one_of},
    history::{Millis, now},
    pages,
    platform::{self, kill_proxy, start_proxy, switch_node_off},
    redis::Redis,
    scenario::Directed,
    swarm::{Size, Swarm},
    world::World,
};

pub(crate) type Outcome<T = ()> = Result<T, String>;

/// The hosts of the nodes, and the widest code within 10+2 that survives one of them.
const LAYOUTS: [(&str, &str); 5] = [
    ("abcabcabc", "4+2"),
    ("aaaaabbc", "3+2"),
    ("aabc", "2+2"),
    ("abc", "1+2"),
    ("aabbccddeeff", "10+2"),
];

/// The keys of most scenarios. Even ones have small values, and odd ones have 10 data chunks.
const KEYS: Range<u8> = 0..4;

/// How long a cache may be unavailable after one of three hosts has died.
const OUTAGE: Millis = 25_000;

/// How long writes may take once a new leader serves reads.
const WRITE_DELAY: Millis = 3_000;

/// How long to repeat a step that must succeed eventually.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn swarm(directed: Directed) -> Swarm {
    let on = |hosts: &'static str, data| Swarm {
        hosts,
        dead_after: "15m",
        ..Swarm::directed((hosts.len(), data, 2), Size::Small)
    };
    match directed {
        Directed::LostHost => {
            let hosts = one_of(&LAYOUTS).0;
            Swarm {
                // The operator's setting, which outlasts a recovery.
                wake_deadline: if keeps_parity(hosts) { "15s" } else { "2s" },
                ..on(hosts, 10)
            }
        }
        Directed::LargerHost => Swarm {
            dead_after: "10s",
            ..on("aaaaabb", 2)
        },
        Directed::AddedHosts => Swarm {
            // Four nodes cannot start. A lone proxy waits this long for them, since they may be members.
            dead_after: "20s",
            ..on("aaaaaabbcc", 4)
        },
        Directed::GrowthOnHosts => Swarm {
            is_elastic: true,
            node_memory: 1 << 20,
            ..on(one_of(&["abcabcabc", "abcababab"]), 10)
        },
        Directed::SlowStart => on("abc", 10),
        _ => on("abcabcabc", 10),
    }
}

/// Returns whether the layout has enough nodes for full parity without its largest host.
fn keeps_parity(hosts: &str) -> bool {
    hosts.matches(|it| it != 'a').count() > 2
}

/// Runs a script in a client's process, which it needs for sockets.
pub(super) async fn play(world: &World, script: impl Future<Output = Outcome> + Send + 'static) {
    if let Ok(Err(reason)) = reader().spawn(script).await {
        world.violation(reason);
    }
}

/// Reads and writes must continue although the host is never declared dead. Once it is back, the
/// values must survive another host.
pub(super) async fn lost_host(world: Arc<World>) -> Outcome {
    world.state().survives_host = true;
    let [leader, _] = begin_with_members(&world).await;
    let layout = LAYOUTS.iter().find(|it| it.0 == world.swarm.hosts);
    let (_, code) = layout.ok_or("unknown layout")?;
    store(&world, KEYS).await?;
    for (host, has_leader) in [('a', chance(60)), ('b', false)] {
        until_reported(&world, true, code).await?;
        until_healthy(&world).await;
        let died = now();
        kill_host(&world, host);
        if has_leader {
            switch_off(leader.process.address());
            kill_proxy(&world, &leader);
        }
        check(&world, KEYS).await?;
        let readable = now();
        store(&world, 0..2).await?;
        let (outage, writing) = (now() - died, now() - readable);
        if has_leader && keeps_parity(world.swarm.hosts) && writing > WRITE_DELAY {
            return Err(format!("writes waited {writing} ms for a dead host"));
        }
        info!(outage, has_leader, code, "the cache has survived a host");
        if outage > OUTAGE {
            return Err(format!("unavailable for {outage} ms after a host died"));
        }
        pause(0, 10_000).await;
        world.state().dead_hosts.clear();
        store(&world, 0..2).await?;
    }
    Ok(())
}

/// The chunks survive either way, but a quorum does only with the flag. The report must say which.
pub(super) async fn larger_host(world: Arc<World>) -> Outcome {
    let survives = chance(50);
    world.state().survives_host = survives;
    let run = begin(&world).await;
    store(&world, KEYS).await?;
    until_healthy(&world).await;
    until_reported(&world, survives, "2+2").await?;
    kill_host(&world, 'a');
    fail_over(&world, &run).await;
    world.state().dead_hosts.clear();
    match check(&world, KEYS).await {
        Ok(()) if !survives => Err("the report denied that the values survive".into()),
        Err(reason) if survives => Err(reason),
        _ => Ok(()),
    }
}

/// The report must drop with the first wide value. The flag must then rewrite each one once.
pub(super) async fn required_later(world: Arc<World>) -> Outcome {
    let run = begin(&world).await;
    store(&world, 0..1).await?;
    until_reported(&world, true, "7+2").await?;
    store(&world, KEYS).await?;
    if report(&world)
        .await?
        .hosts
        .is_none_or(|it| it.losses_survivable > 0)
    {
        return Err("the report promises that 7+2 survives one of three hosts".into());
    }
    world.state().survives_host = true;
    let run = fail_over(&world, &run).await;
    until_reported(&world, true, "4+2").await?;
    let page = pages::get(run.admin(), "/").await;
    if !page.is_ok_and(|(_, it)| it.contains("Tolerates 1 host failure. Hosts: 3.")) {
        return Err("the status page does not show the hosts".into());
    }
    pause(11_000, 12_000).await;
    let rewrites = metric(&world, "reencoded_objects_total").await?;
    if rewrites != 2 || metric(&world, "host_losses_survivable").await? != 1 {
        return Err(format!(
            "{rewrites} rewrites of 2 values, or a wrong metric"
        ));
    }
    check_without_host(&world, KEYS).await
}

/// Writes must succeed on one host, and their chunks must move to new hosts even without the flag.
pub(super) async fn added_hosts(world: Arc<World>) -> Outcome {
    world.state().survives_host = chance(50);
    world.state().dead_hosts.extend(['b', 'c']);
    begin(&world).await;
    store(&world, KEYS).await?;
    until_reported(&world, false, "4+2").await?;
    world.state().dead_hosts.clear();
    // Without the flag, six of the ten voters stay on one host, so the report does not change.
    for key in KEYS {
        eventually(|| check_spread(&world, key)).await?;
    }
    check(&world, KEYS).await
}

/// Values that fill two thirds of the nodes must not evict, and must survive a host at every size.
pub(super) async fn growth(world: Arc<World>) -> Outcome {
    world.state().survives_host = true;
    begin_with_members(&world).await;
    for key in 0..20 {
        store(&world, key..key + 1).await?;
        check_spread(&world, key).await?;
        pause(200, 600).await;
    }
    pause(12_000, 13_000).await;
    let rewrites = metric(&world, "reencoded_objects_total").await?;
    pause(11_000, 12_000).await;
    if metric(&world, "reencoded_objects_total").await? != rewrites {
        return Err("an idle cache keeps rewriting values".into());
    }
    check(&world, 0..20).await?;
    for key in KEYS.end..20 {
        send(&world, &[b"DEL", name(key).as_bytes()]).await?;
    }
    eventually(|| async {
        let nodes = report(&world).await?.nodes;
        match nodes.iter().filter(|it| it.used > 0).count() {
            ..=6 => Ok(()),
            used => Err(format!("{used} nodes are still in use")),
        }
    })
    .await?;
    check_without_host(&world, KEYS).await
}

/// No write may succeed before the third node has started. A later loss must neither stop writes nor
/// count as demand for nodes.
pub(super) async fn slow_start(world: Arc<World>) -> Outcome {
    world.state().dead_hosts.extend(['b', 'c']);
    platform::start(&world);
    start_proxy(&world);
    for (key, host) in [(0, 'b'), (1, 'c')] {
        if timeout(Duration::from_secs(15), store(&world, key..key + 1))
            .await
            .is_ok()
        {
            return Err("a starting cache acknowledged a write without its parity".into());
        }
        world.state().dead_hosts.remove(&host);
    }
    store(&world, KEYS).await?;
    until_healthy(&world).await;
    let wanted = report(&world).await?.wanted_nodes;
    kill_host(&world, 'c');
    let storing = timeout(Duration::from_millis(OUTAGE), store(&world, KEYS));
    storing.await.map_err(|_| "writes wait for a lost node")??;
    pause(8_000, 9_000).await;
    if report(&world).await?.wanted_nodes != wanted {
        return Err("a failed node counts as a wanted one".into());
    }
    world.state().dead_hosts.clear();
    Ok(())
}

pub(crate) fn kill_host(world: &World, host: char) {
    world.state().dead_hosts.insert(host);
    for node in instances(world) {
        if world.swarm.host(node.name) == Some(host) {
            switch_node_off(world, &node);
        }
    }
}

fn name(key: u8) -> String {
    format!("hosts-{key}")
}

fn value(key: u8) -> Vec<u8> {
    vec![
        key;
        if key.is_multiple_of(2) {
            100
        } else {
            300 << 10
        }
    ]
}

/// Repeats `step` until it succeeds, or returns its last error after a timeout.
pub(crate) async fn eventually<T, F: Future<Output = Outcome<T>>>(
    step: impl Fn() -> F,
) -> Outcome<T> {
    let mut last = "no reply".to_owned();
    let repeating = async {
        loop {
            match step().await {
                Ok(output) => return output,
                Err(error) => last = error,
            }
            pause(400, 600).await;
        }
    };
    timeout(STEP_TIMEOUT, repeating).await.map_err(|_| last)
}

/// Replaces the list of pins.
pub(crate) async fn set_pins(world: &World, pins: &[Pin]) -> Outcome {
    eventually(|| async {
        let run = audit::leader(world).await.ok_or("there is no leader")?;
        let leader = platform::leader_client(&run);
        let changed = leader.change_pins(|list| *list = pins.to_vec()).await;
        changed.map_err(|error| format!("cannot change the pins: {error}"))
    })
    .await
}

/// Sends a command to the leader until the reply is no error.
pub(crate) async fn send(world: &World, words: &[&[u8]]) -> Outcome<BytesFrame> {
    eventually(|| async {
        let run = audit::leader(world).await.ok_or("there is no leader")?;
        let mut redis = Redis::connect(run.redis())
            .await
            .map_err(|it| it.to_string())?;
        match redis.ask(words).await.map_err(|it| it.to_string())? {
            BytesFrame::Error(error) => Err(error.to_string()),
            reply => Ok(reply),
        }
    })
    .await
}

async fn store(world: &World, keys: Range<u8>) -> Outcome {
    for key in keys {
        if !world.state().other_keys.contains(&name(key)) {
            world.state().other_keys.push(name(key));
        }
        send(world, &[b"SET", name(key).as_bytes(), &value(key)]).await?;
    }
    Ok(())
}

async fn check(world: &World, keys: Range<u8>) -> Outcome {
    for key in keys {
        let reply = send(world, &[b"GET", name(key).as_bytes()]).await?;
        if reply != BytesFrame::BulkString(value(key).into()) {
            return Err(format!("key {key} has lost its value"));
        }
    }
    Ok(())
}

async fn check_without_host(world: &World, keys: Range<u8>) -> Outcome {
    kill_host(world, one_of(&['a', 'b', 'c']));
    check(world, keys).await?;
    world.state().dead_hosts.clear();
    Ok(())
}

/// Checks that no host has more chunks of a value than its parity.
async fn check_spread(world: &World, key: u8) -> Outcome {
    let reply = send(world, &[b"IC.LOCATE", name(key).as_bytes(), b"PEEK"]).await?;
    let BytesFrame::BulkString(json) = reply else {
        return Err(format!("key {key} has lost its value"));
    };
    let located: Located = serde_json::from_slice(&json).map_err(|it| it.to_string())?;
    let nodes = report(world).await?.nodes.into_iter();
    let holders = nodes.filter(|it| located.members.contains(&it.member));
    let hosts: String = holders.map(|it| it.host).collect();
    if hosts
        .chars()
        .any(|it| hosts.matches(it).count() > world.swarm.parity)
    {
        return Err(format!("key {key} is on the hosts {hosts}"));
    }
    Ok(())
}

pub(crate) async fn report(world: &World) -> Outcome<CacheReport> {
    let run = audit::leader(world).await.ok_or("there is no leader")?;
    let (_, page) = pages::get(run.admin(), "/report")
        .await
        .map_err(|it| it.to_string())?;
    let (_, body) = page
        .split_once("\r\n\r\n")
        .ok_or("the report has no body")?;
    serde_json::from_str(body).map_err(|it| it.to_string())
}

/// Returns the leader's metrics, by their names without the common prefix.
pub(super) async fn metrics(world: &World) -> Outcome<BTreeMap<String, u64>> {
    let run = audit::leader(world).await.ok_or("there is no leader")?;
    let all = pages::metrics(run.admin())
        .await
        .map_err(|it| it.to_string())?;
    let of_leader = |(name, value): (String, u64)| {
        Some((name.strip_prefix("infinicache_proxy_")?.to_owned(), value))
    };
    Ok(all.into_iter().filter_map(of_leader).collect())
}

pub(crate) async fn metric(world: &World, name: &str) -> Outcome<u64> {
    Ok(metrics(world).await?[name])
}

async fn until_reported(world: &World, survives: bool, code: &str) -> Outcome {
    eventually(|| async {
        match report(world).await?.hosts {
            Some(it) if (it.losses_survivable > 0) == survives && it.code == code => Ok(()),
            other => Err(format!(
                "expected {code} with survival {survives}, got {other:?}"
            )),
        }
    })
    .await
}
