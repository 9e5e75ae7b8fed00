//! Scenarios with slow, broken or corrupting links.
//!
//! Unless noted otherwise, faults affect no more nodes than parity tolerates.

use std::time::Duration;

use super::stage::{Scenario, Stage};
use crate::{
    cluster::{Node, until},
    wire::{Fault, Part},
};

const MIB: u64 = 1 << 20;

/// Injects `fault` into the links of some nodes under load, and returns those nodes.
async fn inject(stage: &mut Stage, fault: Fault) -> Vec<Node> {
    let victims = stage.victims().await;
    inject_into(stage, &victims, fault).await;
    victims
}

async fn inject_into(stage: &mut Stage, victims: &[Node], fault: Fault) {
    let harmed = stage.wire.injected();
    for node in victims {
        stage.wire.inject(&node.name, fault);
    }
    stage.work().await;
    stage.work().await;
    // The load keeps running, so the fault is triggered eventually.
    let wire = &stage.wire;
    until(&format!("{fault:?} is triggered"), async || {
        (wire.injected() > harmed).then_some(())
    })
    .await;
}

/// Corrupts the traffic between the proxy and the same nodes in every round. A corrupt chunk is
/// only detected when it is read, so changing nodes could corrupt more chunks than parity repairs.
async fn corrupt(name: &'static str, part: Part, one_in: u64) {
    let mut victims = None;
    Scenario::new(name)
        .run(async |stage| {
            if victims.is_none() {
                victims = Some(stage.victims().await);
            }
            let victims = victims.as_deref().expect("victims were chosen above");
            inject_into(stage, victims, Fault::Corrupt(part, one_in)).await;
            heal(stage).await;
        })
        .await;
}

/// Removes all faults and waits for repair.
async fn heal(stage: &mut Stage) {
    stage.wire.heal();
    stage.until_repaired().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_and_slow_links() {
    Scenario::new("late and slow links")
        .run(async |stage| {
            inject(stage, Fault::Late(Duration::from_millis(40))).await;
            heal(stage).await;
            inject(stage, Fault::Slow(MIB / 2)).await;
            heal(stage).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_links() {
    Scenario::new("paused links")
        .run(async |stage| {
            inject(stage, Fault::Paused).await;
            heal(stage).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_open_links() {
    Scenario::new("half-open links")
        .run(async |stage| {
            let lost = stage.lost_nodes().await;
            let victims = inject(stage, Fault::HalfOpen).await;
            stage.until_lost(lost, victims.len()).await;
            stage.work().await;
            heal(stage).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resets() {
    Scenario::new("resets")
        .run(async |stage| {
            inject(stage, Fault::Reset(MIB)).await;
            heal(stage).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_frames() {
    Scenario::new("cut-off frames")
        .run(async |stage| {
            inject(stage, Fault::CutOff(MIB)).await;
            heal(stage).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_payloads() {
    corrupt("corrupted payloads", Part::Payload, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupted_headers() {
    corrupt("corrupted headers", Part::Header, 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_links_break_repeatedly() {
    Scenario::new("all links")
        .run(async |stage| {
            stage.wire.inject_all(Fault::CutOff(2 * MIB));
            stage.work().await;
            heal(stage).await;
        })
        .await;
}
