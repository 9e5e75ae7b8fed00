//! Builds the command that starts a cache.

use std::{env, net::SocketAddr};

use tokio::process::Command;

/// The arguments and the environment of `infinicache up`.
pub(crate) struct Options {
    pub(super) args: Vec<String>,
    pub(super) env: Vec<(&'static str, String)>,
    /// The soft and hard limits on open files, or `None` to inherit them.
    pub(super) open_files: Option<(u32, u32)>,
    /// A free port, for tests that enable TLS.
    pub(super) tls_port: u16,
}

impl Options {
    /// Returns options for a small cache with the default code. `INFINICACHE_LOG` sets its log
    /// filter.
    pub(super) fn new(redis: u16, admin: u16, tls_port: u16) -> Self {
        let log = env::var("INFINICACHE_LOG").unwrap_or_else(|_| "info".into());
        let options = Self {
            args: Vec::new(),
            env: Vec::new(),
            open_files: None,
            tls_port,
        };
        options
            .arg("--port", redis)
            .arg("--admin-port", admin)
            .nodes(14)
            .memory("64MiB")
            .buffer_bytes("64MiB")
            .env("INFINICACHE_FAULTS", true)
            // The tests must not depend on how full this machine's disk is.
            .env("INFINICACHE_KEEP_FREE_PERCENT", 0)
            .env("INFINICACHE_LOG", log)
    }

    pub(crate) fn nodes(self, count: usize) -> Self {
        self.arg("--nodes", count)
    }

    /// Sets the number of proxies.
    pub(crate) fn proxies(self, count: usize) -> Self {
        self.arg("--proxies", count)
    }

    pub(crate) fn code(self, data: usize, parity: usize) -> Self {
        self.arg("--data", data).arg("--parity", parity)
    }

    pub(crate) fn min_nodes(self, count: usize) -> Self {
        self.arg("--min-nodes", count)
    }

    pub(crate) fn memory(self, size: &str) -> Self {
        self.arg("--memory", size)
    }

    pub(crate) fn buffer_bytes(self, size: &str) -> Self {
        self.arg("--buffer-bytes", size)
    }

    pub(crate) fn max_object_bytes(self, size: &str) -> Self {
        self.arg("--max-object-bytes", size)
    }

    pub(crate) fn idle_window(self, time: &str) -> Self {
        self.arg("--idle-window", time)
    }

    /// Sets the idle time after which the proxies exit.
    pub(crate) fn hibernate_after(self, time: &str) -> Self {
        self.arg("--hibernate-after", time)
    }

    /// Sets the time after which an unresponsive node is considered lost.
    pub(crate) fn lost_after(self, time: &str) -> Self {
        self.env("INFINICACHE_NODE_LOST_AFTER", time)
    }

    /// Makes clients of a replica wait for a failover instead of getting `LOADING` after 10 s.
    pub(crate) fn long_failover_wait(self) -> Self {
        self.env("INFINICACHE_FAILOVER_WAIT", "100s")
    }

    /// Sets the time after which a client that makes no progress is disconnected.
    pub(crate) fn stall_timeout(self, time: &str) -> Self {
        self.env("INFINICACHE_STALL_TIMEOUT", time)
    }

    /// Sets the soft and hard limits on open files for each process.
    pub(crate) fn open_files(self, soft: u32, hard: u32) -> Self {
        Self {
            open_files: Some((soft, hard)),
            ..self
        }
    }

    /// Sets the port on which the proxy accepts nodes, and the address that it advertises to them.
    pub(crate) fn dial(self, port: u16, advertised: SocketAddr) -> Self {
        self.arg("--node-port", port).arg("--advertise", advertised)
    }

    /// Sets the delay between the decision to stop a node and its SIGTERM, and the grace period
    /// after that.
    pub(crate) fn stop_after(self, term_delay: &str, grace: &str) -> Self {
        self.arg("--term-delay", term_delay).arg("--grace", grace)
    }

    /// Returns the command that starts the cache.
    pub(super) fn command(&self) -> Command {
        let program = crate::outside::infinicache();
        let mut command = match self.open_files {
            None => Command::new(program),
            Some((soft, hard)) => {
                let limits = format!("ulimit -Sn {soft}; ulimit -Hn {hard}; exec \"$0\" \"$@\"");
                let mut shell = Command::new("sh");
                shell.args(["-c", &limits]).arg(program);
                shell
            }
        };
        command.arg("up").args(&self.args);
        command.envs(self.env.iter().cloned());
        command
    }

    /// Sets a flag, replacing any earlier value.
    fn arg(mut self, name: &str, value: impl ToString) -> Self {
        if let Some(at) = self.args.iter().position(|arg| arg == name) {
            self.args.drain(at..at + 2);
        }
        self.args.extend([name.into(), value.to_string()]);
        self
    }

    pub(crate) fn env(mut self, name: &'static str, value: impl ToString) -> Self {
        self.env.push((name, value.to_string()));
        self
    }
}
