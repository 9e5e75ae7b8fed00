//! Starts a real `redis-server` to compare replies with.

use std::{
    io::{BufRead, BufReader},
    net::TcpListener,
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
        // Another process may take the port before Redis binds it.
        let started = (0..10).find_map(|_| Self::try_start());
        started.expect("redis-server exited before it was ready")
    }

    /// Starts `redis-server` on a port that was just free. Returns `None` if it exits instead.
    fn try_start() -> Option<Self> {
        let port = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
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
        ready.then_some(redis)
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
