//! Clients that stay connected keep their settings, users and scripts when the leader changes.

use rustix::process::Signal;

use crate::{
    cluster::{Cluster, SECRET, until},
    fronts::Front,
    processes::kill,
    replicas::roles,
    resp::Raw,
};

/// Changes a setting and a user and loads a script. Returns the script's digest.
async fn configure(admin: &mut Raw) -> String {
    assert_eq!(
        admin
            .ask("CONFIG SET notify-keyspace-events KEA maxmemory 100mb")
            .await,
        "+OK"
    );
    assert_eq!(
        admin.ask("ACL SETUSER app on >secret ~app:* +get").await,
        "+OK"
    );
    admin.prepare("SCRIPT LOAD return(7)").await;
    admin.line().await
}

async fn assert_configured(client: &mut Raw, digest: &str) {
    assert_eq!(client.ask(&format!("EVALSHA {digest} 0")).await, ":7");
    client.prepare("CONFIG GET maxmemory").await;
    for expected in ["$9", "maxmemory", "$9", "104857600"] {
        assert_eq!(client.line().await, expected);
    }
    assert_eq!(client.ask("AUTH app secret").await, "+OK");
    assert!(client.ask("GET other").await.starts_with("-NOPERM"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_clients_keep_state_after_failover() {
    let cluster = Cluster::start(|up| {
        up.nodes(3)
            .proxies(3)
            .env("INFINICACHE_FAILOVER_WAIT", "100s")
    })
    .await;
    let (leader, followers) = roles(&cluster).await;
    let mut client = Raw::connect(followers[0].redis).await;
    assert_eq!(client.ask("SET wake 1").await, "+OK");
    // This connection dies with the leader.
    let digest = configure(&mut Raw::connect(leader.redis).await).await;
    assert_eq!(client.ask("PING").await, "+PONG");
    kill(leader.process, Signal::KILL);
    // The killed proxy is restarted, and may win the election too.
    until("another proxy leads", async || {
        (roles(&cluster).await.0.process != leader.process).then_some(())
    })
    .await;
    assert_configured(&mut client, &digest).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_front_with_the_secret_keeps_state() {
    let cluster = Cluster::start(|up| up.nodes(3).env("INFINICACHE_SECRET", SECRET)).await;
    let wait = ("INFINICACHE_FAILOVER_WAIT", "100s");
    let trusted = Front::start_with(&cluster, &[wait, ("INFINICACHE_SECRET", SECRET)]).await;
    let untrusted = Front::start_with(&cluster, &[wait]).await;
    let (mut kept, mut closed) = (trusted.raw().await, untrusted.raw().await);
    let digest = configure(&mut closed).await;
    assert_eq!(kept.ask("PING").await, "+PONG");
    cluster.restart_proxy().await;
    closed.closed().await;
    assert_configured(&mut kept, &digest).await;
}
