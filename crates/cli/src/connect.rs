//! The connection flags, and the runtime in which a command connects to a cache and disconnects.

use std::{
    fmt, io,
    num::NonZero,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use futures_util::future::LocalBoxFuture;
use infinicache_client::{Client, ClientOptions};
use infinicache_daemon::{parse_duration, read_secret_file};
use infinicache_engine::{Budget, HotCache};
use infinicache_remote::{Address, LeaderClient, Login, ParseAddressError, ProxyOptions, ProxySet};
use infinicache_socket::tls::TlsClient;
use infinicache_wire::{LinkEncryption, Secret};
use tokio::{
    runtime::Builder,
    signal::unix::{SignalKind, signal},
    time,
};

use crate::exit::ExitReason;

/// Buffer memory for values in transit, in bytes. It holds several stripes of any common code, so
/// that two can always be in flight.
const BUDGET: usize = 64 << 20;

/// Buffer memory per concurrent transfer. The sum is used if it exceeds [`BUDGET`].
const BUDGET_PER_TRANSFER: usize = 8 << 20;

/// Buffer memory for all clients of a front.
const FRONT_BUDGET: usize = 256 << 20;

/// A front's maximum backoff for an unreachable proxy. It is short because clients are waiting.
const FRONT_PAUSE: Duration = Duration::from_millis(500);

/// The maximum number of worker threads. With more, the network is the bottleneck.
const THREADS: usize = 4;

/// How long to wait for pending notifications to the proxies before exiting.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The flags that select a cache and configure the connection to it.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct Servers {
    /// Address of the cache; with a comma-separated list, keys are sharded over several caches
    ///
    /// HOST:PORT, or a URL as in REDIS_URL: `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or rediss:// for TLS.
    #[arg(
        long = "server",
        env = "INFINICACHE_SERVERS",
        hide_env_values = true,
        default_value = "127.0.0.1:6378",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = address
    )]
    addresses: Vec<Address>,

    /// Database to use, as with Redis SELECT (0 to 15); overrides the one in the URL
    #[arg(long, value_name = "N")]
    db: Option<u32>,

    /// Fail after this long without progress
    #[arg(
        long,
        env = "INFINICACHE_TIMEOUT",
        default_value = "60s",
        value_name = "TIME",
        value_parser = positive_duration
    )]
    timeout: Duration,

    /// File with the cache's password, if it requires one
    #[arg(long, env = "INFINICACHE_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// User to authenticate as with --password-file
    #[arg(long, requires = "password_file", value_name = "NAME")]
    user: Option<String>,

    /// File with the CA certificates for TLS, instead of those that the system trusts
    #[arg(long, env = "INFINICACHE_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,

    /// The mode of a front, which has its own flag for it.
    #[arg(skip)]
    pub encrypt_links: LinkEncryption,
}

impl fmt::Display for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |address: Address| format!("{address}{}", address.path());
        let addresses: Vec<_> = self.addresses().map(shown).collect();
        f.write_str(&addresses.join(", "))
    }
}

impl Servers {
    /// Connects, and runs `operation` until it completes or SIGINT or SIGTERM arrives.
    ///
    /// On a signal, `operation` is dropped, which aborts its unfinished transfers.
    ///
    /// # Errors
    ///
    /// If connecting or `operation` fails, and [`ExitReason::Signal`] on a signal.
    pub fn run(&self, operation: impl AsyncFnOnce(&Client) -> Result<()>) -> Result<()> {
        self.run_parallel(1, operation)
    }

    /// Like [`Self::run`], with buffer memory for this many concurrent `transfers`.
    ///
    /// # Errors
    ///
    /// As for [`Self::run`].
    pub fn run_parallel(
        &self,
        transfers: usize,
        operation: impl AsyncFnOnce(&Client) -> Result<()>,
    ) -> Result<()> {
        let budget = BUDGET.max(transfers * BUDGET_PER_TRANSFER);
        run(self.connect(budget), operation, Client::flush)
    }

    /// Like [`Self::run`], for administrative requests that the client library does not offer.
    ///
    /// # Errors
    ///
    /// As for [`Self::run`].
    pub fn inspect(&self, operation: impl AsyncFnOnce(&ProxySet) -> Result<()>) -> Result<()> {
        run(self.proxies(), operation, async |proxies| {
            proxies.flush().await;
        })
    }

    async fn connect(&self, budget: usize) -> Result<Client> {
        let mut options = ClientOptions::default()
            .deadline(self.timeout)
            .budget(budget);
        if let Some(file) = &self.ca_file {
            options = options.authorities(file);
        }
        let login = self.login()?;
        let urls = self.addresses().map(|address| match &login {
            Some(login) => address.or_login(login.clone()).to_url(),
            None => address.to_url(),
        });
        Ok(options.connect(urls).await?)
    }

