//! Jobs begin and end by the command line.

use std::fs;

use futures_util::future::join_all;

use crate::{
    cluster::{Cluster, until},
    measured::{assert_succeeded, infinicache},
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
async fn a_job_gets_nodes_ahead_keeps_to_its_capacity_and_ends_under_another_proxy() {
    let scratch = Scratch::new("job");
    let file = empty_policies(&scratch);
    let cluster =
        Cluster::start(|up| up.nodes(6).code(3, 1).env("INFINICACHE_POLICY_FILE", &file)).await;
    let prefix = job("start sort --capacity 1MiB --latency-bound".into(), &file).await;
    until("nodes wake", async || {
        (cluster.awake().await.len() == 2).then_some(())
    })
    .await;
    let shown = infinicache(&format!("policy --server {}", cluster.address()), &[]).await;
    assert!(assert_succeeded(&shown).ends_with(&fs::read_to_string(&file).unwrap()));

    let mut raw = cluster.raw().await;
    raw.ask("SET jobs/other 1").await;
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
    until("its values go", async || {
        (raw.ask("DBSIZE").await == ":1").then_some(())
    })
    .await;
    assert_eq!(raw.ask("EXISTS jobs/other").await, ":1");
    assert_eq!(
        raw.ask(&format!("SET {prefix}0 1")).await,
        "-ERR the job of this key has ended"
    );
}

#[tokio::test]
async fn jobs_that_start_at_once_are_all_there() {
    let scratch = Scratch::new("jobs");
    let file = empty_policies(&scratch);
    join_all((0..12).map(|number| job(format!("start job-{number}"), &file))).await;
    assert_eq!(fs::read_to_string(&file).unwrap().lines().count(), 12);
}
