//! Runs huggingface_hub, transformers, Ollama, skopeo and containerd through the mirrors, against
//! local upstreams.
//!
//! The tests and their servers are in `tests/clients/mirrors`. `scripts/install-tools` installs the
//! programs and the model that they need.

use crate::python;

/// Runs the tests in a Python module or class.
fn run(name: &str) {
    run_with("python3", name);
}

fn run_with(interpreter: &str, name: &str) {
    python::run_tests(interpreter, &format!("mirrors.{name}"));
}

#[test]
fn all_python_tests_have_wrappers() {
    python::assert_all_tests_have_wrappers("mirrors", include_str!("mirrors.rs"));
}

#[test]
fn hub() {
    run("test_hub");
}

#[test]
fn hub_rules() {
    run("test_hub_rules");
}

#[test]
fn hub_requests() {
    run("test_hub_requests");
}

#[test]
fn hub_errors() {
    run("test_hub_errors");
}

#[test]
fn hub_login() {
    run("test_hub_login");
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
fn disks() {
    run("test_disks");
}

#[test]
fn pinned_outages() {
    run("test_pinned_outages");
}

#[test]
fn cached() {
    run("test_cached");
}

#[test]
fn preload() {
    run("test_preload");
}

#[test]
fn hub_origin() {
    run_with(python::WITH_BOTO3, "test_hub_origin");
}

#[test]
fn warm() {
    run("test_warm");
}

#[test]
fn table_of_names() {
    run("test_names.Table");
}

#[test]
fn commands_with_names() {
    run("test_names.Commands");
}

#[test]
fn surprising_names() {
    run("test_names.Surprises");
}

#[test]
fn partial_sources() {
    run("test_partial_sources");
}

#[test]
fn links() {
    run("test_hub_limits.Links");
}

#[test]
fn figures() {
    run("test_figures");
}

#[test]
fn settings_that_slow_loads() {
    run("test_slow_loads.Settings");
}

mod long {
    #[test]
    fn timing_of_slow_loads() {
        super::run("test_slow_loads.Timing");
    }

    #[test]
    fn documents() {
        super::run("test_hub_limits.Documents");
    }
}