    /// Connects for the requests that the client library does not offer.
    ///
    /// # Errors
    ///
    /// If no cache can be reached, or the files cannot be read.
    pub async fn proxies(&self) -> Result<ProxySet> {
        let (addresses, authorities) = (self.addresses().collect(), self.ca_file.clone());
        let options = self.proxy_options()?;
        Ok(ProxySet::connect(addresses, options, authorities, BUDGET).await?)
    }

    fn proxy_options(&self) -> Result<ProxyOptions> {
        Ok(ProxyOptions {
            login: self.login()?,
            deadline: self.timeout,
            encryption: self.encrypt_links.into(),
            ..ProxyOptions::default()
        })
    }

    /// Returns what a front needs: the address of one proxy, a handle to it that does not use
    /// `secret`, and a function that connects to any proxy of the same cache.
    ///
    /// # Errors
    ///
    /// If there are several addresses, a database is selected, or the files cannot be read.
    pub fn pool(
        &self,
        secret: Option<Secret>,
        hot_cache: HotCache,
        lease_threshold: Option<NonZero<u32>>,
    ) -> Result<(
        Address,
        LeaderClient,
        impl Fn(Address) -> LeaderClient + use<>,
    )> {
        let [address] = &self.addresses[..] else {
            bail!(
                "a front serves a single cache, but --server has {} addresses",
                self.addresses.len()
            );
        };
        ensure!(
            self.addresses().all(|address| address.database() == 0),
            ExitReason::Invalid(
                "a front serves all databases: its clients choose one with SELECT".into()
            )
        );
        ensure!(
            self.encrypt_links.is_off() || address.is_tls() || secret.is_some(),
            ExitReason::Invalid(
                "--encrypt-links requires the pool secret, or a rediss:// address".into()
            )
        );
        let tls = if address.is_tls() {
            Some(TlsClient::new(self.ca_file.as_deref())?)
        } else {
            None
        };
        let options = ProxyOptions {
            max_backoff: FRONT_PAUSE,
            ..self.proxy_options()?
        };
        let budget = Budget::new(FRONT_BUDGET);
        let probe = LeaderClient::new(address.clone(), &options, tls.as_ref(), budget.clone());
        let options = ProxyOptions {
            secret,
            hot_cache: Some(hot_cache),
            lease_threshold,
            ..options
        };
        let reach = move |at| LeaderClient::new(at, &options, tls.as_ref(), budget.clone());
        Ok((address.clone().with_database(0), probe, reach))
    }

    /// Returns the client for the HTTP ports of a front, which finds the next leader by itself.
    /// Call [`Self::pool`] first, which validates the addresses.
    ///
    /// # Errors
    ///
    /// If the files cannot be read.
    pub fn gateway_client(
        &self,
        at: Address,
        secret: Option<Secret>,
        hot_cache: HotCache,
        lease_threshold: Option<NonZero<u32>>,
        failover_wait: Duration,
        connections: usize,
    ) -> Result<LeaderClient> {
        let tls = at.is_tls().then(|| TlsClient::new(self.ca_file.as_deref()));
        let options = ProxyOptions {
            connections,
            max_backoff: FRONT_PAUSE,
            secret,
            hot_cache: Some(hot_cache),
            lease_threshold,
            ..self.proxy_options()?
        };
        let (tls, budget) = (tls.transpose()?, Budget::new(FRONT_BUDGET));
        let client = LeaderClient::with_failover(at, &options, tls.as_ref(), budget, failover_wait);
        Ok(client)
    }

    fn login(&self) -> Result<Option<Login>> {
        let password = self
            .password_file
            .as_deref()
            .map(read_password)
            .transpose()?;
        let user = self.user.clone().unwrap_or_default();
        Ok(password.map(|password| Login { user, password }))
    }

    /// Returns how long a command may make no progress.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns whether the flags select database 0 of a single cache.
    pub fn is_one_default_database(&self) -> bool {
        self.addresses.len() == 1 && self.addresses().all(|it| it.database() == 0)
    }

    /// Returns the database that the flags select in the first cache.
    pub fn first_database(&self) -> u32 {
        self.addresses()
            .next()
            .map_or(0, |address| address.database())
    }

    /// Returns the addresses with `--db` applied.
    fn addresses(&self) -> impl Iterator<Item = Address> {
        let select = |address: &Address| {
            let database = self.db.unwrap_or(address.database());
            address.clone().with_database(database)
        };
        self.addresses.iter().map(select)
    }
}

