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
    render_with(values, &[])
}

fn render_with(values: &str, flags: &[&str]) -> Result<Vec<Value>, String> {
    let mut helm = Command::new("helm");
    helm.args(["template", "--namespace", "infinicache-system"])
        .args(flags);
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
    let memory = r#"volumes.medium="memory",volumes.sizeLimit="8Gi""#;
    let more =
        r#"volumes.kubeletDir="/k/",volumes.keepFreePercent=5,volumes.nodeSelector={"gpu":"yes"}"#;
    let all = with(&format!("{memory},{more}")).unwrap();
    let pod = &one(&all, "DaemonSet", "infinicache-csi")["spec"]["template"]["spec"];
    let arguments = [
        "--kubelet-dir=/k",
        "--store-dir=/k/plugins/infinicache.io",
        "--medium=memory",
        "--size-limit=8Gi",
        "--keep-free-percent=5",
    ];
    assert_eq!(
        pod["containers"][0]["args"].as_array().unwrap()[..5],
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
        (memory, "preempts pods"),
        ("volumes.keepFreePercent=0", "from 1 to 99"),
        (r#"volumes.keepFreePercent="20%""#, "from 1 to 99"),
        (
            r#"volumes.startupTaint="a:NoSchedule""#,
            "only the taint's key",
        ),
        (r#"volumes.medium="ssd""#, "expected Disk or Memory"),
        (r#"volumes.sizeLimit="1 gig""#, "such as 200Gi"),
    ] {
        assert!(with(values).unwrap_err().contains(expected), "{values}");
    }
}

/// Returns the resources that the plug-in has any right to.
fn plugin_resources(all: &[Value]) -> Vec<&str> {
    let rules = one(all, "ClusterRole", "infinicache-csi")["rules"]
        .as_array()
        .unwrap();
    let resources = rules
        .iter()
        .flat_map(|rule| rule["resources"].as_array().unwrap());
    resources.map(|name| name.as_str().unwrap()).collect()
}

#[test]
fn volume_plugin_fits_managed_platforms() {
    let pod = |all: &[Value]| {
        one(all, "DaemonSet", "infinicache-csi")["spec"]["template"]["spec"].clone()
    };
    // The values of release 0.4 lack the later ones.
    let plain = render("volumes.enabled=true,volumes.affinity=null,volumes.keepFreePercent=null,volumes.startupTaint=null,volumes.apiServerRanges=null").unwrap();
    assert_eq!(plain, render("volumes.enabled=true").unwrap());
    assert_eq!(
        plugin_resources(&plain),
        ["caches", "pods", "namespaces", "events"]
    );
    let labels = &one(&plain, "CSIDriver", "infinicache.io")["metadata"]["labels"];
    assert_eq!(
        labels["security.openshift.io/csi-ephemeral-volume-profile"],
        "restricted"
    );
    let avoided = pod(&plain)["affinity"].to_string();
    assert!(avoided.contains("fargate") && avoided.contains("virtual-kubelet"));

    let term = json!({ "matchExpressions": [{ "key": "gpu", "operator": "Exists" }] });
    let affinity = json!({ "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] },
    } });
    let values = format!(
        r#"volumes.enabled=true,volumes.affinity={affinity},volumes.startupTaint="example.com/wait",volumes.apiServerRanges=["192.0.2.0/28"]"#
    );
    let all = render_with(&values, &["--api-versions", "security.openshift.io/v1"]).unwrap();
    assert_eq!(pod(&all)["affinity"], affinity);
    let arguments = pod(&all)["containers"][0]["args"].to_string();
    assert!(arguments.contains(r#""--startup-taint=example.com/wait""#));
    assert_eq!(
        plugin_resources(&all)[4..],
        ["securitycontextconstraints", "nodes"]
    );
    one(&all, "ValidatingAdmissionPolicyBinding", "infinicache-csi");
    for version in VERSIONS {
        let (is_valid, said) = validated(&all, version, "platforms");
        assert!(is_valid, "{version}: {said}");
    }
}
