//! Tests that values move between node classes.

use std::fs;

use redis::AsyncCommands;

use crate::{
    cluster::{Cluster, Node, Options, until},
    processes::until_gone,
    scratch::Scratch,
    stored::Stored,
    values::Value,
};

/// Configures memory nodes for 10 MB of values, and disk nodes for ten times that.
fn with_disks(up: Options, scratch: &Scratch) -> Options {
    let classes = format!("disk=5x32MiB:{}", scratch.0.display());
    let up = up.nodes(4).code(2, 1).memory("4MiB");
    up.env("INFINICACHE_CLASSES", classes)
        .env("INFINICACHE_DEMOTION_WAIT", "20s")
}

fn with_policies(up: Options, scratch: &Scratch, policies: &str) -> Options {
    let file = scratch.0.join("policies");
    fs::write(&file, policies).unwrap();
    with_disks(up, scratch).env("INFINICACHE_POLICY_FILE", file.display())
}

/// Returns the node that holds a value's first chunk, and the value's code.
async fn placement(cluster: &Cluster, key: &str) -> (String, String) {
    let stat = cluster.proxies().await.stat(key).await.unwrap();
    (
        stat.chunks[0].node.clone().unwrap_or_default(),
        stat.code.to_string(),
    )
}

/// Waits until a value's first chunk is on a node whose name starts with `nodes`.
async fn until_on(cluster: &Cluster, key: &str, nodes: &str) {
    until(nodes, async || {
        placement(cluster, key)
            .await
            .0
            .starts_with(nodes)
            .then_some(())
    })
    .await;
}

