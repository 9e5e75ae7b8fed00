//! Checks the nodes that `spec.disks` stands for, and how they are replaced.

use infinicache_erasure::Code;
use infinicache_operator::{kinds::Kind, quantity};
use infinicache_policy::kept;
use infinicache_wire::cache_report::{CLASS_MAX_NODES_ANNOTATION, MAX_NODES_ANNOTATION};
use serde_json::{Value, json};

use crate::{
    growth::{GIB, serving},
    plain_pods::plain,
    world::World,
};

fn disk_pod(world: &World) -> Value {
    world.template(Kind::DEPLOYMENT, "media-node-disk-0")["spec"].take()
}

fn disk_pods(world: &World) -> Vec<String> {
    let pods = world.pods("node").into_iter();
    pods.filter(|name| name.contains("-disk-")).collect()
}

#[tokio::test(start_paused = true)]
async fn capacity_determines_the_disk_nodes() {
    let disks = json!({ "capacity": "4Ti", "demoteAfter": "90s" });
    let world = serving(
        plain(json!({ "disks": disks, "capacity": "100Gi", "nodes": { "max": null } })),
        2,
    )
    .await;
    let class = &world.status("media")["classes"][0];
    assert_eq!(
        [&class["name"], &class["nodes"]["defined"]],
        [&json!("disk"), &json!(15)]
    );
    // A proxy of 0.5.0 would take the other annotation for the number of memory nodes.
    let node = world.object(Kind::DEPLOYMENT, "media-node-disk-0").unwrap();
    let annotations = &node["metadata"]["annotations"];
    assert_eq!(annotations[CLASS_MAX_NODES_ANNOTATION], "15");
    assert!(annotations[MAX_NODES_ANNOTATION].is_null());
    let requests = &disk_pod(&world)["containers"][0]["resources"]["requests"];
    let bytes = |name| quantity::bytes(requests[name].as_str().unwrap()).unwrap();
    let room = kept::room(
        vec![bytes("ephemeral-storage"); 15],
        Code::new(2, 1).unwrap(),
    );
    assert_eq!(room >> 30, 4 << 10);
    assert!(bytes("memory") < bytes("ephemeral-storage") / 150);
    assert_eq!(requests["cpu"], "100m");

    let proxy = &world.template(Kind::DEPLOYMENT, "media-proxy")["spec"]["containers"][0];
    assert_eq!(proxy["resources"]["limits"]["memory"], "6Gi");
    let delay = json!({ "name": "INFINICACHE_DEMOTE_AFTER", "value": "90s" });
    assert!(proxy["env"].as_array().unwrap().contains(&delay), "{proxy}");
}

#[tokio::test(start_paused = true)]
async fn another_disk_replaces_that_of_the_kubelet() {
    for (field, value, pointer) in [
        ("hostPath", "/mnt/nvme", "/hostPath/path"),
        (
            "storageClassName",
            "nvme",
            "/ephemeral/volumeClaimTemplate/spec/storageClassName",
        ),
    ] {
        let world = serving(
            plain(json!({ "disks": { "capacity": "1Gi", field: value } })),
            2,
        )
        .await;
        let pod = disk_pod(&world);
        let volumes = pod["volumes"].as_array().unwrap();
        assert_eq!(
            Vec::from_iter(volumes.iter().map(|it| &it["name"])),
            ["secret", "disk"]
        );
        assert_eq!(volumes[1].pointer(pointer).unwrap(), value);
        assert!(pod["containers"][0]["resources"]["requests"]["ephemeral-storage"].is_null());
        let no_margin = json!({ "name": "INFINICACHE_KEEP_FREE_PERCENT", "value": "0" });
        let variables = pod["containers"][0]["env"].as_array().unwrap();
        assert_eq!(variables.contains(&no_margin), field == "storageClassName");
    }
}

#[tokio::test(start_paused = true)]
async fn margin_reaches_the_disk_nodes() {
    let disks = json!({ "capacity": "1Gi", "keepFreePercent": 5 });
    let world = serving(plain(json!({ "disks": disks })), 2).await;
    let margin = json!({ "name": "INFINICACHE_KEEP_FREE_PERCENT", "value": "5" });
    let pod = disk_pod(&world);
    let variables = pod["containers"][0]["env"].as_array().unwrap();
    assert!(variables.contains(&margin), "{pod}");
}

#[tokio::test(start_paused = true)]
async fn next_disk_node_waits_for_the_repair() {
    let spec = |cpu| plain(json!({ "disks": { "capacity": "1Gi" }, "nodes": { "cpu": cpu } }));
    let world = serving(spec("1"), 2).await;
    world.fill("media", 100);
    world.settle("media").await;
    let budget =
        || world.object(Kind::BUDGET, "media-node").unwrap()["spec"]["maxUnavailable"].take();
    let before = disk_pods(&world);
    assert_eq!((budget(), before.len()), (json!(1), 4));

    world.report("media", json!({ "degraded_objects": 1 }));
    world.write("media", spec("2"));
    world.run("media", 10, 1).await;
    assert_eq!((budget(), disk_pods(&world)), (json!(0), before.clone()));
    // A repair that cannot finish must not block drains for ever.
    world.run("media", 3, 3600).await;
    assert_eq!(budget(), 1);

    world.report("media", json!({ "degraded_objects": 0 }));
    world.settle("media").await;
    assert!(disk_pods(&world).iter().all(|pod| !before.contains(pod)));
}

#[tokio::test(start_paused = true)]
async fn status_names_a_failing_disk() {
    let world = serving(plain(json!({ "disks": { "capacity": "1Gi" } })), 2).await;
    world.report("media", json!({ "failing_disks": ["media-node-disk-2"] }));
    world.reconcile("media").await.unwrap();
    let [status, reason, message] = world.condition("media", "Degraded").unwrap();
    assert_eq!([status, reason], ["True", "DisksFailing"]);
    assert!(message.ends_with("media-node-disk-2"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn disks_of_any_kind_do_not_shrink_below_what_is_pinned() {
    // Both capacities get the same number of nodes, so only their size shows the shortage.
    for (field, value) in [
        ("demoteAfter", "5m"),
        ("hostPath", "/mnt/nvme"),
        ("storageClassName", "nvme"),
    ] {
        let spec = |capacity| plain(json!({ "disks": { "capacity": capacity, field: value } }));
        let world = serving(spec("600Gi"), 2).await;
        let size =
            json!({ "bytes": 500 * GIB, "chunk_bytes": 750 * GIB, "largest_chunk_bytes": 1 << 20 });
        let kept = json!({ "pinned_bytes": 500 * GIB, "used_bytes": 500 * GIB });
        world.report("media", json!({ "kept_size": size, "kept": kept }));
        world.write("media", spec("100Gi"));
        world.run("media", 3, 1).await;
        let [_, reason, message] = world.condition("media", "Stalled").unwrap();
        assert_eq!(reason, "WouldLoseData", "{field}: {message}");
        assert!(message.contains("disks.capacity"), "{field}: {message}");
    }
}
