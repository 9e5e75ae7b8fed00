//! The files by which the operator is installed are what the program says they are.
//!
//! `INFINICACHE_WRITE_DOCS=1 cargo test -p infinicache-operator --test install` writes them anew.

use std::{env, fs, path::Path};

use infinicache_operator::install::{self, Installation, chart};
use serde_json::Value;

const HEAD: &str = "# Written by a test: crates/kubernetes/operator/tests/install.rs says how.\n";

fn assert_written(file: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../deploy")
        .join(file);
    let text = format!("{HEAD}{text}");
    if env::var_os("INFINICACHE_WRITE_DOCS").is_some() {
        fs::write(&path, &text).unwrap();
    }
    let there = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        there == text,
        "{file} is not what it should be: write it anew"
    );
}

#[test]
fn what_kustomize_applies_is_what_the_program_says() {
    let crd = chart::yaml(&[install::definition()]).unwrap();
    assert_written("operator/crd.yaml", &crd);
    let operator = chart::yaml(&install::documents(&Installation::default())).unwrap();
    assert_written("operator/operator.yaml", &operator);
}

#[test]
fn what_helm_fills_in_is_what_the_program_says() {
    assert_written("chart/templates/crd.yaml", &chart::crd().unwrap());
    assert_written("chart/templates/operator.yaml", &chart::operator().unwrap());
    let values = serde_saphyr::to_string(&chart::values()).unwrap();
    assert_written("chart/values.yaml", &values);
}

/// What Helm makes of a template, as far as ours go: values are put in, as texts or as JSON.
fn rendered(template: &str) -> Vec<Value> {
    let values = chart::values();
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once("{{ ") {
        let (expression, after) = after.split_once(" }}").unwrap();
        let value = match expression.strip_prefix("toJson .Values.") {
            Some(name) => values[name].to_string(),
            None if expression.starts_with("concat ") => {
                assert_eq!(values["tolerations"], serde_json::json!([]));
                expression.split('`').nth(1).unwrap().to_owned()
            }
            None if expression == ".Release.Namespace" => install::NAMESPACE.into(),
            None => {
                let name = expression.strip_prefix(".Values.").unwrap();
                values[name].as_str().unwrap().to_owned()
            }
        };
        text += before;
        text += &value;
        rest = after;
    }
    text += rest;
    serde_saphyr::from_multiple(&text).unwrap()
}

/// A document without the fields that are empty.
fn lean(mut document: Value) -> Value {
    fn prune(value: &mut Value) {
        if let Value::Object(fields) = value {
            fields.values_mut().for_each(prune);
            fields.retain(|_, value| {
                !value.is_null()
                    && *value != serde_json::json!({})
                    && *value != serde_json::json!([])
            });
        } else if let Value::Array(items) = value {
            items.iter_mut().for_each(prune);
        }
    }
    prune(&mut document);
    document
}

#[test]
fn both_ways_install_the_same() {
    let by_kustomize = install::documents(&Installation::default());
    let by_helm = rendered(&chart::operator().unwrap());
    assert_eq!(by_helm.len(), by_kustomize.len());
    for (mut helm, kustomize) in by_helm.into_iter().zip(by_kustomize) {
        let annotations = helm["metadata"]["annotations"].as_object_mut();
        let policy = annotations.and_then(|it| it.remove("helm.sh/resource-policy"));
        let name = helm["metadata"]["name"].as_str().unwrap();
        // Caches need everything but the operator itself.
        assert_eq!(policy.is_none(), name.starts_with(install::NAME), "{name}");
        assert_eq!(lean(helm), lean(kustomize));
    }
    let mut definition = rendered(&chart::crd().unwrap()).remove(0);
    let kept = definition["metadata"]["annotations"].take();
    assert_eq!(kept["helm.sh/resource-policy"], "keep");
    definition["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("annotations");
    assert_eq!(definition, install::definition());
}

#[test]
fn operator_and_doorman_survive_the_loss_of_a_host() {
    let all = install::documents(&Installation::default());
    let deployments: Vec<_> = all.iter().filter(|it| it["kind"] == "Deployment").collect();
    assert_eq!(deployments.len(), 2);
    for deployment in deployments {
        let spec = &deployment["spec"];
        let pod = &spec["template"]["spec"];
        assert_eq!(spec["replicas"], 2);
        let spread = &pod["topologySpreadConstraints"][0];
        assert_eq!(spread["topologyKey"], "kubernetes.io/hostname");
        assert_eq!(spread["labelSelector"], spec["selector"]);
        let seconds = [0, 1].map(|index| &pod["tolerations"][index]["tolerationSeconds"]);
        assert_eq!(seconds, [10, 10]);
    }
}
