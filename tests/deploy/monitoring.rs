//! Checks that Prometheus accepts the alerts and dashboard queries, and that each alert has a
//! runbook.
//!
//! `tests/e2e/monitoring.rs` checks against a running cache that their metrics exist.

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::{kustomize, outside, repository, scratch::Scratch};

/// Returns the rule groups of the alerts.
fn groups() -> Value {
    let documents = kustomize::documents(&repository("deploy/monitoring/alerts.yaml"));
    documents[0]["spec"]["groups"].clone()
}

/// Returns the dashboards' queries, with Grafana's variables substituted.
fn queries() -> Vec<String> {
    let mut queries = Vec::new();
    for dashboard in ["cache", "nodes"] {
        let path = repository(&format!("deploy/monitoring/dashboards/{dashboard}.json"));
        let dashboard: Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap();
                let query = query.replace("$__rate_interval", "5m");
                queries.push(query.replace("$__range", "1h"));
            }
        }
    }
    queries
}

#[test]
fn prometheus_accepts_all_rules_and_queries() {
    let queries = queries();
    assert!(queries.len() > 20);
    let as_rule = |(number, query): (usize, &String)| json!({ "record": format!("query:{number}"), "expr": query });
    let rules: Vec<Value> = queries.iter().enumerate().map(as_rule).collect();
    let mut groups = groups();
    let all = groups.as_array_mut().unwrap();
    all.push(json!({ "name": "dashboards", "rules": rules }));
    let scratch = Scratch::new("monitoring");
    let file = scratch.0.join("rules.yaml");
    // JSON is YAML too.
    fs::write(&file, json!({ "groups": groups }).to_string()).unwrap();
    let output = outside::run(Command::new("promtool").args(["check", "rules"]).arg(&file));
    assert!(output.status.success(), "{}", outside::output_text(&output));
}

#[test]
fn every_alert_has_a_runbook() {
    let page = fs::read_to_string(repository("docs/guide/alerts.md")).unwrap();
    let explained: Vec<&str> = page
        .lines()
        .filter_map(|it| it.strip_prefix("## "))
        .collect();
    let groups = groups();
    let rules = groups.as_array().unwrap().iter();
    let rules = rules.flat_map(|group| group["rules"].as_array().unwrap());
    let mut alerts = Vec::new();
    for rule in rules {
        let name = rule["alert"].as_str().unwrap();
        let anchor = format!("docs/guide/alerts.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook"], anchor);
        alerts.push(name);
    }
    assert_eq!(alerts, explained);
}

/// Checks at which minutes the alert `name` fires. Each of the `series` has its metric, any labels, and one sample per
/// minute.
fn check_alert(name: &str, series: &[(&str, &str, &str)], firing: &[(u32, bool)]) {
    let groups = groups();
    let mut rules = groups[0]["rules"].as_array().unwrap().iter();
    let rule = rules.find(|it| it["alert"] == name);
    let rule = rule.unwrap();
    let alert = json!({
        "exp_labels": { "namespace": "shop", "severity": rule["labels"]["severity"] },
        "exp_annotations": rule["annotations"],
    });
    let check = |&(minute, fires): &(u32, bool)| {
        let alerts = Vec::from_iter(fires.then_some(&alert));
        json!({ "eval_time": format!("{minute}m"), "alertname": rule["alert"], "exp_alerts": alerts })
    };
    let input = |(metric, labels, values): &(&str, &str, &str)| {
        let series = format!("infinicache_{metric}{{namespace=\"shop\",pod=\"a\",{labels}}}");
        json!({ "series": series, "values": values })
    };
    let test = json!({
        "rule_files": ["rules.yaml"],
        "tests": [{
            "interval": "1m",
            "input_series": series.iter().map(input).collect::<Vec<_>>(),
            "alert_rule_test": firing.iter().map(check).collect::<Vec<_>>(),
        }],
    });
    let scratch = Scratch::new("alerts");
    let rules = json!({ "groups": groups }).to_string();
    fs::write(scratch.0.join("rules.yaml"), rules).unwrap();
    let file = scratch.0.join("test.yaml");
    fs::write(&file, test.to_string()).unwrap();
    let output = outside::run(Command::new("promtool").args(["test", "rules"]).arg(&file));
    let said = outside::output_text(&output);
    assert!(output.status.success(), "{series:?}: {said}");
}

fn check_loss_alert(metric: &str, values: &str, firing: &[(u32, bool)]) {
    let metric = format!("proxy_{metric}");
    check_alert("InfinicacheObjectsLost", &[(&metric, "", values)], firing);
}

#[test]
fn slow_loads_fire_their_alert() {
    const ALERT: &str = "InfinicacheLoadsSlow";
    for (fast_reads, seconds_on_disk, fires) in
        [("0+95x30", "0+1x30", false), ("0+50x30", "0+50x30", true)]
    {
        let firing = [(5, false), (20, fires)];
        for port in ["s3", "mirror"] {
            let metric = format!("proxy_{port}_first_byte_seconds_bucket");
            let series = [
                (&*metric, "le=\"1.024\"", fast_reads),
                (&*metric, "le=\"8.192\"", "0+100x30"),
                (&*metric, "le=\"+Inf\"", "0+100x30"),
            ];
            check_alert(ALERT, &series, &firing);
        }
        let disk = [
            ("node_disk_read_seconds_total", "", seconds_on_disk),
            ("node_disk_reads_total", "", "0+100x30"),
        ];
        check_alert(ALERT, &disk, &firing);
    }
}

#[test]
fn loss_alert_fires_even_for_a_new_series() {
    let for_a_while = [(19, false), (21, true), (33, true), (37, false)];
    for (metric, values) in [
        ("objects_lost_total", "0x19 13x40"),
        ("objects_lost_total", "_x20 13x40"),
        ("objects_lost_total", "0x5 stale _x13 13x40"),
        ("unrecoverable_objects", "_x20 13x40"),
    ] {
        check_loss_alert(metric, values, &for_a_while);
    }
    check_loss_alert("objects_lost_total", "_x20 0x40", &[(21, false)]);
}

#[test]
fn monitors_have_the_kube_prometheus_label() {
    let documents = kustomize::overlay("../monitoring");
    let is_selected = |it: &&Value| it["apiVersion"] == "monitoring.coreos.com/v1";
    let selected: Vec<_> = documents.iter().filter(is_selected).collect();
    assert_eq!(selected.len(), 3);
    for document in selected {
        let release = &document["metadata"]["labels"]["release"];
        assert_eq!(release, "kube-prometheus-stack");
    }
}
