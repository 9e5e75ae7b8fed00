//! Tests pools that have too few nodes for their code, permanently or temporarily.

use std::net::SocketAddr;

use redis::{AsyncCommands, SetExpiry, SetOptions};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{
    cluster::{Cluster, Node, SECRET, until},
    processes::ports,
    values::Value,
};

/// The usual lease of a proxy, which outlasts a stall of a busy machine.
const LEASE: (&str, &str) = ("INFINICACHE_LEASE", "5s");

/// Returns an address that no other process takes while nothing listens on it.
fn reserved_address() -> SocketAddr {
    let [port] = ports();
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Forwards connections to `to` until it is dropped.
async fn detour(listener: TcpListener, to: SocketAddr) {
    let mut passed = JoinSet::new();
    loop {
        let (mut from, _) = listener.accept().await.unwrap();
        passed.spawn(async move {
            let mut to = TcpStream::connect(to).await.unwrap();
            let _ = copy_bidirectional(&mut from, &mut to).await;
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_reencoded_when_a_node_is_gone() {
    let cluster = Cluster::start(|up| up.nodes(6).env("INFINICACHE_SECRET", SECRET)).await;
    let activator = cluster.activator();
    let address = reserved_address();
    let listener = TcpListener::bind(address).await.unwrap();
    let detour = tokio::spawn(detour(listener, activator));
    let url = |number| format!("node-{number}=http://{activator}/node-{number}");
    let mut urls: Vec<String> = (0..5).map(url).collect();
    urls.push(format!("node-5=http://{address}/node-5"));
    let urls = urls.join(",");
    let env = [
        ("INFINICACHE_NODES", urls.as_str()),
        ("INFINICACHE_DATA", "4"),
        ("INFINICACHE_PARITY", "2"),
        ("INFINICACHE_PREDECESSOR", "none"),
        ("INFINICACHE_NODE_LOST_AFTER", "3s"),
        ("INFINICACHE_REENCODE_AFTER", "3s"),
        LEASE,
    ];
    let proxy = cluster.another_proxy(&env).await;
    let mut redis = proxy.redis().await;
    let values: Vec<Value> = (0..6).map(|number| Value::new(number, 700_001)).collect();
    let hour = SetOptions::default().with_expiration(SetExpiry::EX(3600));
    for (number, value) in values.iter().enumerate() {
        let key = format!("key-{number}");
        let () = redis
            .set_options(key, value.bytes(), hour.clone())
            .await
            .unwrap();
    }
    assert_eq!(cluster.awake().await.len(), 6);

    detour.abort();
    let _ = detour.await;
    let gone: Node = cluster.node("node-5").await;
    gone.kill();
    until("every object is re-encoded", async || {
        let metrics = proxy.metrics().await;
        let reencoded = metrics.total("infinicache_proxy_reencoded_objects_total");
        let degraded = metrics.total("infinicache_proxy_objects_degraded");
        let backlog = metrics.total("infinicache_proxy_repair_backlog_bytes");
        (reencoded >= values.len() as f64 && degraded == 0.0 && backlog == 0.0).then_some(())
    })
    .await;
    for (number, value) in values.iter().enumerate() {
        let key = format!("key-{number}");
        let found: Vec<u8> = redis.get(&key).await.unwrap();
        value.assert_is(&found);
        let left: i64 = redis.ttl(&key).await.unwrap();
        assert!((3000..=3600).contains(&left), "{left}");
    }
    let metrics = proxy.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_parity_is_added_when_a_node_appears() {
    let cluster = Cluster::start(|up| up.nodes(3).env("INFINICACHE_SECRET", SECRET)).await;
    let activator = cluster.activator();
    // Nothing listens there yet, so the third node cannot be woken.
    let address = reserved_address();
    let urls = format!(
        "node-0=http://{activator}/node-0,node-1=http://{activator}/node-1,node-2=http://{address}/node-2"
    );
    let env = [
        ("INFINICACHE_NODES", urls.as_str()),
        ("INFINICACHE_DATA", "1"),
        ("INFINICACHE_PARITY", "2"),
        // Otherwise the write would wait for the third node to start.
        ("INFINICACHE_SCALE_UP_WAIT", "0s"),
        ("INFINICACHE_PREDECESSOR", "none"),
        LEASE,
    ];
    let proxy = cluster.another_proxy(&env).await;
    let mut redis = proxy.redis().await;
    let value = Value::new(1, 300_001);
    let () = redis.set("key", value.bytes()).await.unwrap();
    let total = async |name: &str| proxy.metrics().await.total(name);
    // A background task queues the value for repair, so the gauge can lag behind the reply.
    until("the value is counted as degraded", async || {
        (total("infinicache_proxy_objects_degraded").await == 1.0).then_some(())
    })
    .await;

    let detour = tokio::spawn(detour(TcpListener::bind(address).await.unwrap(), activator));
    until("the value has full parity", async || {
        // The re-encoded value becomes current before it is counted.
        let is_counted = total("infinicache_proxy_reencoded_objects_total").await > 0.0;
        (is_counted && total("infinicache_proxy_objects_degraded").await == 0.0).then_some(())
    })
    .await;
    assert_eq!(
        total("infinicache_proxy_reencoded_objects_total").await,
        1.0
    );
    for name in ["node-0", "node-1"] {
        cluster.node(name).await.kill();
    }
    // A majority was killed, so the lease may lapse until those nodes are replaced.
    let found = until("the proxy serves the read", async || {
        redis.get::<_, Option<Vec<u8>>>("key").await.ok()
    })
    .await;
    value.assert_is(&found.expect("the third node has a copy"));
    detour.abort();
}
