//! Runs the checks of objects that change at their origin, which need their own buckets.

use std::fs;

use super::gateway::{Gateway, scripts};
use crate::{cluster::until, replicas::roles, scratch::Scratch};

#[tokio::test]
async fn downloads_follow_changes_and_survive_outages() {
    let files = Scratch::new("s3-changes");
    let directory = files.0.join("scratch");
    fs::create_dir(&directory).unwrap();
    let buckets = format!(
        "lake=s3://bucket,ttl=1h
        models=s3://bucket/models,ttl=1h,revalidate-after=never
        results=s3://bucket/results,write=through
        scratch=file://{},ttl=1s,stale-if-error=1h",
        directory.display()
    );
    let gateway = Gateway::start(|up| {
        let up = up.proxies(3).long_failover_wait();
        up.env("INFINICACHE_BUCKETS", buckets)
    })
    .await;
    until("the leader knows all proxies", async || {
        (gateway.cluster.pool().await.proxies.len() == 3).then_some(())
    })
    .await;
    let (leader, followers) = roles(&gateway.cluster).await;
    let mut urls = vec![gateway.url_of(&leader).await];
    for follower in &followers {
        urls.push(gateway.url_of(follower).await);
    }
    let mut pytest = gateway.client("python");
    pytest
        .args("-m pytest --quiet --tb=short -p no:cacheprovider".split(' '))
        .arg(scripts().join("test_changes.py"))
        .env("PROXY_URLS", urls.join(" "))
        .env("SCRATCH_DIRECTORY", directory);
    assert!(pytest.status().await.unwrap().success());
}
