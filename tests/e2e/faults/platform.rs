//! Scenarios in which the platform fails to wake nodes, or replaces them.

use serde_json::json;

use super::stage::Scenario;
use crate::cluster::{Node, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_wakes() {
    let faults = [
        json!({"wakes": "refused"}),
        json!({"wakes": "garbage"}),
        json!({"wakes": "swallowed"}),
        json!({"wakes": "hanging"}),
        json!({"start": "fails"}),
        json!({"start": "hangs"}),
        json!({"start": {"slow_ms": 700}}),
    ];
    Scenario::new("wakes that fail")
        .run(async |stage| {
            let lost = stage.lost_nodes().await;
            let victims = stage.victims().await;
            for node in &victims {
                let fault = stage.random.pick(&faults).clone();
                println!("{}: injecting {fault}", node.name);
                stage.cluster.set_faults(&node.name, &fault).await;
                node.kill();
            }
            stage.work().await;
            for node in &victims {
                stage.cluster.set_faults(&node.name, &json!({})).await;
            }
            stage.until_lost(lost, victims.len()).await;
            stage.until_repaired().await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart() {
    Scenario::new("rolling restart")
        .with(|up| up.stop_after("200ms", "8s"))
        .run(async |stage| {
            for node in stage.cluster.awake().await {
                stage.cluster.replace(&node.name).await;
                stage.cluster.until_left(&[node]).await;
            }
            stage.until_repaired().await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_instances_of_one_name() {
    Scenario::new("two of a name")
        .with(|up| up.idle_window("2s").stop_after("1s", "8s"))
        .run(async |stage| {
            let victims = stage.victims().await;
            for node in &victims {
                let fault = json!({"wakes": "refused"});
                stage.cluster.set_faults(&node.name, &fault).await;
            }
            // No request reaches them, so the activator considers them idle.
            for node in &victims {
                until(
                    "the activator starts to stop a node that is in use",
                    async || {
                        let now = stage.cluster.node(&node.name).await;
                        (!now.serves).then_some(())
                    },
                )
                .await;
            }
            // The next wake finds no process that accepts requests, so it starts a second one.
            for node in &victims {
                stage.cluster.set_faults(&node.name, &json!({})).await;
            }
            stage.work().await;
            stage.cluster.until_left(&victims).await;
            stage.until_repaired().await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_replaced_concurrently() {
    Scenario::new("all replaced")
        .with(|up| up.stop_after("500ms", "15s"))
        .run(async |stage| {
            let nodes: Vec<Node> = stage.cluster.awake().await;
            stage.cluster.replace_all().await;
            stage.work().await;
            stage.cluster.until_left(&nodes).await;
            stage.until_repaired().await;
        })
        .await;
}
