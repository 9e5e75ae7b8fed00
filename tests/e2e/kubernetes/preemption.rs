//! Tests nodes that are preempted on a cluster without room for their replacements.

use std::fs;

use super::{assert_nothing_lost, platform::Platform, stored};
use crate::{cluster::until, processes::ports, scratch::Scratch, values::Value};

const MIB: u64 = 1 << 20;

/// Six nodes hold about 250 MiB: the values and the pin, but not the model too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preempted_nodes_save_values_and_pins_before_an_origins_content() {
    let [unique] = ports();
    let files = Scratch::new(&format!("preemption-{unique}"));
    let contents = [("pinned", 20), ("model", 200)].map(|(name, size)| {
        let bytes = Value::new(size, u64::from(size) * MIB).bytes();
        fs::write(files.0.join(name), &bytes).unwrap();
        (format!("files/{name}"), bytes)
    });
    let policies = files.0.join("policies");
    let policy = format!("files/* origin=file://{}/{{key}}", files.0.display());
    fs::write(&policies, policy).unwrap();
    let platform = Platform::start_with(&[
        ("INFINICACHE_POLICY_FILE", policies.to_str().unwrap()),
        ("INFINICACHE_PRELOAD", "files/model"),
        ("INFINICACHE_PRELOAD_PINNED", "files/pinned"),
        // Only the preemption can end the wait for replacements.
        ("INFINICACHE_REENCODE_AFTER", "1h"),
    ])
    .await;
    let mut stored = stored(&platform, 2).await;
    for number in 100..150 {
        stored.add(Value::new(number, 2 * MIB)).await;
    }
    until("the sources are loaded", async || {
        let preload = platform.report().await.preload;
        (preload.len() == 2 && preload.iter().all(|it| it.complete)).then_some(())
    })
    .await;

    let nodes = (6..14).map(|number| format!("infinicache-node-{number}"));
    let pods = Vec::from_iter(nodes.map(|node| platform.preempt(&node)));
    for pod in &pods {
        platform.end_pod(pod).await;
    }
    assert_eq!(platform.logged("drain complete"), pods.len());
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
    let report = platform.report().await;
    assert_eq!(report.kept.unwrap().pinned_bytes, 20 * MIB);
    let client = platform.client().await;
    for (key, bytes) in contents {
        assert!(client.get(&key).await.unwrap() == bytes, "{key}");
    }
}
