//! Scenarios in which nodes crash or freeze.

use super::stage::Scenario;
use crate::cluster::Node;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills() {
    Scenario::new("kills")
        .run(async |stage| {
            for _ in 0..2 {
                let lost = stage.lost_nodes().await;
                let victims = stage.victims().await;
                victims.iter().for_each(Node::kill);
                stage.work().await;
                stage.until_lost(lost, victims.len()).await;
                stage.until_repaired().await;
            }
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn freezes() {
    Scenario::new("freezes")
        .run(async |stage| {
            let victims = stage.victims().await;
            victims.iter().for_each(Node::freeze);
            stage.work().await;
            victims.iter().for_each(Node::thaw);
            stage.work().await;
            stage.until_repaired().await;

            let lost = stage.lost_nodes().await;
            let victims = stage.victims().await;
            victims.iter().for_each(Node::freeze);
            stage.until_lost(lost, victims.len()).await;
            stage.work().await;
            victims.iter().for_each(Node::thaw);
            stage.until_repaired().await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_killed() {
    Scenario::new("all gone")
        .allow_loss()
        .run(async |stage| {
            let lost = stage.lost_nodes().await;
            // Only members count as lost, and a node that has just started is not one yet.
            let members = stage.cluster.active_nodes().await.len();
            stage.cluster.awake().await.iter().for_each(Node::kill);
            stage.work().await;
            stage.until_lost(lost, members).await;
            stage.until_repaired().await;
        })
        .await;
}
