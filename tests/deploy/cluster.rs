//! Runs `tests/cluster/run` against a fake cluster in which every request takes effect immediately.
//!
//! `cluster/bin` has fakes of the programs that reach a cluster, including a `kubectl` that fails
//! where the real one does. Its `sleep` rejects long waits, which the script must not need here. The
//! scenarios require a real cluster, and are skipped because `PYTHON_IMAGE` is not set.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Output},
};

use crate::{outside, repository, scratch::Scratch};

/// Returns the directory of the fake programs.
fn programs() -> PathBuf {
    repository("tests/deploy/cluster/bin")
}

/// A fake cluster, whose state is a directory.
struct Cluster(Scratch);

impl Cluster {
    fn new(name: &str) -> Self {
        Self(Scratch::new(name))
    }

    /// Creates a cluster on which the cache is already installed.
    fn with_nodes(name: &str) -> Self {
        let cluster = Self::new(name);
        fs::write(cluster.0.0.join("nodes"), "").unwrap();
        cluster
    }

    fn script(&self) -> Command {
        let path = env::var("PATH").unwrap();
        let mut script = Command::new(repository("tests/cluster/run"));
        script
            .env("PATH", format!("{}:{path}", programs().display()))
            .env("CLUSTER", &self.0.0)
            .env("NODES", "14")
            .env("KUBECONFIG", "of-no-cluster")
            .env("SIZES", "10 2000")
            .env("OUTAGE_SECONDS", "0")
            .env_remove("PYTHON_IMAGE")
            .env_remove("RUNTIME")
            .env_remove("NAMESPACE");
        script
    }

    /// Returns the `kubectl` calls, one per line.
    fn calls(&self) -> String {
        fs::read_to_string(self.0.0.join("calls")).unwrap()
    }
}

fn checked_output(output: &Output, should_succeed: bool) -> String {
    let said = outside::output_text(output);
    assert_eq!(output.status.success(), should_succeed, "{said}");
    said
}

/// Asserts that the first occurrences of the `expected` texts are in that order.
fn assert_in_order(said: &str, expected: &[&str]) {
    let places = expected.iter().map(|text| said.find(text));
    let places: Option<Vec<usize>> = places.collect();
    assert!(places.is_some_and(|it| it.is_sorted()), "{said}");
}

#[test]
fn all_steps_pass_on_a_healthy_cluster() {
    let cluster = Cluster::new("all-steps");
    let said = checked_output(&outside::run(&mut cluster.script()), true);
    assert!(
        said.contains("done: install values doctor pods rolling"),
        "{said}"
    );
    // The proxy's downtime is reported before the wait for revisions, which would inflate it.
    let upgraded = &said[said.find("== upgraded").unwrap()..];
    assert_in_order(
        upgraded,
        &[
            "the proxy is ready again, after",
            "infinicache-node-0 has a new revision",
        ],
    );
}

#[test]
fn only_the_pods_runtime_runs_without_knative() {
    let cluster = Cluster::new("runtime");
    let mut script = cluster.script();
    script
        .env("REFUSES", "get crd *")
        .args(["install", "operator", "host"]);
    let said = checked_output(&outside::run(&mut script), false);
    assert!(said.contains("set RUNTIME=Pods"), "{said}");
    let said = checked_output(&outside::run(script.env("RUNTIME", "Pods")), true);
    assert!(said.contains("skipped: install host\n"), "{said}");
}

#[test]
fn pod_list_larger_than_a_pipe_buffer_works() {
    let cluster = Cluster::with_nodes("long-list");
    let output = outside::run(cluster.script().env("NODES", "4000").arg("refused"));
    let said = checked_output(&output, true);
    assert!(
        said.contains("a wake without the secret is refused"),
        "{said}"
    );
}

#[test]
fn failed_step_prints_its_name_and_diagnostics() {
    for (refused, step, expected) in [
        ("patch *", "rolling", "FAILED: rolling ended with status 1"),
        (
            "wait ksvc *",
            "install",
            "FAILED: not in time: every node's Service is ready",
        ),
    ] {
        let cluster = Cluster::with_nodes(step);
        let output = outside::run(cluster.script().env("REFUSES", refused).arg(step));
        let said = checked_output(&output, false);
        let diagnostics = [
            "infinicache-node-13 ",
            "infinicache-node-13-00001-deployment-abc ",
            "FailedMount",
            "fake proxy log",
        ];
        for text in [&[expected], &diagnostics[..]].concat() {
            assert!(said.contains(text), "{text}: {said}");
        }
    }
}

#[test]
fn script_uses_the_given_namespace() {
    let cluster = Cluster::new("namespace");
    let output = outside::run(cluster.script().env("NAMESPACE", "other"));
    checked_output(&output, true);
    let calls = cluster.calls();
    let elsewhere = [
        "other: ",
        "other-clients: ",
        "other-cache: ",
        "infinicache-system: ",
        "default: ",
    ];
    assert!(
        calls
            .lines()
            .all(|it| elsewhere.iter().any(|namespace| it.starts_with(namespace))),
        "{calls}"
    );
    let output = outside::run(cluster.script().env("NAMESPACE", "other").arg("install"));
    checked_output(&output, true);
    let overlay = fs::read_to_string(cluster.0.0.join("kustomization.yaml")).unwrap();
    assert!(overlay.contains("\nnamespace: other\n"), "{overlay}");
}
