//! Caches as text.

use std::fmt::Write;

use infinicache_operator::{
    Cache,
    resource::status::{CacheStatus, NodeCounts},
};
use kube::ResourceExt;

use crate::table::{
    Side::{Left, Right},
    table,
};

/// A line for each cache.
pub(super) fn list(caches: &[Cache]) -> String {
    let row = |cache: &Cache| {
        let status = cache.status.clone().unwrap_or_default();
        let ready = status.conditions.iter().find(|it| it.type_ == "Ready");
        let figures = status.figures;
        let number = |number: Option<i64>| number.map_or("-".into(), |it| it.to_string());
        let nodes = status.nodes.map(|nodes| i64::from(nodes.awake));
        [
            cache.namespace().unwrap_or_default(),
            cache.name_any(),
            ready.map_or("Unseen".into(), |it| it.reason.clone()),
            number(nodes),
            cache.spec.nodes.max.to_string(),
            figures.used.unwrap_or("-".into()),
            number(figures.objects),
            number(figures.losses_survivable.map(i64::from)),
        ]
    };
    let rows: Vec<_> = caches.iter().map(row).collect();
    let columns = [
        ("namespace", Left),
        ("name", Left),
        ("status", Left),
        ("awake", Right),
        ("max", Right),
        ("used", Right),
        ("objects", Right),
        ("survives", Right),
    ];
    table(columns, &rows)
}

/// All that is known of a cache.
pub(super) fn status(cache: &Cache) -> String {
    let CacheStatus {
        conditions,
        endpoint,
        version,
        nodes,
        figures,
        ..
    } = cache.status.clone().unwrap_or_default();
    if conditions.is_empty() {
        return "no operator has seen it yet\n".into();
    }
    let mut text = String::new();
    // Writing to a string cannot fail.
    for it in conditions {
        let _ = writeln!(
            text,
            "{:15}  {:7}  {}: {}",
            it.type_, it.status, it.reason, it.message
        );
    }
    let NodeCounts {
        defined,
        awake,
        draining,
    } = nodes.unwrap_or_default();
    let max = cache.spec.nodes.max;
    let nodes = format!("{awake} of {defined} awake, {draining} draining, at most {max}");
    let used = match (figures.used, figures.capacity) {
        (Some(used), Some(capacity)) => format!("{used} of {capacity}"),
        _ => "-".into(),
    };
    for (what, told) in [
        ("endpoint", endpoint.unwrap_or_default()),
        ("version", version.unwrap_or_default()),
        ("nodes", nodes),
        ("used", used),
        ("hit ratio", figures.hit_ratio.unwrap_or("-".into())),
    ] {
        let _ = writeln!(text, "{what:15}  {told}");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cache() -> Cache {
        let document = json!({
            "apiVersion": "infinicache.io/v1alpha1",
            "kind": "Cache",
            "metadata": { "name": "media", "namespace": "acme" },
            "spec": {},
            "status": {
                "endpoint": "media.acme.svc:6379",
                "version": "1.0",
                "nodes": { "defined": 14, "awake": 12, "draining": 0 },
                "used": "8.2Gi",
                "capacity": "10Gi",
                "objects": 41000,
                "lossesSurvivable": 2,
                "hitRatio": "0.93",
                "conditions": [{
                    "type": "Ready",
                    "status": "True",
                    "reason": "Serving",
                    "message": "clients connect to media.acme.svc:6379",
                    "lastTransitionTime": "2026-01-01T00:00:00Z",
                }],
            },
        });
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn a_cache_is_a_line_and_one_that_the_operator_has_not_seen_too() {
        let unseen = Cache::new("new", infinicache_operator::resource::CacheSpec::default());
        let expected = "\
namespace  name   status   awake  max   used  objects  survives
acme       media  Serving     12   14  8.2Gi    41000         2
           new    Unseen       -   14      -        -         -
";
        assert_eq!(list(&[cache(), unseen]), expected);
    }

    #[test]
    fn how_a_cache_is_begins_with_what_is_said_of_it() {
        let expected = "\
Ready            True     Serving: clients connect to media.acme.svc:6379
endpoint         media.acme.svc:6379
version          1.0
nodes            12 of 14 awake, 0 draining, at most 14
used             8.2Gi of 10Gi
hit ratio        0.93
";
        assert_eq!(status(&cache()), expected);
    }
}
