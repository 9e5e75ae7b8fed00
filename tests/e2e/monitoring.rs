//! Checks that every metric in the alerts and dashboards is served by some program.

use std::{collections::BTreeSet, fs, path::Path};

use infinicache::http;
use infinicache_doorman::Lobby;
use infinicache_operator::metrics::OperatorMetrics;
use serde_json::{Value as Json, json};

use crate::{
    cluster::{Certificates, Cluster, WAIT_TIMEOUT, until},
    exposition::Metrics,
    processes::ports,
    resp::Raw,
    scratch::Scratch,
};

/// Returns the names of the infinicache metrics that occur in `text`.
fn named(text: &str) -> BTreeSet<&str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let is_ours = |word: &&str| {
        let parts = ["proxy", "node", "replica", "front", "operator", "doorman"];
        let rest = word.strip_prefix("infinicache_");
        rest.is_some_and(|rest| {
            parts
                .iter()
                .any(|part| rest.starts_with(&format!("{part}_")))
        })
    };
    words.filter(is_ours).collect()
}

#[tokio::test]
async fn alerts_and_dashboards_use_existing_metrics() {
    let scratch = Scratch::new("monitoring");
    let tls = Certificates::new(&scratch.0);
    let [s3, mirror, upstream] = ports();
    let hub = format!("huggingface=http://127.0.0.1:{upstream}");
    let buckets = format!("scratch\nckpt=file://{},write=back", scratch.0.display());
    let cluster = Cluster::start(|up| {
        let up = tls.serve(up).nodes(4).code(2, 1).proxies(2);
        up.env("INFINICACHE_BUCKETS", buckets)
            .env("INFINICACHE_S3_PORT", s3)
            .env("INFINICACHE_MIRRORS", hub)
            .env("INFINICACHE_MIRROR_PORT", mirror)
    })
    .await;
    let leader = until("a proxy leads", async || {
        for replica in cluster.replicas().await {
            if replica.leads().await {
                return Some(replica);
            }
        }
        None
    })
    .await;
    // Metrics by status appear only after a request, and those by command after a command.
    let (_, proxies) = http::get(cluster.activator(), "/proxies", WAIT_TIMEOUT)
        .await
        .unwrap();
    let proxies: Vec<Json> = serde_json::from_slice(&proxies).unwrap();
    let own = proxies
        .iter()
        .find(|it| it["pid"] == leader.process)
        .unwrap();
    for port in ["s3", "mirror"] {
        let address = own[port].as_str().unwrap().parse().unwrap();
        http::get(address, "/scratch", WAIT_TIMEOUT).await.unwrap();
    }
    assert_eq!(
        Raw::connect(leader.redis).await.ask("GET none").await,
        "$-1"
    );
    let of_leader = until("the command is counted", async || {
        let (_, page) = http::get(leader.admin, "/metrics", WAIT_TIMEOUT)
            .await
            .unwrap();
        String::from_utf8(page.to_vec())
            .ok()
            .filter(|it| it.contains("command_duration_seconds_count"))
    })
    .await;
    let operator = OperatorMetrics::default();
    let ready = json!({
        "type": "Ready",
        "status": "True",
        "reason": "Serving",
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let ready = serde_json::from_value(ready).unwrap();
    operator.set_conditions("acme", "media", Some(&[ready]));
    let pages = [
        of_leader,
        Lobby::default().metrics.render(),
        operator.render(),
    ];
    let served = pages
        .iter()
        .flat_map(|page| Metrics::parse(page).unwrap().names());
    let served: BTreeSet<String> = served.collect();

    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring");
    for file in [
        "alerts.yaml",
        "dashboards/cache.json",
        "dashboards/nodes.json",
    ] {
        let text = fs::read_to_string(directory.join(file)).unwrap();
        let named = named(&text);
        assert!(named.len() > 5, "{file}: {named:?}");
        for name in named {
            // Queries refer to a histogram by the names of its series.
            let mut parts = ["_bucket", "_sum", "_count"].into_iter();
            let is_served = served.contains(name)
                || parts.any(|part| {
                    name.strip_suffix(part)
                        .is_some_and(|it| served.contains(it))
                });
            assert!(is_served, "{file}: no program serves {name}");
        }
    }
}
