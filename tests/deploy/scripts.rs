//! Tests the parts of scripts that need no cluster or build.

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

/// The clone has only two scripts, so nothing is built or installed even without the refusal.
#[test]
fn wheel_check_refuses_a_shallow_clone() {
    let steps = "clone=$(mktemp -d) && trap 'rm -rf \"$clone\"' EXIT && cd \"$clone\" \
        && touch Cargo.toml && mkdir scripts \
        && cp \"$0/check-wheel\" \"$0/common.sh\" scripts && git init --quiet \
        && git -c user.name=test -c user.email=test@example.com commit --quiet --allow-empty -m first \
        && git rev-parse HEAD >.git/shallow && scripts/check-wheel";
    let mut shell = Command::new("sh");
    shell.args(["-c", steps]).arg(repository("scripts"));
    let output = outside::run(&mut shell);
    let text = outside::output_text(&output);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("git fetch --unshallow"), "{text}");
}
