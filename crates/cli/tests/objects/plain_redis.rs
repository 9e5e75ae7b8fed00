//! Tests of commands that are pointed at a Redis server instead of infinicache.

use std::{
    process::Stdio,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    process::Command,
    time,
};

use crate::{Cache, DEADLINE, Shell, ports, scratch};

const BENCH: &str = "bench --size 1KiB --keys 2 -n 4 --warm-up 0s --quiet";

async fn assert_commands_detect_redis(shell: &Shell) {
    shell.write("tree/file", b"value");
    let native = format!("{BENCH} infinicache://{}", shell.server);
    for (line, status) in [
        ("put key tree/file", 5),
        ("put key tree", 5),
        ("get key", 5),
        ("get -r key copy", 5),
        ("ls", 5),
        ("del key", 5),
        ("del --all", 5),
        ("stat key", 5),
        ("pool", 5),
        ("policy", 5),
        ("front --listen 127.0.0.1:0", 5),
        (&native, 5),
    ] {
        let stderr = shell.fails(line, status).await;
        for part in ["plain Redis", "not infinicache", &shell.server] {
            assert!(stderr.contains(part), "{line}: {stderr}");
        }
    }
}

/// Answers `INFO` and the `IC.*` commands as Redis 7 does, and ignores all other lines.
async fn imitate_redis(stream: TcpStream) {
    const INFO: &str = "# Server\r\nredis_version:7.2.4\r\nprocess_id:1\r\n";
    let (reader, mut writer) = stream.into_split();
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let reply = if line == "INFO" {
            format!("${}\r\n{INFO}\r\n", INFO.len())
        } else if line.starts_with("IC.") {
            format!("-ERR unknown command '{line}', with args beginning with: \r\n")
        } else {
            continue;
        };
        let _ = writer.write_all(reply.as_bytes()).await;
    }
}

#[tokio::test]
async fn mock_redis_is_detected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let shell = Shell {
        server: listener.local_addr().unwrap().to_string(),
        directory: scratch("imitated-redis"),
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(imitate_redis(stream));
        }
    });
    assert_commands_detect_redis(&shell).await;

    let cache = Cache::new("beside-redis").await;
    let both = format!("del --all --server {},{}", cache.server, shell.server);
    let stderr = cache.fails(&both, 5).await;
    assert!(
        stderr.contains(&format!("{} is a plain Redis", shell.server)),
        "{stderr}"
    );
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn real_redis_is_detected_and_benchmarked() {
    let [port] = ports();
    let shell = Shell {
        server: format!("127.0.0.1:{port}"),
        directory: scratch("real-redis"),
    };
    let _redis = Command::new("redis-server")
        .args([
            "--bind",
            "127.0.0.1",
            "--port",
            &port.to_string(),
            "--save",
            "",
        ])
        .current_dir(&shell.directory)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("redis-server must be installed");
    let deadline = Instant::now() + DEADLINE;
    while TcpStream::connect(&shell.server).await.is_err() {
        assert!(Instant::now() < deadline, "redis-server did not start");
        time::sleep(Duration::from_millis(10)).await;
    }
    assert_commands_detect_redis(&shell).await;

    shell.write("trace.csv", b"timestamp_ms,op,key,bytes\n0,GET,a,100\n");
    shell.succeeds(&format!("{BENCH} --db 3")).await;
    shell
        .succeeds(&format!("replay trace.csv {}", shell.server))
        .await;
}

#[tokio::test]
async fn bench_reports_closed_port_once() {
    let [port] = ports();
    let shell = Shell {
        server: format!("127.0.0.1:{port}"),
        directory: scratch("bench-closed-port"),
    };
    let stderr = shell.fails("bench --quiet --size 1KiB", 6).await;
    assert_eq!(stderr.matches("connection refused").count(), 1, "{stderr}");
}
