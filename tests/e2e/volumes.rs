//! Calls the CSI plug-in as a kubelet does, with real mounts and a real cache.
//!
//! The tests are in `tests/clients/volumes`. They use the debug build of the plug-in, which the workspace's tests build.

use crate::python;

/// Runs the tests in a Python module.
fn run(name: &str) {
    python::run_module("python3", &format!("volumes {name}"));
}

#[test]
fn all_python_tests_have_wrappers() {
    python::assert_all_tests_have_wrappers("volumes", include_str!("volumes.rs"));
}

#[test]
fn calls() {
    run("test_calls");
}

#[test]
fn cluster() {
    run("test_cluster");
}

#[test]
fn copies() {
    run("test_copies");
}

#[test]
fn crashes() {
    run("test_crashes");
}

#[test]
fn hub() {
    run("test_hub");
}

#[test]
fn reboots() {
    run("test_reboots");
}

#[test]
fn tenants() {
    run("test_tenants");
}
