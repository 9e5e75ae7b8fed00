//! Tests `redis-cli`, both in scripts and interactively.

use std::{
    fs,
    fs::File,
    path::{Path, PathBuf},
    process::Stdio,
};

use redis::AsyncCommands;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{Child, Command},
    time,
};

use crate::{
    cluster::{Cluster, WAIT_TIMEOUT},
    values::Value,
};

/// A temporary file that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let name = format!("{}-{name}", std::process::id());
        Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Runs `redis-cli` with `from` as its input, and writes its output to the file `to`.
async fn run(cluster: &Cluster, args: &[&str], from: Stdio, to: &Path) {
    let mut child = Command::new("redis-cli")
        .args(["-p", &cluster.address().port().to_string()])
        .args(args)
        .stdin(from)
        .stdout(File::create(to).unwrap())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let ended = time::timeout(WAIT_TIMEOUT, child.wait()).await.unwrap();
    assert!(ended.unwrap().success(), "{args:?}");
}

#[tokio::test]
async fn large_file_round_trips() {
    let cluster = Cluster::start(|up| up).await;
    let (input, output) = (Scratch::new("input"), Scratch::new("output"));
    let value = Value::new(1, 64 << 20);
    fs::write(&input.0, value.bytes()).unwrap();
    let file = File::open(&input.0).unwrap();
    run(&cluster, &["-x", "SET", "file"], file.into(), &output.0).await;
    assert_eq!(fs::read_to_string(&output.0).unwrap(), "OK\n");

    run(
        &cluster,
        &["--raw", "GET", "file"],
        Stdio::null(),
        &output.0,
    )
    .await;
    let got = fs::read(&output.0).unwrap();
    // redis-cli appends a newline.
    let (end, got) = got.split_last().unwrap();
    assert_eq!(*end, b'\n');
    value.assert_is(got);
}

/// Runs `redis-cli` with `input` on stdin, and returns its output.
async fn printed(cluster: &Cluster, args: &[&str], input: &str) -> String {
    let (from, to) = (Scratch::new("asked"), Scratch::new("printed"));
    fs::write(&from.0, input).unwrap();
    run(cluster, args, File::open(&from.0).unwrap().into(), &to.0).await;
    fs::read_to_string(&to.0).unwrap()
}

#[tokio::test]
async fn pipe_bigkeys_memkeys_and_scan_work() {
    let cluster = Cluster::start(|up| up).await;
    // Twice as many keys as redis-cli requests in one batch.
    let sets: String = (0..2000)
        .map(|it| format!("SET key:{it} {it}\r\n"))
        .collect();
    let piped = printed(&cluster, &["--pipe"], &sets).await;
    assert!(piped.contains("errors: 0, replies: 2000"), "{piped}");
    let long = Value::new(1, 3 << 20).bytes();
    let () = cluster.redis().await.set("long", long).await.unwrap();

    let big = printed(&cluster, &["--bigkeys"], "").await;
    assert!(big.contains("Sampled 2001 keys"), "{big}");
    assert!(big.contains(r#"'"long"' has 3145728 bytes"#), "{big}");
    let heavy = printed(&cluster, &["--memkeys"], "").await;
    assert!(
        heavy.contains(r#"Biggest string found '"long"'"#),
        "{heavy}"
    );
    let found = printed(&cluster, &["--scan", "--pattern", "key:1??"], "").await;
    assert_eq!(found.lines().count(), 100);

    assert_eq!(
        printed(&cluster, &["-n", "3", "SET", "a", "b"], "").await,
        "OK\n"
    );
    assert_eq!(printed(&cluster, &["-n", "3", "DBSIZE"], "").await, "1\n");
    assert_eq!(printed(&cluster, &["-n", "4", "DBSIZE"], "").await, "0\n");
}

/// A program that runs in a pseudo-terminal. It is killed on drop.
struct Terminal {
    child: Child,
    /// The output since the last match.
    output: Vec<u8>,
}

impl Terminal {
    fn open(program: &str) -> Self {
        let child = Command::new("script")
            // Without a width, the program would query the terminal for it.
            .args(["-qec", &format!("stty cols 120; exec {program}")])
            .arg("/dev/null")
            .env("TERM", "xterm")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let output = Vec::new();
        Self { child, output }
    }

    async fn type_keys(&mut self, keys: &str) {
        let keyboard = self.child.stdin.as_mut().unwrap();
        keyboard.write_all(keys.as_bytes()).await.unwrap();
    }

    /// Waits until the program prints `text`.
    async fn wait_for(&mut self, text: &str) {
        let screen = self.child.stdout.as_mut().unwrap();
        let seeing = async {
            loop {
                let mut parts = self.output.windows(text.len());
                if let Some(at) = parts.position(|part| part == text.as_bytes()) {
                    self.output.drain(..at + text.len());
                    return;
                }
                assert_ne!(screen.read_buf(&mut self.output).await.unwrap(), 0);
            }
        };
        let is_seen = time::timeout(WAIT_TIMEOUT, seeing).await.is_ok();
        assert!(
            is_seen,
            "{text:?} not found in: {}",
            self.output.escape_ascii()
        );
    }
}

#[tokio::test]
async fn interactive_mode_has_hints_and_help() {
    let cluster = Cluster::start(|up| up).await;
    let prompt = format!("{}> ", cluster.address());
    let program = format!("redis-cli -p {}", cluster.address().port());
    let mut terminal = Terminal::open(&program);
    for (keys, text) in [
        // redis-cli can know this command only from the server.
        ("delife\t", "DELIFEQ\x1b[0;90;49m key value"),
        ("\x15HELP DELIFEQ\r", "Delete a key if its value is"),
        ("SET a b\r", "\nOK"),
        ("SELECT 3\r", "[3]> "),
    ] {
        if !keys.starts_with('\x15') {
            terminal.wait_for(&prompt).await;
        }
        terminal.type_keys(keys).await;
        terminal.wait_for(text).await;
    }

    let mut stats = Terminal::open(&format!("{program} --stat -i 0.1"));
    stats.wait_for("keys").await;
    stats.wait_for("(+1)").await;
    let mut latency = Terminal::open(&format!("{program} --latency"));
    latency.wait_for("samples)").await;
}