/// Reads a password from `file`, without trailing white space.
///
/// # Errors
///
/// If the file cannot be read or is not UTF-8.
pub fn read_password(file: &Path) -> Result<String> {
    let what = || format!("cannot read the password file {}", file.display());
    let password = read_secret_file(file).with_context(what)?;
    let password = String::from_utf8(password).with_context(what)?;
    Ok(password.trim_ascii_end().to_owned())
}

/// Connects, runs `operation` until it completes or a signal arrives, and then runs `close`.
///
/// The client reports aborted writes and finished reads to the proxies in the background. `close`
/// waits for those reports, so that the proxies need not wait for a timeout.
fn run<T>(
    connecting: impl Future<Output = Result<T>>,
    operation: impl AsyncFnOnce(&T) -> Result<()>,
    close: impl AsyncFnOnce(&T),
) -> Result<()> {
    block_on(Box::pin(async {
        let mut stop = Box::pin(stop()?);
        let cache = tokio::select! {
            connected = connecting => connected?,
            stopped = &mut stop => return Err(stopped.into()),
        };
        let outcome = tokio::select! {
            outcome = operation(&cache) => outcome,
            stopped = &mut stop => Err(stopped.into()),
        };
        let _ = time::timeout(CLOSE_TIMEOUT, close(&cache)).await;
        outcome
    }))
}

fn block_on(command: LocalBoxFuture<'_, Result<()>>) -> Result<()> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads(cores.min(THREADS))
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(command);
    // Do not wait for a DNS lookup that is still running.
    runtime.shutdown_background();
    outcome
}

/// Runs `operation`, which needs no connection to a proxy, until it ends or a signal arrives.
///
/// # Errors
///
/// The error of `operation`, or the signal.
pub fn run_unconnected(operation: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    run(
        async { Ok(()) },
        async |()| operation().await,
        async |()| (),
    )
}

/// Installs handlers for SIGINT and SIGTERM, and returns a future that waits for either.
fn stop() -> io::Result<impl Future<Output = ExitReason>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        let kind = tokio::select! {
            _ = interrupt.recv() => SignalKind::interrupt(),
            _ = terminate.recv() => SignalKind::terminate(),
        };
        ExitReason::Signal(kind.as_raw_value() as u8)
    })
}

/// Parses an address. It rejects a bare host name, so that a typo fails before connecting.
fn address(text: &str) -> Result<Address, String> {
    let after_host = text.rsplit(']').next().unwrap_or_default();
    if !text.contains("://") && !after_host.contains(':') {
        return Err("expected HOST:PORT or redis://HOST:PORT".into());
    }
    text.parse()
        .map_err(|error: ParseAddressError| error.to_string())
}

/// Parses a duration that must be greater than zero.
pub fn positive_duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Ok(Duration::ZERO) => Err("must be greater than 0".into()),
        Ok(time) => Ok(time),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        servers: Servers,
    }

    #[test]
    fn address_requires_host_and_port() {
        for (text, expected) in [
            ("cache:6378", "cache:6378"),
            (" [::1]:6378/", "[::1]:6378"),
            ("redis://cache:6378", "cache:6378"),
            ("redis://cache", "cache:6379"),
            ("redis://default:secret@cache:6378/0", "cache:6378"),
            ("redis://[::1]", "[::1]:6379"),
        ] {
            assert_eq!(address(text).unwrap().as_str(), expected, "{text:?}");
        }
        for text in [
            "",
            "cache",
            "cache:",
            ":6378",
            "cache:port",
            "cache:65536",
            "[::1]",
            "redis://cache:6378/one",
        ] {
            assert!(address(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn password_is_not_displayed() {
        let servers = Line::parse_from(["", "--server", "redis://:secret@a:1,b:2"]).servers;
        assert_eq!(servers.to_string(), "a:1, b:2");
        assert!(!format!("{servers:?}").contains("secret"));
    }

    #[test]
    fn db_flag_overrides_url() {
        let shown = |line: &str| Line::parse_from(line.split(' ')).servers.to_string();
        assert_eq!(shown("x --server redis://a:1/3,b:2"), "a:1/3, b:2");
        assert_eq!(shown("x --server redis://a:1/3,b:2 --db 5"), "a:1/5, b:2/5");
        assert_eq!(shown("x --server redis://a:1/3 --db 0"), "a:1");
    }

    #[test]
    fn zero_duration_is_rejected() {
        assert_eq!(positive_duration("10m"), Ok(Duration::from_mins(10)));
        assert!(positive_duration("0s").is_err());
        assert!(positive_duration("soon").is_err());
    }
}
