//! Checks what managed clusters need: admission that changes objects, assigned users, and other networks.

use infinicache_operator::kinds::Kind;
use serde_json::json;

use crate::{
    plain_pods::apply,
    world::{World, kubernetes::requested},
};

#[tokio::test(start_paused = true)]
async fn changes_by_admission_stay_and_edits_are_undone() {
    let world = World::new();
    world.api.state().mutate = Some(|deployment| {
        deployment["metadata"]["labels"]["app.kubernetes.io/part-of"] = json!("platform");
        let pod = &mut deployment["spec"]["template"]["spec"];
        pod["containers"][0]["resources"]["requests"]["cpu"] = json!("250m");
        pod["tolerations"]
            .as_array_mut()
            .unwrap()
            .resize(3, json!({ "key": "arch" }));
    });
    apply(&world, json!({})).await;
    world.fill("media", 100);
    apply(&world, json!({ "nodes": { "memory": "2Gi" } })).await;
    assert_eq!(world.condition("media", "Reconciling"), None);
    for node in world.nodes() {
        assert_eq!(requested(&world.template(Kind::DEPLOYMENT, &node)), 2 << 30);
    }

    let admitted = world.template(Kind::DEPLOYMENT, "media-proxy");
    for path in [
        "/containers/0/resources/requests/cpu",
        "/containers/0/image",
        "/tolerations/2/key",
    ] {
        world.edit(Kind::DEPLOYMENT, "media-proxy", |deployment| {
            *deployment["spec"]["template"]["spec"]
                .pointer_mut(path)
                .unwrap() = json!("7");
        });
        world.settle("media").await;
        assert_eq!(
            world.template(Kind::DEPLOYMENT, "media-proxy"),
            admitted,
            "{path}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn openshift_assigns_the_users_and_cilium_decides_about_local_reads() {
    for (api, has_user, local_reads) in [
        ("/apis/security.openshift.io/v1", false, "True"),
        ("/apis/cilium.io/v2", true, "Unknown"),
    ] {
        let world = World::new();
        world.api.state().discovered.push(api);
        apply(&world, json!({ "fronts": {} })).await;
        assert_eq!(
            world.condition("media", "LocalReads").unwrap()[0],
            local_reads
        );
        for (kind, name) in [
            (Kind::DEPLOYMENT, "media-node-0"),
            (Kind::DEPLOYMENT, "media-proxy"),
            (Kind::DAEMON_SET, "media-front"),
        ] {
            let pod = world.template(kind, name)["spec"].to_string();
            assert!(
                pod.contains("runAsNonRoot") && pod.contains("65532") == has_user,
                "{pod}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_node_clients_admits_a_range_to_the_nodes() {
    let world = World::new();
    for (field, is_admitted) in [("clients", false), ("nodeClients", true)] {
        apply(
            &world,
            json!({ "access": { field: [{ "ipBlock": { "cidr": "192.0.2.0/24" } }] } }),
        )
        .await;
        let rules = &world.object(Kind::POLICY, "media-node").unwrap()["spec"]["ingress"];
        assert_eq!(rules[1]["ports"][0]["port"], 6382);
        assert_eq!(
            [0, 1].map(|at| rules[at].to_string().contains("192.0.2.0")),
            [false, is_admitted]
        );
    }
}
