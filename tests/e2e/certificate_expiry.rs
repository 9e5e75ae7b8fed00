//! Tests that every proxy reports an invalid certificate in its log and metrics.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{
    cluster::{Certificates, Cluster, DAY, until},
    scratch::Scratch,
};

const EXPIRY: &str = "infinicache_proxy_certificate_expiry_timestamp_seconds";
const VALID: &str = "infinicache_proxy_certificate_valid";

/// Waits until every proxy reports this expiry time and validity.
async fn until_reported(cluster: &Cluster, expiry: SystemTime, is_valid: bool) {
    let expiry = expiry.duration_since(UNIX_EPOCH).unwrap().as_secs() as f64;
    for replica in cluster.replicas().await {
        until("the proxy reports its certificate", async || {
            let metrics = replica.metrics().await;
            let reported = (metrics.total(EXPIRY), metrics.total(VALID));
            (reported == (expiry, is_valid.into())).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn expired_certificate_is_reported_until_replaced() {
    let scratch = Scratch::new("expired-certificate");
    let (certificates, now) = (Certificates::new(&scratch.0), SystemTime::now());
    certificates.issue(now - 2 * DAY, now - DAY);
    let cluster = Cluster::start(|up| certificates.serve(up)).await;
    until_reported(&cluster, now - DAY, false).await;
    cluster.until_logged("certificate_expired", 1).await;
    certificates.issue(now - DAY, now + DAY);
    until_reported(&cluster, now + DAY, true).await;
}

#[tokio::test]
async fn replicas_report_expired_and_not_yet_valid() {
    let scratch = Scratch::new("expiring-certificate");
    let (certificates, now) = (Certificates::new(&scratch.0), SystemTime::now());
    let soon = now + Duration::from_secs(3);
    certificates.issue(now - DAY, soon);
    let cluster = Cluster::start(|up| certificates.serve(up).proxies(3)).await;
    until_reported(&cluster, soon, false).await;
    cluster.until_logged("certificate_expired", 3).await;
    certificates.issue(now + DAY, now + 2 * DAY);
    until_reported(&cluster, now + 2 * DAY, false).await;
    cluster.until_logged("certificate_not_yet_valid", 3).await;
}
