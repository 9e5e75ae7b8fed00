//! Checks the sizes that `spec.capacity` gives a cache, and when they change.

use infinicache_node::config::capacity_within;
use infinicache_operator::{
    Cache,
    kinds::Kind,
    quantity,
    sizing::{HostSupply, derive},
};
use infinicache_policy::kept::room;
use proptest::proptest;
use serde_json::{Value, json};

use crate::{
    growth::serving,
    world::{World, kubernetes::requested},
};

proptest! {
    #[test]
    fn capacity_fits_on_nodes_that_fit_the_hosts(
        bytes in (20..42_u32, 100..200_u64), count in 0..200_usize, survives_host: bool, gibibytes in 64..2048_u64,
    ) {
        let bytes = (bytes.1 << bytes.0) / 100;
        let survive = if survives_host { "Host" } else { "Nodes" };
        let spec = json!({ "capacity": bytes.to_string(), "code": { "survive": survive } });
        let cache = Cache::new("media", serde_json::from_value(spec).unwrap());
        let sizes = derive(&cache, HostSupply { count, memory: Some(gibibytes << 30) }).unwrap().unwrap();
        let memory = quantity::bytes(&sizes.node_memory).unwrap();
        let nodes = vec![capacity_within(memory); sizes.nodes as usize];
        assert!(room(nodes, sizes.code.parse().unwrap()) >= bytes);
        assert!(memory >= quantity::MIN_MEMORY && (memory <= gibibytes << 28 || sizes.nodes == 500));
    }
}

