//! Tests starting and ending jobs from the command line.

use std::fs;

use futures_util::future::join_all;
use rustix::process::Signal;

use crate::{
    cluster::{Cluster, Options, until},
    measured::{assert_succeeded, infinicache},
    processes::kill,
    scratch::Scratch,
    values::Value,
};

fn empty_policies(scratch: &Scratch) -> String {
    let file = scratch.0.join("policies");
    fs::write(&file, "").unwrap();
    file.display().to_string()
}

async fn job(words: String, file: &str) -> String {
    let output = infinicache(&format!("job {words} --policy-file"), &[file]).await;
    assert_succeeded(&output).trim().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_warms_nodes_keeps_quota_and_survives_restart() {
    let scratch = Scratch::new("job");
    let file = empty_policies(&scratch);
    let cluster =
        Cluster::start(|up| up.nodes(6).code(3, 1).env("INFINICACHE_POLICY_FILE", &file)).await;
    let prefix = job("start sort --capacity 1MiB --latency-bound".into(), &file).await;
    // The job needs two nodes. A slow wake can add a third, but the pool's own code would need
    // four.
    until("nodes are woken for the job", async || {
        (2..4).contains(&cluster.awake().await.len()).then_some(())
    })
    .await;
    let listed = infinicache(&format!("policy --server {}", cluster.address()), &[]).await;
    assert!(assert_succeeded(&listed).ends_with(&fs::read_to_string(&file).unwrap()));

    let mut raw = cluster.raw().await;
    raw.prepare("SET jobs/other 1").await;
    for number in 0..10 {
        raw.set(&format!("{prefix}{number}"), &Value::new(number, 300_000))
            .await;
    }
    assert_eq!(raw.ask("DBSIZE").await, ":4");
    let last = cluster.proxies().await.stat(format!("{prefix}9")).await;
    assert_eq!(last.unwrap().code.to_string(), "1+1");

    cluster.restart_proxy().await;
    job("end sort".into(), &file).await;
    let mut raw = cluster.raw().await;
    until("the job's values are removed", async || {
        (raw.ask("DBSIZE").await == ":1").then_some(())
    })
    .await;
    assert_eq!(raw.ask("EXISTS jobs/other").await, ":1");
    assert_eq!(
        raw.ask(&format!("SET {prefix}0 1")).await,
        "-ERR the job of this key has ended"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_start_and_end_apply_immediately() {
    let scratch = Scratch::new("prompt-job");
    let file = empty_policies(&scratch);
    let with_jobs = |up: Options| up.nodes(6).code(3, 1).env("INFINICACHE_POLICY_FILE", &file);
    let cluster = Cluster::start(|up| with_jobs(up).proxies(2)).await;
    let (mut raw, proxies) = (cluster.raw().await, cluster.proxies().await);
    for name in ["first", "second"] {
        let prefix = job(
            format!("start {name} --capacity 1MiB --latency-bound"),
            &file,
        )
        .await;
        for number in 0..5 {
            let key = format!("{prefix}{number}");
            raw.set(&key, &Value::new(number, 200_000)).await;
            assert_ne!(raw.ask(&format!("TTL {key}")).await, ":-1");
        }
        let small = format!("{prefix}small");
        raw.set(&small, &Value::new(9, 100_000)).await;
        assert_eq!(raw.ask("DBSIZE").await, ":5");
        assert_eq!(proxies.stat(&small).await.unwrap().code.to_string(), "1+1");

        job(format!("end {name}"), &file).await;
        assert_eq!(raw.ask("DBSIZE").await, ":0");
        assert!(raw.ask(&format!("SET {small} 1")).await.starts_with("-ERR"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_quota_and_ttl_apply_to_existing_values() {
    let scratch = Scratch::new("late-job");
    let file = empty_policies(&scratch);
    let cluster =
        Cluster::start(|up| up.nodes(3).code(2, 1).env("INFINICACHE_POLICY_FILE", &file)).await;
    let mut raw = cluster.raw().await;
    for key in ["other", "job/0", "job/1", "job/2", "job/3"] {
        raw.set(key, &Value::new(1, 1_000)).await;
    }
    raw.prepare("EXPIREAT job/2 9000000000").await;
    for (quota, keys) in [(3_000, ":4"), (2_000, ":3")] {
        let next = scratch.0.join("next");
        fs::write(&next, format!("job/* ttl=1h quota={quota}")).unwrap();
        fs::rename(next, &file).unwrap();
        until("the quota applies", async || {
            let has_ttl = raw.ask("TTL job/3").await != ":-1";
            (has_ttl && raw.ask("DBSIZE").await == keys).then_some(())
        })
        .await;
        raw.prepare("TOUCH job/2 job/3").await;
    }
    assert_eq!(raw.ask("EXPIRETIME job/2").await, ":9000000000");
    assert_eq!(raw.ask("TTL other").await, ":-1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_start_fails_if_the_proxy_is_frozen() {
    let scratch = Scratch::new("frozen-job");
    let file = empty_policies(&scratch);
    let cluster =
        Cluster::start(|up| up.nodes(3).code(2, 1).env("INFINICACHE_POLICY_FILE", &file)).await;
    let proxy = cluster.proxy().await;
    kill(proxy, Signal::STOP);
    let output = infinicache("job start sort --timeout 100ms --policy-file", &[&file]).await;
    kill(proxy, Signal::CONT);
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.starts_with(b"jobs/sort/"));
}

#[tokio::test]
async fn concurrent_job_starts_are_all_kept() {
    let scratch = Scratch::new("jobs");
    let file = empty_policies(&scratch);
    join_all((0..12).map(|number| job(format!("start job-{number}"), &file))).await;
    assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), 12);
}
