//! Tests of the doctor against a mock API server.
//!
//! Each test starts with a healthy cluster and breaks one thing.

mod access;
mod caches;
mod cluster;
mod platform;
mod pods;
mod pool;
mod write_back;

use self::cluster::Cluster;

#[tokio::test]
async fn healthy_cluster_has_no_problems() {
    assert_eq!(Cluster::healthy().complaints().await, Vec::<String>::new());
}
