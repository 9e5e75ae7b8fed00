//! Tests declared content in a pool that grows, and in a proxy that restarts with other sources.

use std::{fs, time::Duration};

use axum::Router;
use infinicache_wire::cache_report::{CacheReport, MAX_NODES_ANNOTATION};
use serde_json::json;
use tokio::{net::TcpListener, time::sleep};

use super::platform::Platform;
use crate::{cluster::until, processes::ports, scratch::Scratch};

/// Too much for three nodes, but not for six, even after the loss of two.
const SIZE: u64 = 72 << 20;

/// Returns three nodes out of a maximum of six, and a directory that is the origin of `files/`.
async fn small_pool(other_policy: &str) -> (Platform, Scratch) {
    let [unique] = ports();
    let files = Scratch::new(&format!("preload-{unique}"));
    let policies = files.0.join("policies");
    let origin = format!("origin=file://{}/{{key}}", files.0.display());
    fs::write(&policies, format!("files/* {origin}\n{other_policy}")).unwrap();
    let mut platform = Platform::without_proxy(3).await;
    platform.configure(&[
        ("INFINICACHE_MIN_NODES", "0"),
        ("INFINICACHE_POLICY_FILE", policies.to_str().unwrap()),
    ]);
    platform
        .api
        .change(&platform.service("infinicache-node-0"), |service| {
            service["metadata"]["annotations"] = json!({ MAX_NODES_ANNOTATION: "6" });
        });
    (platform, files)
}

/// Starts the proxy with `sources` in `variable`, and adds the nodes that it wants until they are loaded.
async fn load(platform: &mut Platform, variable: &str, sources: &str) -> CacheReport {
    platform.configure(&[(variable, sources)]);
    platform.start_proxy().await;
    let mut nodes = 3;
    until("the sources are loaded", async || {
        let report = platform.report().await;
        if nodes < 6 && report.wanted_nodes > Some(nodes) {
            if nodes == 3 && sources == "files/model" {
                // Waiting longer cannot fail this.
                sleep(Duration::from_secs(1)).await;
                assert!(
                    platform.report().await.used_bytes < 1 << 20,
                    "the load did not wait for nodes"
                );
            }
            platform
                .serve(platform.service(&format!("infinicache-node-{nodes}")))
                .await;
            nodes += 1;
        }
        report
            .preload
            .iter()
            .all(|it| it.complete)
            .then_some(report)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_grows_for_preloaded_content() {
    for variable in ["INFINICACHE_PRELOAD", "INFINICACHE_PRELOAD_PINNED"] {
        let (mut platform, files) = small_pool("").await;
        let file = fs::File::create(files.0.join("model")).unwrap();
        file.set_len(SIZE).unwrap();
        let report = load(&mut platform, variable, "files/model").await;
        assert_eq!(report.preload[0].loaded_bytes, SIZE);
        assert!(report.nodes.len() > 3 && report.used_bytes > SIZE);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_grows_for_an_object_without_ranges() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let policy = format!(
        "web/* origin=http://{}/{{key}} origin-proxy=none",
        listener.local_addr().unwrap()
    );
    let routes = Router::new().fallback(async || ([("etag", "\"1\"")], vec![0_u8; SIZE as usize]));
    tokio::spawn(async { axum::serve(listener, routes).await });
    let (mut platform, _files) = small_pool(&policy).await;
    let report = load(&mut platform, "INFINICACHE_PRELOAD", "web/model").await;
    assert_eq!(report.preload[0].loaded_bytes, SIZE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pin_is_released_when_it_is_no_longer_declared() {
    let (mut platform, files) = small_pool("").await;
    fs::write(files.0.join("a"), [1; 1000]).unwrap();
    fs::write(files.0.join("b"), [2; 200]).unwrap();
    for (sources, bytes) in [("files/a\nfiles/b", 1200), ("files/b", 200)] {
        let report = load(&mut platform, "INFINICACHE_PRELOAD_PINNED", sources).await;
        assert_eq!(report.kept.unwrap().pinned_bytes, bytes);
        platform.kill_proxy().await;
    }
}
