//! Runs third-party S3 clients against the gateway, with MinIO as the origin.
//!
//! `tests/clients/s3` has the checks for clients other than `object_store`, and runs the recipes in
//! `docs/guide/s3.md`. Each test here shares one cache between all checks of one file.

mod bench;
mod changes;
mod features;
mod gateway;
mod library;
mod object_store;

use std::{fs, net::TcpListener, os::fd::OwnedFd};

use rustix::process::Signal;

use crate::{cluster::until, processes::kill, python, replicas::roles, scratch::Scratch};
use gateway::{BUCKETS, Gateway, scripts};

/// Runs the checks in one file against a new cache.
async fn pytest(file: &str) {
    let gateway = Gateway::start(|up| up).await;
    let mut pytest = gateway.client("python");
    pytest.args("-m pytest --quiet --tb=short -p no:cacheprovider".split(' '));
    let status = pytest.arg(scripts().join(file)).status().await;
    assert!(status.unwrap().success());
}

#[test]
fn all_python_tests_have_wrappers() {
    let wrappers = concat!(
        include_str!("s3_clients.rs"),
        include_str!("s3_clients/changes.rs")
    );
    python::assert_all_tests_have_wrappers("s3", wrappers);
}

#[tokio::test]
async fn boto3() {
    pytest("test_boto3.py").await;
}

#[tokio::test]
async fn protocol() {
    pytest("test_protocol.py").await;
}

#[tokio::test]
async fn s3fs_pyarrow_polars_and_duckdb() {
    pytest("test_data.py").await;
}

#[tokio::test]
async fn copy_tools_and_sccache() {
    pytest("test_tools.py").await;
}

#[tokio::test]
async fn etags_and_what_origins_support() {
    // The checks serve origins on this socket, which is their standard input.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let directory = Scratch::new("s3-origins");
    let (files, store) = (
        directory.0.display(),
        format!("origin-endpoint={url},origin-anonymous=true"),
    );
    let buckets = format!(
        "{BUCKETS}
        x-md5,etag=md5
        x-files=file://{files},write=through
        x-files-md5=file://{files},write=through,etag=md5
        x-minio=s3://bucket/other,write=through
        x-web={url}/web
        x-azure=az://store,{store}
        x-google=gs://store,{store}
        x-s3=s3://store,{store},write=through"
    );
    let gateway = Gateway::start(|up| {
        let up = up.env("INFINICACHE_BUCKETS", buckets);
        up.env("AZURE_STORAGE_ACCOUNT_NAME", "tests")
    })
    .await;
    let mut pytest = gateway.client("python");
    pytest
        .args("-m pytest --quiet --tb=short -p no:cacheprovider --capture=sys".split(' '))
        .args(["test_etags.py", "test_origin_features.py"].map(|it| scripts().join(it)))
        .env("ORIGIN_DIRECTORY", &directory.0)
        .env("REDIS_PORT", gateway.cluster.address().port().to_string())
        .stdin(OwnedFd::from(listener));
    assert!(pytest.status().await.unwrap().success());
}

#[tokio::test]
async fn model_streamer() {
    pytest("test_model_streamer.py").await;
}

#[tokio::test]
async fn boto3_survives_a_killed_leader() {
    let gateway = Gateway::start(|up| up.proxies(3).long_failover_wait()).await;
    let cluster = &gateway.cluster;
    until("the leader knows all proxies", async || {
        (cluster.pool().await.proxies.len() == 3).then_some(())
    })
    .await;
    let (leader, followers) = roles(cluster).await;
    let mut load = gateway.client("python");
    load.arg(scripts().join("load.py"))
        .env("FOLLOWER_URL", gateway.url_of(&followers[0]).await);
    let mut load = load.spawn().unwrap();
    until("the load has begun", async || {
        assert_eq!(load.try_wait().unwrap(), None);
        gateway.files.0.join("begun").exists().then_some(())
    })
    .await;

    kill(leader.process, Signal::KILL);
    cluster.until_replaced(leader.process, 3).await;
    roles(cluster).await;
    fs::write(gateway.files.0.join("over"), "").unwrap();
    assert!(load.wait().await.unwrap().success());
}
