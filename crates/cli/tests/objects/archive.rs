//! Tests of `doctor --archive`.

use std::{collections::BTreeMap, fs, io};

use flate2::read::GzDecoder;

use crate::{Shell, ports, scratch};

/// Returns the text of each file in the archive `report.tar.gz`, by name.
fn unpack(shell: &Shell) -> BTreeMap<String, String> {
    let bytes = shell.read("report.tar.gz");
    let mut archive = tar::Archive::new(GzDecoder::new(&bytes[..]));
    let files = archive.entries().unwrap().map(|entry| {
        let entry = entry.unwrap();
        let path = entry.path().unwrap().display().to_string();
        let name = path.strip_prefix("infinicache-doctor/").unwrap().to_owned();
        (name, io::read_to_string(entry).unwrap())
    });
    files.collect()
}

#[tokio::test]
async fn archive_has_the_state_but_no_secret_or_content() {
    let [port, admin, s3] = ports();
    let shell = Shell {
        server: format!("redis://:planted-password@127.0.0.1:{port}"),
        directory: scratch("archive"),
    };
    shell.write("password", b"planted-password");
    shell.write("keys", b"planted-id planted-key *:write");
    shell.write("value", b"planted-content");
    shell.write(
        "policies",
        b"web/* origin=http://127.0.0.1:1/{key}?signature=planted-query\n",
    );
    let run = async |line: &str| {
        let mut command = shell.command(line);
        command
            .env("TMPDIR", &shell.directory)
            .env("HF_TOKEN", "planted-token")
            .env("INFINICACHE_SECRET", "planted-secret-of-the-pool")
            .env("INFINICACHE_ACCESS_KEY_ID", "planted-id")
            .env("INFINICACHE_SECRET_ACCESS_KEY", "planted-key");
        command.output().await.unwrap()
    };
    let up = run(&format!(
        "up --detach --log debug,infinicache_access=trace --nodes 3 --data 2 --parity 1 --port {port} --admin-port {admin} \
         --s3-port {s3} --bucket scratch --password-file password --s3-keys-file keys --policy-file policies"
    ))
    .await;
    let put = run("put s3://scratch/a value").await;
    run("get web/a --timeout 1s").await;
    let doctor = format!(
        "doctor --server 127.0.0.1:{port} --password-file password --archive report.tar.gz"
    );
    let written = run(&format!("{doctor} --admin-port {admin}")).await;
    // Before any assertion, so that a failure leaves no cache behind.
    run(&format!("down --port {port}")).await;
    assert!(
        up.status.success() && put.status.success(),
        "{up:?} {put:?}"
    );
    assert!(
        fs::exists(shell.directory.join("report.tar.gz")).unwrap(),
        "{written:?}"
    );

    let files = unpack(&shell);
    let log = format!("up-{port}.log");
    for (name, text) in [
        ("command.txt", env!("CARGO_PKG_VERSION")),
        ("findings.txt", "bucket scratch"),
        (
            "cache-0/info.txt",
            "origin=http://127.0.0.1:1/{key}?REDACTED",
        ),
        ("cache-0/metrics.txt", "infinicache_proxy_objects"),
        ("cache-0/pool.json", "parity"),
        ("cache-0/report.json", "scratch"),
        (&log, "DEBUG"),
        (&log, "path=\"/scratch/a\" status=200"),
    ] {
        assert!(
            files.get(name).is_some_and(|it| it.contains(text)),
            "{name}: {:?}",
            files.keys()
        );
    }
    for (name, text) in &files {
        assert_eq!(
            text.lines().find(|line| line.contains("planted")),
            None,
            "{name}"
        );
    }

    // The log outlives the cache.
    assert_eq!(run(&doctor).await.status.code(), Some(1));
    let files = unpack(&shell);
    assert!(files.contains_key(&log) && files.contains_key("cache.error"));
}
