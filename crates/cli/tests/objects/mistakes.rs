//! Tests that a common mistake gets its remedy.

use std::fs;

use crate::{Cache, ports, scratch};

/// Starts a cache with a password, an access key, and the buckets `scratch` and `saved`. Only `saved` has an origin.
async fn protected_cache(name: &str) -> Cache {
    let directory = scratch(name);
    fs::create_dir(directory.join("origin")).unwrap();
    fs::write(directory.join("password"), "s3cret").unwrap();
    fs::write(directory.join("keys"), "id local-secret *:write").unwrap();
    let [s3_port, _] = ports();
    let flags = [
        "--password-file=password",
        "--s3-keys-file=keys",
        "--bucket=scratch",
        &format!(
            "--bucket=saved=file://{}/origin,write=through",
            directory.display()
        ),
        &format!("--s3-port={s3_port}"),
    ];
    Cache::start(directory, &flags).await
}

/// Runs a command line with the access key, and returns its exit status and all its output.
async fn with_key(cache: &Cache, line: &str) -> (i32, String) {
    let mut command = cache.command(line);
    command
        .env("INFINICACHE_ACCESS_KEY_ID", "id")
        .env("INFINICACHE_SECRET_ACCESS_KEY", "local-secret");
    let output = command.output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[tokio::test]
async fn access_key_deletes_objects_but_changes_an_origin_only_on_request() {
    let cache = protected_cache("del-with-key").await;
    cache.write("file", b"weights");
    for key in ["scratch/one", "scratch/a/b", "scratch/kept", "saved/a/b"] {
        let put = with_key(&cache, &format!("put s3://{key} file")).await;
        assert_eq!(put.0, 0, "{put:?}");
    }
    for (line, status, text) in [
        ("del s3://scratch/one", 0, ""),
        ("del scratch/one", 3, "no such key"),
        ("del --prefix s3://scratch/a --dry-run", 0, "scratch/a/b"),
        ("del --prefix s3://scratch/a/", 0, "deleted 1 object"),
        ("del s3://saved/a/b", 2, "it has an origin"),
        ("del --prefix saved/a/", 2, "it has an origin"),
        ("del s3://scratch/kept s3://saved/a/b", 2, "--origin"),
        ("get s3://scratch/kept", 0, "weights"),
    ] {
        let found = with_key(&cache, line).await;
        assert!(
            found.0 == status && found.1.contains(text),
            "{line}: {found:?}"
        );
    }
    assert_eq!(cache.read("origin/a/b"), b"weights");
}

#[tokio::test]
async fn missing_credential_is_named() {
    let cache = protected_cache("missing-credential").await;
    cache.write("file", b"weights");
    for (variable, lines) in [
        (
            "INFINICACHE_PASSWORD_FILE",
            &["get a", "put a file", "del a", "ls", "pool", "pin ls"][..],
        ),
        (
            "ACCESS_KEY_ID",
            &[
                "get s3://scratch/a",
                "get -r s3://scratch/a out",
                "put s3://scratch/a file",
                "ls s3://scratch/",
                "stat s3://scratch/a",
            ],
        ),
    ] {
        for line in lines {
            let mut command = cache.command(line);
            let output = command.env_remove("AWS_ACCESS_KEY_ID").output().await;
            let stderr = String::from_utf8(output.unwrap().stderr).unwrap();
            assert!(stderr.contains(variable), "{line}: {stderr}");
        }
    }
}

#[tokio::test]
async fn wrong_form_of_a_command_gets_the_right_one() {
    let [port, _] = ports();
    // Nothing asks this hub.
    let flags = [
        "--mirror=huggingface=http://127.0.0.1:1",
        &format!("--mirror-port={port}"),
    ];
    let cache = Cache::start(scratch("wrong-forms"), &flags).await;
    cache.write("model/config.json", b"{}");
    for (line, status, remedy) in [
        ("put ./model s3://a/b", 1, "put s3://a/b ./model"),
        ("pin hf://acme/tiny", 2, "warm --pin"),
        (
            "get https://hub.invalid/acme/tiny/tree/main out",
            3,
            "write hf://acme/tiny\n",
        ),
        (
            "stat https://hub.invalid/datasets/acme/text?row=1",
            3,
            "write hf://datasets/acme/text\n",
        ),
    ] {
        let stderr = cache.fails(line, status).await;
        assert!(stderr.contains(remedy), "{line}: {stderr}");
    }
}
