//! Checks single edits of a cache that holds data which is never evicted.

use infinicache_operator::{kinds::Kind, names::ALLOW_DATA_LOSS};
use serde_json::{Value, json};

use crate::edits::{LiveCache, content::Promise};

const UNFLUSHED: Promise = Promise::Unflushed("ckpt");

fn checkpoints(name: &str) -> Value {
    json!({ "name": name, "origin": "s3://ckpt", "writeBack": {}, "public": true })
}

/// Returns a cache of plain pods that holds 400 MiB with `promise`, and whose origin is down.
async fn holding(promise: Promise) -> LiveCache {
    let spec = json!({
        "capacity": "1Gi",
        "code": { "data": 2, "parity": 1 },
        "nodes": { "runtime": "Pods" },
        "buckets": [checkpoints("ckpt"), { "name": "jobs", "quota": "512Mi", "evict": "never" }],
    });
    let mut cache = LiveCache::new(spec, 0).await;
    for _ in 0..10 {
        assert!(cache.content.write(&cache.world, promise, 40 << 20));
    }
    cache.round(10).await;
    cache
}

/// Applies `patch`, and checks that the cache stalls with `reason` and a message that has `text`.
async fn assert_stalls(cache: &mut LiveCache, patch: Value, reason: &str, text: &str) {
    cache.edit(&patch);
    let stalled = cache.settle().await.unwrap();
    assert!(
        stalled[0] == reason && stalled[1].contains(text),
        "{stalled:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn lower_capacity_waits_for_the_flush_also_during_a_failover() {
    let mut cache = holding(UNFLUSHED).await;
    let pods = cache.world.names(Kind::POD);
    let patch = json!({ "capacity": "64Mi" });
    assert_stalls(&mut cache, patch, "WouldLoseData", "capacity: ").await;
    assert_eq!(cache.world.status("media")["kept"], "400Mi");
    cache.world.pools().of("media").is_loading = true;
    assert_eq!(cache.settle().await.unwrap()[0], "WouldLoseData");
    assert_eq!(cache.world.names(Kind::POD), pods);

    cache.world.pools().of("media").is_loading = false;
    cache.content.is_origin_up = true;
    assert_eq!(cache.settle().await, None);
    assert!(
        cache
            .world
            .names(Kind::POD)
            .iter()
            .all(|pod| !pods.contains(pod))
    );
}

#[tokio::test(start_paused = true)]
async fn spare_memory_waits_until_nothing_is_irreplaceable() {
    let buckets = json!([
        { "name": "ckpt", "origin": "s3://ckpt", "writeThrough": true, "public": true },
        { "name": "jobs", "quota": "512Mi" },
    ]);
    let patch = json!({ "nodes": { "preemptible": true }, "buckets": buckets });
    let is_preemptible = |cache: &LiveCache| {
        let node = cache.world.template(Kind::DEPLOYMENT, "media-node-0");
        node["spec"]["priorityClassName"].is_string()
    };
    for (promise, text) in [
        (UNFLUSHED, "unflushed writes"),
        (Promise::NeverEvicted("jobs"), "evict: never"),
    ] {
        let mut cache = holding(promise).await;
        assert_stalls(&mut cache, patch.clone(), "WouldLoseData", text).await;
        assert!(!is_preemptible(&cache));
        cache.content.is_origin_up = true;
        cache.content.empty_bucket("jobs");
        assert_eq!(cache.settle().await, None);
        assert!(is_preemptible(&cache));
    }
    let mut cache = holding(Promise::Pinned).await;
    cache.edit(&patch);
    assert_eq!(cache.settle().await, None);
    assert!(is_preemptible(&cache));
}

#[tokio::test(start_paused = true)]
async fn annotation_overrides_the_refusal_of_its_generation_only() {
    let mut cache = holding(Promise::Pinned).await;
    let annotate = |cache: &LiveCache| {
        cache.world.edit_cache("media", |cache| {
            let generation = cache["metadata"]["generation"].to_string();
            cache["metadata"]["annotations"][ALLOW_DATA_LOSS] = json!(generation);
        });
    };
    annotate(&cache);
    let patch = json!({ "capacity": null, "nodes": { "max": 3, "memory": "64Mi" } });
    assert_stalls(
        &mut cache,
        patch,
        "WouldLoseData",
        "nodes.max, nodes.memory: ",
    )
    .await;
    annotate(&cache);
    cache.world.run("media", 5, 10).await;
    let node = cache.world.template(Kind::DEPLOYMENT, "media-node-0");
    assert_eq!(
        node["spec"]["containers"][0]["resources"]["limits"]["memory"],
        "64Mi"
    );
}

#[tokio::test(start_paused = true)]
async fn no_node_is_replaced_while_chunks_are_missing() {
    let mut cache = holding(Promise::NeverEvicted("jobs")).await;
    let pods = cache.world.pods("node");
    cache.edit(&json!({ "images": { "node": "node:2" } }));
    cache
        .world
        .report("media", json!({ "degraded_objects": 1 }));
    cache.world.run("media", 5, 300).await;
    assert_eq!(cache.world.pods("node"), pods);
    let [_, reason, message] = cache.world.condition("media", "Stalled").unwrap();
    assert!(
        reason == "DataAtRisk" && message.starts_with("images.node: "),
        "{message}"
    );
    assert_eq!(cache.settle().await, None);
}

#[tokio::test(start_paused = true)]
async fn renamed_or_removed_bucket_is_flushed_first_and_replaces_no_node() {
    for buckets in [json!([checkpoints("saves")]), Value::Null] {
        let mut cache = holding(UNFLUSHED).await;
        let nodes = cache.world.pods("node");
        let patch = json!({ "buckets": buckets });
        assert_stalls(&mut cache, patch, "BucketNotEmpty", "buckets: ckpt ").await;
        assert_eq!(cache.content.bucket("ckpt"), "ckpt=s3://ckpt,write=through");
        assert_eq!(cache.content.bucket("saves"), "");

        cache.content.is_origin_up = true;
        assert_eq!(cache.settle().await, None);
        assert_eq!(cache.content.bucket("ckpt"), "");
        assert_eq!(cache.content.bucket("saves").is_empty(), buckets.is_null());
        assert_eq!(cache.world.pods("node"), nodes);
    }
}

#[tokio::test(start_paused = true)]
async fn removed_bucket_without_an_origin_is_named_until_it_is_empty() {
    let mut cache = holding(Promise::NeverEvicted("jobs")).await;
    let patch = json!({ "buckets": [checkpoints("ckpt")] });
    assert_stalls(&mut cache, patch, "BucketNotEmpty", "buckets: jobs ").await;
    assert_eq!(cache.content.bucket("jobs"), "jobs,quota=0,evict=never");
    cache.content.empty_bucket("jobs");
    assert_eq!(cache.settle().await, None);
    assert_eq!(cache.content.bucket("jobs"), "");
}

#[tokio::test(start_paused = true)]
async fn write_during_the_removal_of_an_empty_bucket_is_kept() {
    for rounds in 1..=3 {
        let mut cache = holding(Promise::Pinned).await;
        cache.edit(&json!({ "buckets": [checkpoints("ckpt")] }));
        for _ in 0..rounds {
            cache.world.reconcile("media").await.unwrap();
        }
        let promise = Promise::NeverEvicted("jobs");
        assert!(cache.content.write(&cache.world, promise, 1 << 20));
        assert_eq!(cache.settle().await.unwrap()[0], "BucketNotEmpty");
    }
}

#[tokio::test(start_paused = true)]
async fn no_node_gets_smaller_before_enough_others_can_start() {
    let mut cache = holding(Promise::Pinned).await;
    let pods = cache.world.pods("node");
    let memory = cache.world.api.state().store.memory.replace(0);
    cache.edit(&json!({ "nodes": { "memory": "160Mi" } }));
    assert!(cache.settle().await.is_some());
    for node in 0..pods.len() {
        let template = cache
            .world
            .template(Kind::DEPLOYMENT, &format!("media-node-{node}"));
        let limits = &template["spec"]["containers"][0]["resources"]["limits"];
        assert_ne!(limits["memory"], "160Mi");
    }

    cache.world.api.state().store.memory = memory;
    assert_eq!(cache.settle().await, None);
    let new = cache.world.pods("node");
    assert!(new.len() >= 7 && new.iter().all(|pod| !pods.contains(pod)));
}

#[tokio::test(start_paused = true)]
async fn nodes_do_not_get_too_small_for_the_largest_chunk() {
    let mut cache = holding(Promise::Pinned).await;
    assert!(
        cache
            .content
            .write(&cache.world, Promise::Pinned, 100 << 20)
    );
    let patch = json!({ "capacity": null, "nodes": { "max": 200, "memory": "64Mi" } });
    assert_stalls(&mut cache, patch, "WouldLoseData", "nodes.memory: ").await;
}

#[tokio::test(start_paused = true)]
async fn store_with_parked_values_is_not_replaced() {
    let mut cache = holding(Promise::NeverEvicted("jobs")).await;
    cache.edit(&json!({ "store": { "url": "s3://store" } }));
    assert_eq!(cache.settle().await, None);
    cache.world.report("media", json!({ "parked_objects": 1 }));
    for store in [json!({ "url": "s3://other" }), Value::Null] {
        assert_stalls(
            &mut cache,
            json!({ "store": store }),
            "WouldLoseData",
            "store.url: ",
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn links_are_encrypted_beside_write_back() {
    let mut cache = holding(UNFLUSHED).await;
    cache.edit(&json!({ "access": { "encryptLinks": true } }));
    assert_eq!(cache.settle().await, None);
    assert_eq!(
        cache.world.condition("media", "LinksEncrypted").unwrap()[1],
        "Required"
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_key_of_a_secret_is_named() {
    let mut cache = holding(UNFLUSHED).await;
    let mut bucket = checkpoints("ckpt");
    bucket["originCredentialsSecretRef"] = json!({ "name": "keys", "key": "credential" });
    let text = r#"no key "credential"; check buckets[0].originCredentialsSecretRef"#;
    assert_stalls(
        &mut cache,
        json!({ "buckets": [bucket] }),
        "SecretMissing",
        text,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn pod_that_is_refused_or_never_starts_names_its_fields() {
    let cache = holding(UNFLUSHED).await;
    let world = &cache.world;
    world.edit(Kind::POD, &world.pods("proxy")[1], |pod| {
        pod["status"] = json!({ "phase": "Pending" });
    });
    world.reconcile("media").await.unwrap();
    let [_, reason, message] = world.condition("media", "Stalled").unwrap();
    assert!(
        reason == "PodFailed" && message.contains("images.proxy"),
        "{message}"
    );

    world.act();
    world.edit(Kind::DEPLOYMENT, "media-proxy", |proxies| {
        let message = "maximum memory usage per Container is 512Mi";
        let refusal = json!({ "type": "ReplicaFailure", "status": "True", "message": message });
        proxies["status"]["conditions"] = json!([refusal]);
    });
    world.reconcile("media").await.unwrap();
    let [_, _, message] = world.condition("media", "Stalled").unwrap();
    assert!(message.contains("capacity, proxies.memory"), "{message}");
}
