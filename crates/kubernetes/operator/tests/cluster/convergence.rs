//! From whatever state, whatever goes wrong on the way, a cache comes to be as its resource says.

use infinicache_operator::kinds::Kind;
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};
use tokio::runtime::Builder;

use crate::{
    api::faults::Fault,
    world::{World, cache_key, key},
};

/// Something that happens.
#[derive(Clone, Debug)]
enum Happening {
    /// The operator reconciles, and this becomes of its requests.
    Reconcile(Vec<Fault>),
    /// The others act, and time passes.
    Act(i64),
    /// The cache is to have so many nodes, of such memory, from such an image.
    Write(i32, &'static str, &'static str),
    /// Clients store something.
    Fill(u64),
    /// The leader asks for so many nodes, or does not say.
    Want(Option<usize>),
    /// Nodes that hold nothing fall asleep.
    Rest,
    /// A user deletes an object of the cache.
    Delete(Kind, prop::sample::Index),
    /// A user changes labels, annotations and how many proxies there are.
    Meddle(Kind, prop::sample::Index),
}

fn happenings() -> impl Strategy<Value = Vec<Happening>> {
    let fault = prop_oneof![
        20 => Just(Fault::None),
        1 => Just(Fault::Lost),
        1 => Just(Fault::Unheard),
        1 => Just(Fault::Busy),
        1 => Just(Fault::Hung),
    ];
    let part = select(vec![
        Kind::BUDGET,
        Kind::DEPLOYMENT,
        Kind::POLICY,
        Kind::POD,
        Kind::ROLE_BINDING,
        Kind::SECRET,
        Kind::SERVICE,
        Kind::SERVICE_ACCOUNT,
    ]);
    let any = any::<prop::sample::Index>;
    let image = select(vec!["node:1", "node:2", "missing:1"]);
    let happening = prop_oneof![
        8 => vec(fault, 0..60).prop_map(Happening::Reconcile),
        6 => (0_i64..900).prop_map(Happening::Act),
        2 => (3..9, select(vec!["1Gi", "2Gi"]), image).prop_map(|(a, b, c)| Happening::Write(a, b, c)),
        2 => (1_u64..100).prop_map(Happening::Fill),
        2 => prop::option::of(0_usize..12).prop_map(Happening::Want),
        1 => Just(Happening::Rest),
        1 => (part.clone(), any()).prop_map(|(kind, which)| Happening::Delete(kind, which)),
        1 => (part, any()).prop_map(|(kind, which)| Happening::Meddle(kind, which)),
    ];
    vec(happening, 0..40)
}

fn spec(max: i32, memory: &str, image: &str) -> Value {
    json!({
        "code": { "data": 2, "parity": 1 },
        "nodes": { "max": max, "memory": memory },
        "images": { "node": image },
    })
}

async fn happen(world: &World, happening: &Happening) {
    match happening {
        Happening::Reconcile(faults) => {
            world.api.state().faults.set(faults.iter().copied());
            // It ends where a request fails, as if the operator had been stopped there.
            let _ = world.reconcile("media").await;
            world.api.state().faults.set([]);
        }
        Happening::Act(seconds) => {
            world.act();
            world.pass(*seconds);
        }
        Happening::Write(max, memory, image) => {
            world.write("media", spec(*max, memory, image));
        }
        Happening::Fill(bytes) => {
            let mut state = world.api.state();
            world
                .pools()
                .of("media")
                .fill("media", &mut state.store, *bytes);
        }
        Happening::Want(nodes) => world.report("media", json!({ "wanted_nodes": nodes })),
        Happening::Rest => {
            let mut state = world.api.state();
            world.pools().of("media").rest("media", &mut state.store);
        }
        Happening::Delete(kind, which) => {
            if let Some(name) = one(world, *kind, which) {
                world.api.state().store.remove(&key(*kind, &name));
            }
        }
        Happening::Meddle(kind, which) => {
            if let Some(name) = one(world, *kind, which) {
                world.edit(*kind, &name, |object| {
                    let labels = &mut object["metadata"]["labels"];
                    labels["app.kubernetes.io/part-of"] = json!("theirs");
                    labels["theirs"] = json!("1");
                    if *kind == Kind::DEPLOYMENT {
                        object["spec"]["replicas"] = json!(0);
                    }
                });
            }
        }
    }
}

fn one(world: &World, kind: Kind, which: &prop::sample::Index) -> Option<String> {
    let mut names = world.names(kind);
    names.retain(|name| name != "theirs");
    (!names.is_empty()).then(|| which.get(&names).clone())
}

async fn converges(happenings: Vec<Happening>) {
    let world = World::new();
    let theirs = json!({ "metadata": { "labels": { "a": "b" } }, "data": { "c": "d" } });
    let theirs = world
        .api
        .state()
        .store
        .add(key(Kind::SECRET, "theirs"), theirs);
    world.write("media", spec(5, "1Gi", "node:1"));
    for happening in &happenings {
        happen(&world, happening).await;
        let lost = world.pools().lost(&world.api.state().store);
        assert_eq!(
            lost, [""; 0],
            "deleted with what they held, by {happening:?}"
        );
    }
    // Whatever was asked for at last can be had.
    let last = world.cache("media").spec.nodes.max;
    world.write("media", spec(last, "1Gi", "node:3"));
    world.report("media", json!({ "wanted_nodes": last }));
    world.settle("media").await;
    assert_eq!(world.condition("media", "Ready").unwrap()[1], "Serving");
    for aspect in ["Reconciling", "Stalled"] {
        assert_eq!(world.condition("media", aspect), None);
    }
    let nodes = world.names(Kind::NODE);
    assert_eq!(nodes.len(), last as usize);
    for name in nodes {
        let node = world.object(Kind::NODE, &name).unwrap();
        assert_eq!(node["metadata"]["labels"]["infinicache.io/pool"], "media");
        let container = &node["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(container["image"], "node:3");
        assert_eq!(container["resources"]["limits"]["memory"], "1Gi");
    }
    let after = world.object(Kind::SECRET, "theirs").unwrap();
    let version = |secret: &Value| secret["metadata"]["resourceVersion"].clone();
    assert_eq!(version(&after), version(&theirs));
    let writes = world.api.state().writes.len();
    let conditions = world.status("media")["conditions"].take();
    for _ in 0..3 {
        assert_eq!(world.reconcile("media").await.unwrap().steps, 0);
        world.act();
    }
    assert_eq!(world.status("media")["conditions"], conditions);
    let state = world.api.state();
    let is_refresh = |write: &String| write == "patch caches media";
    let written = &state.writes[writes..];
    // The timestamp and the figures follow the real clock, so a refresh of each may have been due.
    assert!(written.len() <= 2, "{written:?}");
    assert!(written.iter().all(is_refresh), "{written:?}");
    assert!(state.store.objects.contains_key(&cache_key("media")));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("CONVERGENCE_CASES").map_or(24, |it| it.parse().unwrap()),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_cache_converges_from_any_state_and_deletes_no_node_that_holds_something(
        happenings in happenings(),
    ) {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(converges(happenings));
    }
}
