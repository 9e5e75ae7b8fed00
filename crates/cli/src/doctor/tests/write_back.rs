//! Tests of the checks for write-back buckets, without `--caches`.

use infinicache_wire::cache_report::{CacheReport, ClosedReason};
use serde_json::{Value, json};

use super::{
    caches::{CACHES, cache},
    cluster::{CONFIGURATION, Cluster, PODS, PROXY, list},
};

fn report_of(pod: &str) -> String {
    format!("{PODS}/{pod}:6380/proxy/report")
}

/// Returns a cluster with a follower, and a leader that reports `backlog`.
fn with_backlog(mut backlog: Value) -> Cluster {
    let pod = |name| {
        json!({
            "metadata": { "name": name, "labels": { "app.kubernetes.io/component": "proxy" } },
            "status": { "phase": "Running" },
        })
    };
    let follower = CacheReport {
        closed: Some(ClosedReason::Following),
        ..CacheReport::default()
    };
    backlog["bucket"] = json!("ckpt");
    let mut leader = json!(CacheReport::default());
    leader["write_back"] = json!([backlog]);
    let mut cluster = Cluster::healthy();
    cluster.has(PODS, list(["follower", "leader"].map(pod)));
    // This user may not forward ports, so the doctor asks through the API server's proxy.
    for pod in ["follower", "leader"] {
        cluster.refuses(&format!("{PODS}/{pod}/portforward"), 403);
    }
    cluster.has(&report_of("follower"), json!(follower));
    cluster.has(&report_of("leader"), leader);
    cluster
}

#[tokio::test]
async fn each_problem_of_a_backlog_is_a_finding() {
    assert_eq!(
        with_backlog(json!({ "objects": 3 })).complaints().await,
        [""; 0]
    );
    for (backlog, expected) in [
        (
            json!({ "lost_objects": 1, "lost": ["ckpt/a\n"] }),
            r#"bad bucket ckpt: writes lost before their upload: 1, including ["ckpt/a\n"]"#,
        ),
        (
            json!({ "failure": "403" }),
            r#"bad bucket ckpt: the flush fails: "403""#,
        ),
        (
            json!({ "endangered_objects": 2, "endangered_reason": "hosts" }),
            "bad bucket ckpt: unflushed writes that lack hosts",
        ),
        (
            json!({ "lacks_hosts": true }),
            "doubtful bucket ckpt: writes wait",
        ),
    ] {
        with_backlog(backlog).complains(expected).await;
    }
}

#[tokio::test]
async fn failing_origin_is_bad() {
    let mut cluster = with_backlog(json!({}));
    let report = json!({ "origin_failures": { "ckpt/*": "no such bucket" } });
    cluster.has(&report_of("leader"), report);
    cluster
        .complains("bad origin of ckpt/*: no such bucket")
        .await;
}

#[tokio::test]
async fn unreadable_report_matters_only_with_write_back() {
    let mut cluster = with_backlog(json!({}));
    cluster.refuses(&report_of("leader"), 403);
    assert_eq!(cluster.complaints().await, [""; 0]);
    let bucket = json!("ckpt=s3://mine,write=back");
    cluster.change(CONFIGURATION, "/data/INFINICACHE_BUCKET", bucket);
    cluster
        .complains("unknown write-back: the leader's report: no permission")
        .await;
}

#[tokio::test]
async fn lost_writes_of_managed_caches_need_no_flag() {
    let mut cluster = Cluster::healthy();
    cluster.refuses(PROXY, 404);
    cluster.has(
        CACHES,
        list([cache(&[["WriteBack", "False", "UnflushedLost"]])]),
    );
    assert_eq!(
        cluster.complaints().await[0],
        "bad cache acme/media: UnflushedLost: why"
    );
}
