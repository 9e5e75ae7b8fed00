//! Tests that the proxy's memory stays bounded, whatever clients do.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::task::JoinSet;

use crate::{cluster::Cluster, values::Value};

const MIB: u64 = 1 << 20;

/// The size of each value.
const SIZE: u64 = 8 * MIB;

/// The bytes that a writer sends before it stalls: more than the socket buffers hold.
const STALLED_AT: u64 = SIZE / 2;

/// The number of clients of each kind.
const WRITERS: u32 = 10;
const READERS: u32 = 10;
const STALLED_WRITERS: u32 = 5;
const STALLED_READERS: u32 = 5;

/// The number of writes or reads per client.
const ROUNDS: u32 = 2;

/// Returns the peak resident memory of a process, in bytes.
fn peak_memory(pid: u64) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status
        .lines()
        .find(|line| line.starts_with("VmHWM:"))
        .unwrap();
    let kibibytes = line.split_whitespace().nth(1).unwrap();
    kibibytes.parse::<u64>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_clients_neither_exhaust_memory_nor_block() {
    // The stalled clients must stay connected however long the other clients take.
    let cluster =
        Arc::new(Cluster::start(|up| up.buffer_bytes("64MiB").stall_timeout("10m")).await);
    let shared: Vec<Value> = (0..3).map(|number| Value::new(number, SIZE)).collect();
    for (key, value) in (0..).zip(&shared) {
        cluster
            .raw()
            .await
            .set(&format!("shared-{key}"), value)
            .await;
    }

    let mut stalled = Vec::new();
    for number in 0..STALLED_WRITERS {
        let mut raw = cluster.raw().await;
        raw.begin_set(&format!("stalled-{number}"), SIZE).await;
        raw.send_part(&Value::new(number, SIZE), 0, STALLED_AT)
            .await;
        stalled.push(raw);
    }
    for number in 0..STALLED_READERS {
        let mut raw = cluster.raw().await;
        let length = raw.begin_get(&format!("shared-{}", number % 3)).await;
        assert_eq!(length, Some(SIZE));
        stalled.push(raw);
    }

    let done = Arc::new(AtomicBool::new(false));
    let watching = tokio::spawn(watch(cluster.clone(), done.clone()));
    let mut clients = JoinSet::new();
    for number in 0..WRITERS {
        let cluster = cluster.clone();
        clients.spawn(async move {
            let mut raw = cluster.raw().await;
            let key = format!("own-{number}");
            let mut value = Value::new(100 + number, SIZE);
            for _ in 0..ROUNDS {
                value = value.next(SIZE);
                raw.set(&key, &value).await;
            }
            let length = raw.begin_get(&key).await.expect("the key exists");
            assert_eq!(raw.end_get(length, async || {}).await, value);
        });
    }
    for number in 0..READERS {
        let (cluster, expected) = (cluster.clone(), shared[number as usize % 3]);
        clients.spawn(async move {
            let mut raw = cluster.raw().await;
            for _ in 0..ROUNDS {
                let length = raw.begin_get(&format!("shared-{}", number % 3)).await;
                let value = raw
                    .end_get(length.expect("the key exists"), async || {})
                    .await;
                assert_eq!(value, expected);
            }
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
    done.store(true, Relaxed);
    watching.await.unwrap();

    let metrics = cluster.metrics().await;
    let dropped = metrics.of(
        "infinicache_proxy_connections_closed_total",
        "reason",
        "stalled",
    );
    assert_eq!(dropped, 0.0, "stalled clients were disconnected");
    let peak = peak_memory(cluster.proxy().await);
    assert!(peak < 200 * MIB, "the proxy used {} MiB", peak / MIB);

    // Stalled clients can resume, because none of their data was discarded.
    for (number, raw) in (0..STALLED_WRITERS).zip(&mut stalled) {
        let value = Value::new(number, SIZE);
        raw.send_part(&value, STALLED_AT, SIZE).await;
        raw.end_set().await;
    }
    for (number, raw) in (0..).zip(&mut stalled[STALLED_WRITERS as usize..]) {
        assert_eq!(raw.end_get(SIZE, async || {}).await, shared[number % 3]);
    }
}

/// Checks buffer usage against its capacity until `done` is set.
async fn watch(cluster: Arc<Cluster>, done: Arc<AtomicBool>) {
    let mut samples = 0;
    while !done.load(Relaxed) {
        let metrics = cluster.metrics().await;
        let used = metrics.total("infinicache_proxy_buffer_used_bytes");
        let capacity = metrics.total("infinicache_proxy_buffer_capacity_bytes");
        assert_eq!(capacity, (64 * MIB) as f64);
        assert!(used <= capacity, "{used} bytes of {capacity}");
        samples += 1;
    }
    assert!(samples > 0);
}
