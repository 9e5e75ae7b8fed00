//! Runs `infinicache up` as a child process for as long as a command needs a cache.

use std::{
    net::SocketAddr,
    process::{Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use hyper::StatusCode;
use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Builder;

use crate::{http, launcher, leash, port::Port};

/// Timeouts for startup and for shutdown.
const READY: Duration = Duration::from_secs(60);
const STOPPED: Duration = Duration::from_secs(20);

/// The interval between checks while waiting for startup or shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A local cache that stops when this is dropped, or when the thread that started it exits.
#[derive(Debug)]
pub struct TemporaryCache {
    process: Child,
    redis: Port,
    admin: Port,
}

impl TemporaryCache {
    /// Starts a cache with `nodes` nodes, and waits until it is ready.
    ///
    /// # Errors
    ///
    /// If the cache cannot be started, exits, or is not ready in time.
    pub fn start(nodes: u64) -> Result<Self> {
        let (redis, admin) = (Port::pick()?, Port::pick()?);
        let number = |port: &Port| port.address().port().to_string();
        let process = launcher::command(&launcher::this_program()?)
            .arg("up")
            .args(["--nodes", &nodes.to_string()])
            .args(["--port", &number(&redis)])
            .args(["--admin-port", &number(&admin)])
            .envs([leash::parent()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("cannot start a cache")?;
        let mut cache = Self {
            process,
            redis,
            admin,
        };
        cache.until_ready()?;
        Ok(cache)
    }

    /// Returns the address for Redis clients.
    pub fn address(&self) -> SocketAddr {
        self.redis.address()
    }

    fn until_ready(&mut self) -> Result<()> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let until = Instant::now() + READY;
        while Instant::now() < until {
            if let Some(status) = self.process.try_wait()? {
                bail!("the cache exited before it was ready: {status}");
            }
            let response = runtime.block_on(http::get(self.admin.address(), "/readyz", READY));
            if let Ok((StatusCode::OK, _)) = response {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        bail!("the cache was not ready within {READY:?}")
    }
}

impl Drop for TemporaryCache {
    fn drop(&mut self) {
        // This fails only if the process has already exited.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let until = Instant::now() + STOPPED;
        while Instant::now() < until {
            if !matches!(self.process.try_wait(), Ok(None)) {
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
