//! Tests a tenant's key prefix and quota against real processes.

use redis::{AsyncCommands, aio::MultiplexedConnection};

use crate::cluster::{Cluster, dbsize, until};

const USERS: &str = "user default on nopass ~* &* +@all\n\
    user acme on >secret ~* &* +@all prefix=acme: quota=3mb\n";

async fn tenant(cluster: &Cluster) -> MultiplexedConnection {
    let address = format!("redis://acme:secret@{}", cluster.address());
    let client = redis::Client::open(address).unwrap();
    Cluster::connect(&client).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_prefix_and_quota_survive_restarts() {
    let file = std::env::temp_dir().join(format!("infinicache-tenants-{}", std::process::id()));
    std::fs::write(&file, USERS).unwrap();
    let path = file.display().to_string();
    let cluster = Cluster::start(|up| up.env("INFINICACHE_ACL_FILE", path)).await;
    let mut operator = cluster.redis().await;
    let () = operator.set("0", "not the tenant's").await.unwrap();
    let value = vec![7_u8; 1_000_000];
    for _ in 0..2 {
        let mut acme = tenant(&cluster).await;
        for number in 0..6 {
            let () = acme.set(number, &value[..]).await.unwrap();
        }
        assert_eq!(dbsize(&mut acme).await, 3);
        let read: Vec<u8> = acme.get(5).await.unwrap();
        assert!(read == value);
        let large = vec![7_u8; 4_000_000];
        let set: redis::RedisResult<()> = acme.set("large", &large[..]).await;
        assert_eq!(set.unwrap_err().code(), Some("OOM"));
        assert_eq!(dbsize(&mut acme).await, 3);

        cluster.restart_proxy().await;
        // Evicted values are deleted in the background. The new proxy may recover one, and then
        // evicts it again.
        until("the tenant is at its quota", async || {
            let metrics = cluster.metrics().await;
            (metrics.total("infinicache_proxy_tenant_bytes") == 3_000_000.0).then_some(())
        })
        .await;
        let mut operator = cluster.redis().await;
        assert_eq!(dbsize(&mut operator).await, 4);
        let others: String = operator.get("0").await.unwrap();
        assert_eq!(others, "not the tenant's");
    }
    std::fs::remove_file(&file).unwrap();
}
