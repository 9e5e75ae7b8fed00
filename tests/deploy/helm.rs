//! Tests the chart as the real Helm renders it.

use std::process::Command;

use infinicache_manifests::hosts;
use serde_json::{Value, json};

use crate::{kustomize::one, outside, repository};

#[test]
fn user_tolerations_precede_the_defaults() {
    let own = json!({ "key": "dedicated", "operator": "Exists" });
    for (value, before) in [(json!([]), 0), (Value::Null, 0), (json!([own]), 1)] {
        let mut helm = Command::new("helm");
        helm.arg("template").arg(repository("deploy/chart"));
        let output = outside::run(helm.arg(format!("--set-json=tolerations={value}")));
        assert!(output.status.success(), "{}", outside::output_text(&output));
        let text = String::from_utf8(output.stdout).unwrap();
        let all: Vec<Value> = serde_saphyr::from_multiple(&text).unwrap();
        for name in ["infinicache-operator", "infinicache-doorman"] {
            let pod = &one(&all, "Deployment", name)["spec"]["template"]["spec"];
            let (users, ours) = pod["tolerations"].as_array().unwrap().split_at(before);
            assert!(users.iter().all(|it| *it == own));
            assert_eq!(json!(ours), hosts::tolerations());
        }
    }
}
