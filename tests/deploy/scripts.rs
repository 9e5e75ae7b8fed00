//! Tests the parts of `tests/cluster/run` that need no cluster.

use std::{fs, process::Command};

use infinicache_wire::PROTOCOL_VERSION;

use crate::{outside, repository};

#[test]
fn script_fails_without_kubeconfig() {
    let mut script = Command::new(repository("tests/cluster/run"));
    let output = outside::run(script.env_remove("KUBECONFIG"));
    assert_eq!(output.status.code(), Some(2));
    assert!(outside::output_text(&output).contains("KUBECONFIG"));
}

#[test]
fn script_has_the_current_versions() {
    let text = fs::read_to_string(repository("tests/cluster/run")).unwrap();
    let version = format!("\nversion={}\n", env!("CARGO_PKG_VERSION"));
    assert!(text.contains(&version));
    assert!(text.contains(&format!("\nprotocol={PROTOCOL_VERSION}\n")));
}
