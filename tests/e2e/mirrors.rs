//! Runs huggingface_hub, transformers, Ollama, skopeo and containerd through the mirrors, against
//! local upstreams.
//!
//! The tests and their servers are in `tests/clients/mirrors`. `scripts/install-tools` installs the
//! programs and the model that they need.

use std::{path::Path, process::Command};

use crate::outside::{self, output_text};

/// Runs the tests in a Python module.
fn run(module: &str) {
    run_with("python3", module);
}

fn run_with(python: &str, module: &str) {
    let output = outside::run(
        Command::new("timeout")
            .args(["290", python, "-B", "-m", "unittest"])
            .args(["--verbose", "--buffer", &format!("mirrors.{module}")])
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients"))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("INFINICACHE_TEST_BINARY", outside::infinicache()),
    );
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn hub() {
    run("test_hub");
}

#[test]
fn registry() {
    run("test_registry");
}

#[test]
fn permissions() {
    run("test_permissions");
}

#[test]
fn routing() {
    run("test_routing");
}

#[test]
fn own_credentials() {
    run("test_own_credentials");
}

#[test]
fn limits() {
    run("test_limits");
}

#[test]
fn versions() {
    run("test_versions");
}

#[test]
fn failures() {
    run("test_failures");
}

#[test]
fn features() {
    run("test_features");
}

#[test]
fn fetching() {
    run("test_fetching");
}

#[test]
fn upstreams() {
    run("test_upstreams");
}

#[test]
fn ranges() {
    run("test_ranges");
}

#[test]
fn loaders() {
    run("test_loaders");
}

#[test]
fn pins() {
    run("test_pins");
}

#[test]
fn preload() {
    run("test_preload");
}

#[test]
fn hub_origin() {
    let python = concat!(env!("CARGO_TARGET_TMPDIR"), "/../tools/s3/bin/python");
    run_with(python, "test_hub_origin");
}

#[test]
fn warm() {
    run("test_warm");
}

#[test]
fn partial_sources() {
    run("test_partial_sources");
}

#[test]
fn links() {
    run("test_hub_limits.Links");
}

mod long {
    #[test]
    fn documents() {
        super::run("test_hub_limits.Documents");
    }
}
