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
