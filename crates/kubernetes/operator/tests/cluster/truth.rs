//! The same, asked of a real API server: it says what ours says, and the operator does there what it does here.
//!
//! - [`server`]: a real one, on this machine;
//! - [`installed`]: failovers of the operator and the doorman there;
//! - [`mirror`]: how those who act in a cluster of ours act in a real one.
//!
//! `INFINICACHE_WRITE_DOCS=1` records its answers anew.

mod installed;
pub(crate) mod mirror;
mod server;

use std::env;

use futures_util::future::join_all;
use infinicache_operator::install;
use serde_json::json;

use self::{
    mirror::Mirror,
    server::{Server, make, namespace},
};
use crate::{
    api::store::Store,
    scenarios,
    script::{assert_recorded, play, record},
    world::{World, kubernetes::run_pods},
};

#[tokio::test]
#[ignore = "needs kube-apiserver, kube-controller-manager and etcd"]
async fn a_real_api_server_answers_as_recorded_and_the_operator_does_there_what_it_does_here() {
    let mut server = Server::start().await;
    let [admin, operator] = server.install().await;

    make(&admin, namespace("script")).await;
    let answers = play(&admin, "script", || ()).await;
    if env::var_os("INFINICACHE_WRITE_DOCS").is_some() {
        record(&answers);
    }
    assert_recorded(&answers);

    run_doormen(&Mirror::new(&admin, install::NAMESPACE)).await;
    let scenarios = scenarios::ALL
        .iter()
        .enumerate()
        .map(async |(number, (name, happen))| {
            let own = format!("acme-{number}");
            make(&admin, namespace(&own)).await;
            happen(World::real(Mirror::new(&admin, &own), operator.clone())).await;
            println!("{name}");
        });
    join_all(scenarios).await;
}

/// Has the pods run that the installation has asked for.
async fn run_doormen(system: &Mirror) {
    let mut store = Store::default();
    while store
        .objects
        .values()
        .all(|it| it["status"]["podIP"].is_null())
    {
        store.objects = system.read().await;
        run_pods(&mut store);
        // The Services of caches are IPv4 here.
        let pods = store.objects.values_mut().filter(|it| it["kind"] == "Pod");
        for (pod, number) in pods.zip(1..) {
            let ipv4 = format!("192.0.2.{number}");
            pod["status"]["podIPs"] = json!([{ "ip": pod["status"]["podIP"] }, { "ip": ipv4 }]);
        }
        system.write(&store.objects).await;
    }
}