#[tokio::test(start_paused = true)]
async fn sizes_follow_the_capacity_but_not_the_hosts() {
    let world = World::new();
    world.report("media", json!({ "wanted_nodes": 3, "epoch": 1 }));
    for number in 0..16 {
        world.add_host(&number.to_string(), json!({})).await;
    }
    let mut spec =
        json!({ "capacity": "140GB", "code": { "survive": "Host" }, "proxies": { "cpu": "3" } });
    world.write("media", spec.clone());
    world.settle("media").await;
    let sizes = world.status("media")["sizes"].take();
    assert_eq!(world.status("media")["maxNodes"], 64);
    let node = requested(&world.template(Kind::NODE, "media-node-0"));
    assert!(64 * node <= 140_000_000_000 / 100 * 175);
    let proxy = &world.template(Kind::DEPLOYMENT, "media-proxy")["spec"]["containers"][0];
    assert_eq!(
        proxy["resources"]["requests"],
        json!({ "cpu": "3", "memory": "2Gi" })
    );

    world.add_host("new", json!({})).await;
    spec["preload"] = json!([{ "source": "hf://a/b" }]);
    world.write("media", spec.clone());
    world.settle("media").await;
    assert_eq!(world.status("media")["sizes"], sizes);
    for (capacity, hosts, nodes) in [
        (json!({ "capacity": "150GB" }), json!(17), 68),
        (json!({}), Value::Null, 14),
    ] {
        world.write("media", capacity);
        world.settle("media").await;
        assert_eq!(world.status("media")["sizes"]["hosts"], hosts);
        assert_eq!(world.status("media")["maxNodes"], nodes);
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_fields_win_and_a_conflict_names_both() {
    for (nodes, max, memory) in [
        (json!({ "max": 20 }), 20, "11360Mi"),
        (json!({ "memory": "8Gi" }), 27, "8Gi"),
    ] {
        let world = serving(json!({ "capacity": "140GB", "nodes": nodes }), 3).await;
        assert_eq!(world.status("media")["maxNodes"], max);
        assert_eq!(world.status("media")["sizes"]["nodeMemory"], memory);
    }

    // These are the defaults, but the user has written them.
    let spec = json!({ "capacity": "140GB", "nodes": { "max": 14, "memory": "1Gi" } });
    let applied = json!({ "kubectl.kubernetes.io/last-applied-configuration": json!({ "spec": spec }).to_string() });
    let fields = json!({ "f:spec": { "f:nodes": { "f:max": {}, "f:memory": {} } } });
    let owned = json!([{ "operation": "Apply", "fieldsV1": fields }]);
    for (field, value) in [("annotations", applied), ("managedFields", owned)] {
        let world = World::new();
        world.write("media", spec.clone());
        world.edit_cache("media", |cache| cache["metadata"][field] = value);
        world.settle("media").await;
        assert_eq!(
            world.condition("media", "Stalled").unwrap()[2],
            "capacity \"140GB\": does not fit on nodes.max 14 with nodes.memory 1Gi: \
             remove nodes.memory, or raise it to 16992Mi"
        );
        assert_eq!(world.nodes(), [""; 0]);
    }
}

fn host(memory: &str, pods: usize) -> Value {
    let status = json!({
        "allocatable": { "memory": memory, "pods": pods.to_string() },
        "conditions": [{ "type": "Ready", "status": "True" }],
    });
    json!({ "metadata": {}, "spec": {}, "status": status })
}

fn with_hosts(hosts: impl IntoIterator<Item = Value>) -> World {
    let world = World::new();
    world.report("media", json!({ "wanted_nodes": 3, "epoch": 1 }));
    for (number, host) in hosts.into_iter().enumerate() {
        world.add_in(None, Kind::HOST, &number.to_string(), host);
    }
    world
}

/// Returns `status.sizes` of a new cache on these hosts.
async fn sizes_on(hosts: impl IntoIterator<Item = Value>, capacity: &str) -> Value {
    let world = with_hosts(hosts);
    world.write("media", json!({ "capacity": capacity }));
    world.reconcile("media").await.unwrap();
    world.status("media")["sizes"].take()
}

#[tokio::test(start_paused = true)]
async fn small_hosts_count_only_if_they_have_much_of_the_memory() {
    let large = || vec![host("256Gi", 110); 3];
    for capacity in ["140GB", "400GB"] {
        let expected = sizes_on(large(), capacity).await;
        for count in [1, 20] {
            let mixed = [large(), vec![host("3Gi", 11); count]].concat();
            assert_eq!(sizes_on(mixed, capacity).await, expected);
        }
    }
    let mostly_small = [vec![host("2048Gi", 110)], vec![host("16Gi", 110); 100]].concat();
    assert_eq!(sizes_on(mostly_small, "140GB").await["hosts"], 101);
}

#[tokio::test(start_paused = true)]
async fn drained_hosts_count() {
    let open = host("23Gi", 110);
    let taint = |key: &str| json!({ "key": key, "effect": "NoSchedule" });
    let mut cordoned = open.clone();
    let unschedulable = taint("node.kubernetes.io/unschedulable");
    cordoned["spec"] = json!({ "unschedulable": true, "taints": [unschedulable] });
    let mut restarting = cordoned.clone();
    restarting["status"]["conditions"][0]["status"] = json!("Unknown");
    restarting["spec"]["taints"] = json!([unschedulable, taint("node.kubernetes.io/unreachable")]);
    let mut reserved = cordoned.clone();
    reserved["spec"]["taints"] = json!([unschedulable, taint("gpu")]);
    let hosts = [open.clone(), open, cordoned, restarting, reserved];
    assert_eq!(sizes_on(hosts, "6Gi").await["hosts"], 4);
}

#[tokio::test(start_paused = true)]
async fn nodes_take_at_most_half_of_the_pods_of_a_host() {
    let sizes = sizes_on(vec![host("512Gi", 29); 3], "400GB").await;
    assert_eq!(sizes["nodes"], 3 * 14);
    // The hosts that an autoscaler must add for their memory allow pods too.
    let sizes = sizes_on(vec![host("16Gi", 29); 3], "400GB").await;
    assert!(quantity::bytes(sizes["nodeMemory"].as_str().unwrap()) <= Some(4 << 30));
}

#[tokio::test(start_paused = true)]
async fn impossible_capacity_leaves_a_running_cache_alone() {
    let world = with_hosts(vec![host("23Gi", 110); 3]);
    world.write("media", json!({ "capacity": "4Gi" }));
    world.settle("media").await;
    let pods = world.names(Kind::POD);
    for capacity in ["10TB", "5TB"] {
        world.write("media", json!({ "capacity": capacity }));
        world.settle("media").await;
        let [_, _, message] = world.condition("media", "Stalled").unwrap();
        assert!(
            message.contains(&format!("capacity \"{capacity}\"")),
            "{message}"
        );
        assert_eq!(world.names(Kind::POD), pods);
    }
    // An autoscaler may add more such hosts, or larger ones for nodes whose size the user has set.
    for (spec, nodes) in [
        (json!({ "capacity": "140GB" }), 54),
        (
            json!({ "capacity": "10TB", "nodes": { "memory": "29216Mi" } }),
            500,
        ),
    ] {
        world.write("media", spec);
        world.reconcile("media").await.unwrap();
        assert_eq!(world.status("media")["sizes"]["nodes"], nodes);
    }
}
