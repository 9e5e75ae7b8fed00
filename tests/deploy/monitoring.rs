//! Alerts and dashboards: Prometheus takes what they ask, and each alert is explained.
//!
//! That there are the metrics which they name is tested on a running cache (`tests/e2e/monitoring`).

use std::{fs, process::Command};

use serde_json::{Value, json};

use crate::{kustomize, outside, repository, scratch::Scratch};

/// The groups of the alerts.
fn groups() -> Value {
    let documents = kustomize::documents(&repository("deploy/monitoring/alerts.yaml"));
    documents[0]["spec"]["groups"].clone()
}

/// What the dashboards ask, with what Grafana fills in.
fn questions() -> Vec<String> {
    let mut questions = Vec::new();
    for dashboard in ["cache", "nodes"] {
        let path = repository(&format!("deploy/monitoring/dashboards/{dashboard}.json"));
        let dashboard: Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let question = target["expr"].as_str().unwrap();
                let question = question.replace("$__rate_interval", "5m");
                questions.push(question.replace("$__range", "1h"));
            }
        }
    }
    questions
}

#[test]
fn prometheus_takes_all_rules_and_questions() {
    let questions = questions();
    assert!(questions.len() > 20);
    let as_rule = |(number, question): (usize, &String)| json!({ "record": format!("question:{number}"), "expr": question });
    let rules: Vec<Value> = questions.iter().enumerate().map(as_rule).collect();
    let mut groups = groups();
    let all = groups.as_array_mut().unwrap();
    all.push(json!({ "name": "dashboards", "rules": rules }));
    let scratch = Scratch::new("monitoring");
    let file = scratch.0.join("rules.yaml");
    // JSON is YAML too.
    fs::write(&file, json!({ "groups": groups }).to_string()).unwrap();
    let output = outside::run(Command::new("promtool").args(["check", "rules"]).arg(&file));
    assert!(output.status.success(), "{}", outside::said(&output));
}

#[test]
fn a_page_says_what_to_do_about_each_alert() {
    let page = fs::read_to_string(repository("docs/alerts.md")).unwrap();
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
        let anchor = format!("docs/alerts.md#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook"], anchor);
        alerts.push(name);
    }
    assert_eq!(alerts, explained);
}

/// Checks at which minutes `InfinicacheObjectsLost` fires for one sample a minute of a metric.
fn check_loss_alert(metric: &str, values: &str, firing: &[(u32, bool)]) {
    let groups = groups();
    let mut rules = groups[0]["rules"].as_array().unwrap().iter();
    let rule = rules.find(|it| it["alert"] == "InfinicacheObjectsLost");
    let rule = rule.unwrap();
    let alert = json!({
        "exp_labels": { "namespace": "shop", "severity": "critical" },
        "exp_annotations": rule["annotations"],
    });
    let check = |&(minute, fires): &(u32, bool)| {
        let alerts = Vec::from_iter(fires.then_some(&alert));
        json!({ "eval_time": format!("{minute}m"), "alertname": rule["alert"], "exp_alerts": alerts })
    };
    let series = format!("infinicache_proxy_{metric}{{namespace=\"shop\",pod=\"a\"}}");
    let test = json!({
        "rule_files": ["rules.yaml"],
        "tests": [{
            "interval": "1m",
            "input_series": [{ "series": series, "values": values }],
            "alert_rule_test": firing.iter().map(check).collect::<Vec<_>>(),
        }],
    });
    let scratch = Scratch::new("alerts");
    let rules = json!({ "groups": groups }).to_string();
    fs::write(scratch.0.join("rules.yaml"), rules).unwrap();
    let file = scratch.0.join("test.yaml");
    fs::write(&file, test.to_string()).unwrap();
    let output = outside::run(Command::new("promtool").args(["test", "rules"]).arg(&file));
    let said = outside::said(&output);
    assert!(output.status.success(), "{metric} {values}: {said}");
}

#[test]
fn a_loss_raises_an_alert_for_a_while_even_if_its_series_begins_with_it() {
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
fn monitors_and_rules_have_the_label_that_kube_prometheus_stack_selects() {
    let documents = kustomize::overlay("../monitoring");
    let is_selected = |it: &&Value| it["apiVersion"] == "monitoring.coreos.com/v1";
    let selected: Vec<_> = documents.iter().filter(is_selected).collect();
    assert_eq!(selected.len(), 3);
    for document in selected {
        let release = &document["metadata"]["labels"]["release"];
        assert_eq!(release, "kube-prometheus-stack");
    }
}
