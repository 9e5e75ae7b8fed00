//! Tests of `up --password-file` and `up --acl-file`.

use std::{
    fs,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time,
};

use crate::{Cache, DEADLINE, Shell, ports, scratch};

#[tokio::test]
async fn every_proxy_requires_the_password() {
    let directory = scratch("password");
    fs::write(directory.join("password"), "s3cret\n").unwrap();
    let flags = ["--password-file", "password", "--proxies", "2"];
    let cache = Cache::start(directory, &flags).await;
    cache.write("file", b"value");
    let login = "--password-file password --db 12";
    cache.succeeds(&format!("put key file {login}")).await;

    let (host, port) = cache.server.split_once(':').unwrap();
    let port: u16 = port.parse().unwrap();
    for port in [port, port + 10] {
        let server = format!("--server {host}:{port}");
        let stderr = cache.fails(&format!("ls {server}"), 5).await;
        assert!(stderr.contains("NOAUTH"), "{stderr}");
        assert_eq!(cache.keys(&format!("ls {server} {login}")).await, ["key"]);
        assert_eq!(
            cache.succeeds(&format!("get key {server} {login}")).await,
            b"value"
        );
    }
    cache
        .succeeds(&format!(
            "bench --size 1KiB --keys 1 -n 1 --warm-up 0s -q {login}"
        ))
        .await;
}

/// Returns whether the cache is hibernating: only then is `PING` answered without a password.
async fn is_hibernating(server: &str) -> bool {
    let mut stream = BufReader::new(TcpStream::connect(server).await.unwrap());
    let mut reply = String::new();
    // The connection breaks if the proxy stops at this moment.
    let _ = stream.write_all(b"PING\r\n").await;
    let _ = time::timeout(DEADLINE, stream.read_line(&mut reply))
        .await
        .unwrap();
    reply.starts_with("+PONG")
}

#[tokio::test]
async fn password_is_required_after_hibernation() {
    let directory = scratch("password-hibernation");
    fs::write(directory.join("password"), "s3cret").unwrap();
    let flags = "--password-file password --hibernate-after 1s --idle-window 1s";
    let cache = Cache::start(directory, &flags.split(' ').collect::<Vec<_>>()).await;
    let deadline = Instant::now() + DEADLINE;
    while !is_hibernating(&cache.server).await {
        assert!(Instant::now() < deadline, "still awake");
        time::sleep(Duration::from_millis(100)).await;
    }
    let stderr = cache.fails("ls", 5).await;
    assert!(stderr.contains("NOAUTH"), "{stderr}");
    cache.succeeds("ls --password-file password --db 12").await;
}

#[tokio::test]
async fn users_and_tenants_see_only_their_keys() {
    let directory = scratch("acl");
    let users = "user default off\n\
                 user admin on >pw ~* +@all\n\
                 user app on >pw ~app:* +@read +select\n\
                 user acme on >pw ~* +@all prefix=acme:\n";
    fs::write(directory.join("users"), users).unwrap();
    let cache = Cache::start(directory, &["--acl-file", "users"]).await;
    cache.write("pw", b"pw");
    let [admin, app, acme] =
        ["admin", "app", "acme"].map(|user| format!("--user {user} --password-file pw --db 2"));
    cache.fails("ls", 5).await;
    for key in ["acme:k", "app:k"] {
        cache.succeeds(&format!("put {key} pw {admin}")).await;
    }
    let listed = cache.text(&format!("ls {app}")).await;
    assert_eq!(listed, "           ?  acme:k\n           2  app:k\n");
    assert_eq!(cache.text(&format!("ls {acme}")).await, "           2  k\n");
    assert_eq!(cache.succeeds(&format!("get k {acme}")).await, b"pw");
    assert_eq!(
        cache.text(&format!("del --all {acme}")).await,
        "deleted 1 key\n"
    );
    assert_eq!(cache.keys(&format!("ls {admin}")).await, ["app:k"]);

    for number in 0..20 {
        cache.write(&format!("tree/{number}"), b"x");
    }
    let stderr = cache.fails(&format!("put t tree {acme}"), 5).await;
    assert!(stderr.contains("no tenant prefix"), "{stderr}");
    assert!(
        stderr.contains("did not transfer the remaining 12"),
        "{stderr}"
    );
}

#[tokio::test]
async fn up_rejects_invalid_access_files() {
    let [port, admin] = ports();
    let shell = Shell {
        server: format!("127.0.0.1:{port}"),
        directory: scratch("access-files"),
    };
    shell.write("blank", b" \n");
    shell.write("password", b"s3cret");
    shell.write("invalid", b"user default on +nosuch");
    let up = format!("up --nodes 3 --data 2 --parity 1 --port {port} --admin-port {admin}");
    for (flags, reason) in [
        ("--password-file missing", "--password-file missing: "),
        ("--password-file blank", "empty"),
        ("--password-file /dev/null", "not a regular file"),
        ("--acl-file missing", "--acl-file missing: "),
        ("--acl-file blank", "no users"),
        ("--acl-file invalid", "line 1"),
        ("--acl-file invalid --password-file password", "both"),
    ] {
        let stderr = shell.fails(&format!("{up} {flags}"), 1).await;
        assert!(stderr.contains(reason), "{flags}: {stderr}");
    }
}
