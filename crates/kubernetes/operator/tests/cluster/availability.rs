//! Tests leader election, dead doormen, dead hosts and an unresponsive API server.

use std::{
    future::pending,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};

use infinicache_operator::{client, election::Election, kinds::Kind, roster};
use kube::{Config, api::ListParams};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinHandle, time};
use tokio_util::sync::CancellationToken;

use crate::{
    api::store::Key,
    world::{World, key},
};

const SYSTEM: &str = "infinicache-system";

/// Time is paused in these tests, so their durations are exact.
async fn pass(seconds: u64) {
    time::sleep(Duration::from_secs(seconds)).await;
}

/// The candidates that are working now.
#[derive(Clone, Default)]
struct Leaders(Arc<Mutex<Vec<&'static str>>>);

struct Term(Leaders);

impl Drop for Term {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().clear();
    }
}

impl Leaders {
    fn now(&self) -> Vec<&'static str> {
        self.0.lock().unwrap().clone()
    }

    fn join(&self, world: &World, name: &'static str) -> (CancellationToken, JoinHandle<()>) {
        let election = Election::new(world.api.client(), SYSTEM, "operator", name.into());
        let (leaders, stop) = (self.clone(), CancellationToken::new());
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let work = || async {
                leaders.0.lock().unwrap().push(name);
                let _term = Term(leaders.clone());
                stopped.cancelled().await;
            };
            election.run(&stopped, work).await;
        });
        (stop, task)
    }
}

#[tokio::test(start_paused = true)]
async fn standby_takes_over_from_dead_or_stopped_leader() {
    let (world, leaders) = (World::new(), Leaders::default());
    let (_, first) = leaders.join(&world, "first");
    pass(1).await;
    let (stop_second, _) = leaders.join(&world, "second");
    pass(600).await;
    assert_eq!(leaders.now(), ["first"]);

    first.abort();
    pass(10).await;
    assert_eq!(leaders.now(), [""; 0], "the lease has not expired");
    pass(8).await;
    assert_eq!(leaders.now(), ["second"]);

    leaders.join(&world, "third");
    stop_second.cancel();
    pass(3).await;
    assert_eq!(leaders.now(), ["third"]);
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_while_it_cannot_renew() {
    let (world, leaders) = (World::new(), Leaders::default());
    leaders.join(&world, "only");
    pass(1).await;
    world.api.state().granted = Some([].into());
    pass(6).await;
    assert_eq!(leaders.now(), ["only"], "a short outage is tolerated");
    pass(4).await;
    assert_eq!(leaders.now(), [""; 0]);
    world.api.state().granted = None;
    pass(3).await;
    assert_eq!(leaders.now(), ["only"]);
}

fn start_doorman(world: &World, number: usize) -> JoinHandle<()> {
    let pod = format!("doorman-{number}");
    tokio::spawn(roster::run(world.api.client(), SYSTEM.into(), pod))
}

fn in_system(kind: Kind, name: &str) -> Key {
    let mut at = key(kind, name);
    at.0.namespace = Some(SYSTEM.into());
    at
}

async fn hibernated() -> World {
    let world = World::new();
    world.start_doormen(2);
    let code = json!({ "data": 2, "parity": 1 });
    let idle = json!({ "hibernateAfter": "1h" });
    let spec = json!({ "code": code, "nodes": { "max": 5 }, "idle": idle });
    world.write("media", spec);
    world.settle("media").await;
    world.pools().of("media").idle = 3600;
    world.settle("media").await;
    world
}

/// Returns the addresses of the ready endpoints of a slice.
fn ready(world: &World, slice: &str) -> Vec<Value> {
    let door = world.object(Kind::SLICE, slice).unwrap();
    let endpoints = door["endpoints"].as_array().unwrap().iter();
    let ready = endpoints.filter(|it| it["conditions"]["ready"] == true);
    ready.map(|it| it["addresses"][0].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn dead_doorman_is_removed_without_the_operator() {
    let world = hibernated().await;
    let [first, _second] = [0, 1].map(|number| start_doorman(&world, number));
    pass(61).await;
    assert_eq!(ready(&world, "media-door"), ["10.0.0.0", "10.0.0.1"]);

    first.abort();
    pass(10).await;
    assert_eq!(ready(&world, "media-door"), ["10.0.0.1"]);
    world.settle("media").await;
    assert_eq!(
        ready(&world, "media-door"),
        ["10.0.0.1"],
        "the operator agrees"
    );

    start_doorman(&world, 0);
    pass(3).await;
    assert_eq!(ready(&world, "media-door"), ["10.0.0.0", "10.0.0.1"]);
}

#[tokio::test(start_paused = true)]
async fn api_outage_removes_no_doorman() {
    let world = hibernated().await;
    start_doorman(&world, 0);
    pass(1).await;
    start_doorman(&world, 1);
    pass(10).await;
    world.api.state().granted = Some([].into());
    pass(60).await;
    world.api.state().granted = None;
    world.api.state().writes.clear();
    pass(60).await;
    let writes = world.api.state().writes.clone();
    assert!(writes.iter().all(|it| it.contains("leases")), "{writes:?}");
}

#[tokio::test(start_paused = true)]
async fn hibernated_cache_has_a_slice_per_ip_family() {
    let world = hibernated().await;
    {
        let (mut state, at) = (world.api.state(), in_system(Kind::POD, "doorman-0"));
        let mut pod = state.store.objects[&at].clone();
        pod["spec"]["nodeName"] = json!("host-0");
        pod["status"]["podIPs"] = json!([{ "ip": "10.0.0.0" }, { "ip": "100::1" }]);
        state.store.replace(&at, pod);
    }
    let set_families = async |families: Value| {
        world.edit(Kind::SERVICE, "media", |it| {
            it["spec"]["ipFamilies"] = families;
        });
        world.settle("media").await;
    };
    set_families(json!(["IPv6", "IPv4"])).await;
    assert_eq!(ready(&world, "media-door"), ["100::1"]);
    assert_eq!(ready(&world, "media-door-2"), ["10.0.0.0", "10.0.0.1"]);
    let [first, second] =
        ["media-door", "media-door-2"].map(|it| world.object(Kind::SLICE, it).unwrap());
    assert_eq!(
        [&first["addressType"], &second["addressType"]],
        ["IPv6", "IPv4"]
    );
    assert_eq!(first["ports"], second["ports"]);
    assert_eq!(first["endpoints"][0]["nodeName"], "host-0");

    set_families(json!(["IPv6"])).await;
    assert_eq!(world.names(Kind::SLICE), ["media-door"]);
}

#[tokio::test(start_paused = true)]
async fn unanswered_api_request_times_out() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client = client::with_timeouts(Config::new(url.parse().unwrap())).unwrap();
    let silent = async {
        let _connection = listener.accept().await.unwrap();
        pending::<()>().await;
    };
    let (pods, all) = (Kind::POD.api(&client, SYSTEM), ListParams::default());
    tokio::select! {
        listed = pods.list(&all) => assert!(listed.is_err()),
        () = silent => {}
        () = pass(3600) => panic!("the request has no timeout"),
    }
}
