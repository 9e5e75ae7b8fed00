//! Tests the chart as the real Helm renders it.

use std::process::Command;

use infinicache_manifests::hosts;
use serde_json::{Value, json};

use crate::{
    kustomize::one,
    outside,
    refusals::{VERSIONS, validated},
    repository,
};

/// Returns the chart's objects with these `--set-json` values, or Helm's error.
pub(crate) fn render(values: &str) -> Result<Vec<Value>, String> {
    let mut helm = Command::new("helm");
    helm.args(["template", "--namespace", "infinicache-system"]);
    let output = outside::run(
        helm.arg(repository("deploy/chart"))
            .args(["--set-json", values]),
    );
    if !output.status.success() {
        return Err(outside::output_text(&output));
    }
    Ok(serde_saphyr::from_multiple(str::from_utf8(&output.stdout).unwrap()).unwrap())
}

#[test]
fn user_tolerations_precede_the_defaults() {
    let own = json!({ "key": "dedicated", "operator": "Exists" });
    for (value, before) in [(json!([]), 0), (Value::Null, 0), (json!([own]), 1)] {
        let all = render(&format!("tolerations={value}")).unwrap();
        for name in ["infinicache-operator", "infinicache-doorman"] {
            let pod = &one(&all, "Deployment", name)["spec"]["template"]["spec"];
            let (users, ours) = pod["tolerations"].as_array().unwrap().split_at(before);
            assert!(users.iter().all(|it| *it == own));
            assert_eq!(json!(ours), hosts::tolerations());
        }
    }
}

#[test]
fn one_value_installs_the_volume_plugin() {
    // The second is what `helm upgrade --reuse-values` has from an older release.
    for values in ["tolerations=[]", "volumes=null"] {
        let all = render(values).unwrap();
        assert!(
            all.iter()
                .all(|it| it["metadata"]["name"] != "infinicache-csi")
        );
    }
    let all = render(r#"volumes.enabled=true,image="example.com/infinicache-operator:9""#).unwrap();
    let pod = &one(&all, "DaemonSet", "infinicache-csi")["spec"]["template"]["spec"];
    assert_eq!(
        pod["containers"][0]["image"],
        "example.com/infinicache-csi:9"
    );
    assert_eq!(
        one(&all, "CSIDriver", "infinicache.io")["spec"]["podInfoOnMount"],
        true
    );
    for version in VERSIONS {
        let (is_valid, said) = validated(&all, version, "volumes");
        assert!(is_valid, "{version}: {said}");
    }
}

#[test]
fn volume_values_reach_the_plugin_or_name_their_mistake() {
    let with = |values: &str| render(&format!("volumes.enabled=true,{values}"));
    let all = with(r#"volumes.medium="memory",volumes.sizeLimit="8Gi",volumes.kubeletDir="/k/""#)
        .unwrap();
    let pod = &one(&all, "DaemonSet", "infinicache-csi")["spec"]["template"]["spec"];
    let arguments = [
        "--kubelet-dir=/k",
        "--store-dir=/k/plugins/infinicache.io",
        "--medium=memory",
        "--size-limit=8Gi",
    ];
    assert_eq!(
        pod["containers"][0]["args"].as_array().unwrap()[..4],
        arguments
    );
    assert_eq!(
        pod["containers"][0]["resources"]["requests"]["memory"],
        "8Gi"
    );
    for size in ["0", "500000000000"] {
        let all = json!(with(&format!("volumes.sizeLimit={size}")).unwrap());
        assert!(
            all.to_string()
                .contains(&format!("\"--size-limit={size}\""))
        );
    }
    for (values, expected) in [
        (r#"volumes.medium="Memory""#, "requires volumes.sizeLimit"),
        (r#"volumes.medium="ssd""#, "expected Disk or Memory"),
        (r#"volumes.sizeLimit="1 gig""#, "such as 200Gi"),
    ] {
        assert!(with(values).unwrap_err().contains(expected), "{values}");
    }
}
