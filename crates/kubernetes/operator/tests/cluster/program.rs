//! Tests the operator binary: it connects to the API server, reconciles, and exits on SIGTERM.

use std::{fs, path::Path, process::Command, time::Duration};

use infinicache_operator::kinds::Kind;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::time;

use crate::world::World;

const PROGRAM: &str = env!("CARGO_BIN_EXE_infinicache-operator");

#[test]
fn prints_help_and_reports_missing_kubeconfig() {
    let help = Command::new(PROGRAM).arg("--help").output().unwrap();
    assert!(String::from_utf8_lossy(&help.stdout).contains("--cache-version"));
    let mut lost = Command::new(PROGRAM);
    let lost = lost.env("KUBECONFIG", "/nonexistent").output().unwrap();
    assert!(!lost.status.success());
    let stderr = String::from_utf8_lossy(&lost.stderr).into_owned();
    assert!(
        stderr.contains("run in a pod or provide a kubeconfig"),
        "{stderr}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconciles_over_http_and_exits_on_sigterm() {
    let world = World::new();
    let server = format!("http://{}", world.api.serve().await);
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "it", "cluster": { "server": server } }],
        "users": [{ "name": "it", "user": {} }],
        "contexts": [{ "name": "it", "context": { "cluster": "it", "user": "it" } }],
        "current-context": "it",
    });
    let name = format!("{}-kubeconfig", std::process::id());
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::write(&file, kubeconfig.to_string()).unwrap();
    let mut program = tokio::process::Command::new(PROGRAM)
        .env("KUBECONFIG", &file)
        .env("INFINICACHE_LOG", "warn")
        .env("INFINICACHE_ADMIN_PORT", "0")
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    world.write("media", json!({}));
    let made = async {
        // Pod addresses are unroutable here, so the operator gets no report.
        while world
            .condition("media", "Ready")
            .is_none_or(|it| it[1] != "Unobserved")
        {
            time::sleep(Duration::from_millis(50)).await;
            world.act();
        }
    };
    time::timeout(Duration::from_secs(120), made).await.unwrap();
    assert_eq!(world.names(Kind::NODE).len(), 3);
    let pid = Pid::from_raw(program.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let ended = time::timeout(Duration::from_secs(60), program.wait()).await;
    assert!(ended.unwrap().unwrap().success());
    fs::remove_file(&file).unwrap();
}