async fn add(stored: &mut Stored, count: u32) {
    for number in 0..count {
        stored.add(Value::new(100 + number, 500_000)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_values_survive_a_proxy_restart() {
    let scratch = Scratch::new("demoted");
    let cluster = Cluster::start(|up| with_disks(up, &scratch)).await;
    let mut stored = Stored::new(&cluster, 1).await;
    add(&mut stored, 50).await;
    cluster.restart_proxy().await;
    stored.reconnect(&cluster).await;
    stored.assert_all().await;
    // A starting node may not have unlinked its file yet.
    until("no file could outlive its node", async || {
        (fs::read_dir(&scratch.0).unwrap().count() == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demotion_and_promotion_are_invisible_to_clients() {
    let scratch = Scratch::new("promoted");
    let cluster = Cluster::start(|up| with_disks(up, &scratch)).await;
    let (mut watching, mut raw) = (cluster.raw().await, cluster.raw().await);
    raw.set("cold", &Value::new(1, 500_000)).await;
    raw.prepare("EXPIREAT cold 9000000000").await;
    watching.prepare("WATCH cold").await;
    let mut stored = Stored::new(&cluster, 0).await;
    until("the value is demoted", async || {
        add(&mut stored, 1).await;
        placement(&cluster, "cold")
            .await
            .0
            .starts_with("disk")
            .then_some(())
    })
    .await;
    until("the value is promoted", async || {
        let length = raw.begin_get("cold").await.unwrap();
        assert_eq!(
            raw.end_get(length, async || ()).await,
            Value::new(1, 500_000)
        );
        placement(&cluster, "cold")
            .await
            .0
            .starts_with("node")
            .then_some(())
    })
    .await;
    assert_eq!(raw.ask("EXPIRETIME cold").await, ":9000000000");
    watching.prepare("MULTI").await;
    assert_eq!(watching.ask("EXEC").await, "*0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_values_overflow_to_farther_classes() {
    let scratch = Scratch::new("overflow");
    let classes = format!("remote=3x32MiB,disk=3x8MiB:{}", scratch.0.display());
    let cluster =
        Cluster::start(|up| with_disks(up, &scratch).env("INFINICACHE_CLASSES", &classes)).await;
    let mut stored = Stored::new(&cluster, 0).await;
    for (number, (megabytes, nodes)) in [(1, "node"), (10, "disk"), (20, "remote")]
        .into_iter()
        .enumerate()
    {
        stored.add(Value::new(1, megabytes << 20)).await;
        until_on(&cluster, &format!("stored-{number}"), nodes).await;
    }
    stored.assert_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_class_survives_node_and_disk_failures() {
    let scratch = Scratch::new("failing");
    let cluster = Cluster::start(|up| with_policies(up, &scratch, "* class=disk")).await;
    let mut stored = Stored::new(&cluster, 1).await;
    let holder = async || {
        // If the disk nodes wake slowly, the value is written to memory first.
        until_on(&cluster, "stored-6", "disk").await;
        cluster.node(&placement(&cluster, "stored-6").await.0).await
    };
    for end in [Node::terminate, Node::kill] {
        let node = holder().await;
        let member = cluster
            .pool()
            .await
            .nodes
            .iter()
            .find(|it| it.name == node.name)
            .unwrap()
            .member;
        end(&node);
        // A drained process outlives its membership, and must not be taken for its successor.
        until_gone(node.pids[0]).await;
        until("the member is removed", async || {
            cluster
                .pool()
                .await
                .nodes
                .iter()
                .all(|it| it.member != member)
                .then_some(())
        })
        .await;
        cluster.until_fully_redundant(stored.keys()).await;
    }
    // Simulate a disk failure by truncating the node's open files.
    for open in fs::read_dir(format!("/proc/{}/fd", holder().await.pids[0])).unwrap() {
        let open = open.unwrap().path();
        if fs::read_link(&open).is_ok_and(|it| it.starts_with(&scratch.0)) {
            fs::write(open, "").unwrap();
        }
    }
    until("the node reports a disk error", async || {
        stored.assert_all().await;
        (cluster
            .metrics()
            .await
            .total("infinicache_node_disk_errors_total")
            > 0.0)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_class_works_while_a_larger_class_is_frozen() {
    let scratch = Scratch::new("far");
    let cluster = Cluster::start(|up| {
        with_policies(up, &scratch, "stored* class=disk")
            .code(4, 1)
            .env("INFINICACHE_DEMOTION_WAIT", "1s")
    })
    .await;
    let mut stored = Stored::new(&cluster, 1).await;
    let mut redis = cluster.redis().await;
    let mut write_and_read = async |number: u32| {
        let value = Value::new(number, 500_000);
        let () = redis.set(number, value.bytes()).await.unwrap();
        value.assert_is(&redis.get::<_, Vec<u8>>(number).await.unwrap());
    };
    write_and_read(0).await;
    let mut far = cluster.awake().await;
    far.retain(|it| it.name.starts_with("disk"));
    far.iter().for_each(Node::freeze);
    let mut number = 0;
    until("the leases of the disk nodes have expired", async || {
        number += 1;
        write_and_read(number).await;
        let unresponsive = cluster
            .pool()
            .await
            .nodes
            .into_iter()
            .filter(|it| it.heard_ms > Some(6_000));
        (number > 40 && unresponsive.count() == 5).then_some(())
    })
    .await;
    far.iter().for_each(Node::thaw);
    until("the disk nodes respond", async || {
        cluster
            .pool()
            .await
            .nodes
            .iter()
            .all(|it| !it.slow)
            .then_some(())
    })
    .await;
    stored.assert_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_policy_applies_class_and_code_to_old_values() {
    let scratch = Scratch::new("placed");
    let cluster = Cluster::start(|up| with_policies(up, &scratch, "")).await;
    let mut stored = Stored::new(&cluster, 0).await;
    add(&mut stored, 2).await;
    fs::write(
        scratch.0.join("policies"),
        "stored-0* class=disk\nstored-1* code=1+2",
    )
    .unwrap();
    until_on(&cluster, "stored-0", "disk").await;
    until("the value is re-encoded", async || {
        (placement(&cluster, "stored-1").await.1 == "1+2").then_some(())
    })
    .await;
    stored.assert_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_may_exceed_the_memory_class() {
    let scratch = Scratch::new("overbooked");
    let cluster = Cluster::start(|up| with_disks(up, &scratch)).await;
    let (value, mut writers) = (Value::new(1, 6_000_000), Vec::new());
    for open in 1..=4 {
        let mut raw = cluster.raw().await;
        raw.begin_set(&open.to_string(), 6_000_000).await;
        raw.send_part(&value, 0, 5_000_000).await;
        until("the nodes hold the partial value", async || {
            let pending = cluster
                .metrics()
                .await
                .total("infinicache_node_pending_bytes");
            (pending > f64::from(open) * 6e6).then_some(())
        })
        .await;
        writers.push(raw);
    }
    for mut raw in writers {
        raw.send_part(&value, 5_000_000, 6_000_000).await;
        raw.end_set().await;
    }
    assert_eq!(cluster.raw().await.ask("DBSIZE").await, ":4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unit_min_is_set_by_flag_and_by_policy() {
    let scratch = Scratch::new("unit-min");
    let cluster = Cluster::start(|up| {
        with_policies(up, &scratch, "thin* unit-min=16KiB").env("INFINICACHE_UNIT_MIN", "128KiB")
    })
    .await;
    let mut raw = cluster.raw().await;
    for (key, size, code) in [
        ("any", 131_072, "1+1"),
        ("any", 131_073, "2+1"),
        ("thin", 20_000, "2+1"),
    ] {
        raw.set(key, &Value::new(1, size)).await;
        assert_eq!(
            placement(&cluster, key).await.1,
            code,
            "{key}, {size} bytes"
        );
    }
}
