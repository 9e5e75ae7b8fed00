//! Starts a real `redis-server` to compare replies with.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use super::harness::Peer;

/// A `redis-server` child process, which is killed on drop.
pub(super) struct Redis {
    process: Child,
    pub(super) port: u16,
}

impl Redis {
    /// Starts `redis-server`, which must be version 7.0: replies differ between versions.
    pub(super) fn start() -> Self {
        let version = Command::new("redis-server").arg("--version").output();
        let version = String::from_utf8(version.expect("redis-server").stdout).unwrap();
        assert!(version.contains("v=7.0."), "expected 7.0: {version}");
        // A bound socket that does not listen reserves the port, and still lets Redis listen on it.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = reserved.local_addr().unwrap().port();
        let mut process = Command::new("redis-server")
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no", "--dir"])
            .arg(std::env::temp_dir())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let ready = output.any(|line| line.unwrap().contains("Ready to accept connections"));
        let redis = Self { process, port };
        assert!(ready, "redis-server exited before it was ready");
        redis
    }

    pub(super) async fn connect(&self) -> Peer {
        Peer::connect(("127.0.0.1", self.port)).await
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
