//! The connection flags, and the clients that a command gets from them.
//!
//! - `server`: one address; `runtime`: connects, runs a command, and disconnects;
//! - `front`: the clients of a front.

mod front;
mod runtime;
mod server;

use std::{
    env, fmt,
    path::{Path, PathBuf},
    slice,
    sync::LazyLock,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use hyper::header::HeaderValue;
use infinicache_client::{
    BucketClient, BucketOptions, Client, ClientOptions, ErrorKind, directory::DirectoryOptions,
    load::Meter,
};
use infinicache_daemon::{parse_duration, read_secret_file};
use infinicache_engine::Error;
use infinicache_host::text::unquote;
use infinicache_hub::{WaitObserver, login};
use infinicache_mirror::warm::{Logins, WarmError, Warmer};
use infinicache_remote::{Address, Login, ProxySet};
use infinicache_wire::LinkEncryption;

pub use self::runtime::run_unconnected;
#[cfg(feature = "kubernetes")]
pub(crate) use self::runtime::stop;
use self::{
    runtime::run,
    server::{DEFAULT_SERVER, Server},
};
use crate::exit::{self, ExitReason};

/// The meter of all clients of buckets and mirrors in this process.
pub static METER: LazyLock<Meter> = LazyLock::new(Meter::default);

/// Buffer memory for values in transit, in bytes. It holds several stripes of any common code, so
/// that two can always be in flight.
const BUDGET: usize = 64 << 20;

/// Buffer memory per concurrent transfer. The sum is used if it exceeds [`BUDGET`].
const BUDGET_PER_TRANSFER: usize = 8 << 20;

const NEEDS_PASSWORD: &str = "this command uses the Redis port, which an access key does not open: \
    set INFINICACHE_PASSWORD_FILE or --password-file";

/// The flags that select a cache and configure the connection to it.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub struct Servers {
    /// Address of the Redis, S3 or mirror port of the cache [default: 127.0.0.1:6378]
    ///
    /// HOST:PORT, the http:// or https:// URL of the S3 port or the mirror, or a URL as in REDIS_URL:
    /// `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or rediss:// for TLS. With a comma-separated list of
    /// Redis ports, keys are sharded over several caches. If the default port is closed,
    /// INFINICACHE_MIRROR_URL or AWS_ENDPOINT_URL is tried. The access key for buckets is
    /// INFINICACHE_ACCESS_KEY_ID with INFINICACHE_SECRET_ACCESS_KEY, or else the AWS_ variables.
    #[arg(
        long = "server",
        env = "INFINICACHE_SERVERS",
        hide_env_values = true,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = Server::parse
    )]
    given: Vec<Server>,

    /// URL of the mirror, for hf:// and oci://; by default HF_ENDPOINT, or the one that the cache names
    #[arg(
        long,
        env = "INFINICACHE_MIRROR_URL",
        value_name = "URL",
        hide_short_help = true
    )]
    mirror_url: Option<String>,

    /// Database to use, as with Redis SELECT (0 to 15); overrides the one in the URL
    #[arg(long, value_name = "N", hide_short_help = true)]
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
    #[arg(
        long,
        requires = "password_file",
        value_name = "NAME",
        hide_short_help = true
    )]
    user: Option<String>,

    /// File with the CA certificates for TLS, instead of those that the system trusts
    #[arg(
        long,
        env = "INFINICACHE_CA_FILE",
        value_name = "FILE",
        hide_short_help = true
    )]
    ca_file: Option<PathBuf>,

    /// The mode of a front, which has its own flag for it.
    #[arg(skip)]
    pub encrypt_links: LinkEncryption,
}

impl fmt::Display for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = Vec::from_iter(self.servers().iter().map(Server::to_string));
        f.write_str(&addresses.join(", "))
    }
}

impl Servers {
    /// Returns the file with the CA certificates, if one was given.
    pub fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }

    /// Connects, and runs `operation` until it completes or SIGINT or SIGTERM arrives.
    ///
    /// On a signal, `operation` is dropped, which aborts its unfinished transfers.
    ///
    /// # Errors
    ///
    /// If connecting or `operation` fails, and [`Signal`](crate::exit::ExitReason::Signal) on a signal.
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

    /// Like [`Self::run`], for the buckets.
    ///
    /// # Errors
    ///
    /// As for [`Self::run`].
    pub fn run_buckets(
        &self,
        operation: impl AsyncFnOnce(&BucketClient) -> Result<()>,
    ) -> Result<()> {
        run(async { self.buckets() }, operation, async |_| ())
    }

    /// Connects to the Redis port. Call [`Client::flush`] before the process exits.
    ///
    /// # Errors
    ///
    /// If no cache can be reached, or the files cannot be read.
    pub async fn client(&self) -> Result<Client> {
        self.connect(BUDGET).await
    }

    async fn connect(&self, budget: usize) -> Result<Client> {
        self.connect_with(self.client_options().budget(budget))
            .await
    }

    fn client_options(&self) -> ClientOptions {
        let options = ClientOptions::default().deadline(self.timeout);
        // Redis addresses have always been verified with the system's certificates.
        let has_only_urls = self.servers().iter().all(|it| it.address().is_none());
        let bundle = env::var_os("AWS_CA_BUNDLE").filter(|it| has_only_urls && !it.is_empty());
        match self.ca_file.clone().or(bundle.map(PathBuf::from)) {
            Some(file) => options.authorities(file),
            None => options,
        }
    }

    async fn connect_with(&self, options: ClientOptions) -> Result<Client> {
        let login = self.login()?;
        let urls = self
            .locate()
            .await?
            .into_iter()
            .map(|address| match &login {
                Some(login) => address.or_login(login.clone()).to_url(),
                None => address.to_url(),
            });
        options.connect(urls).await.map_err(|error| {
            let has_only_urls = self.servers().iter().all(|it| it.address().is_none());
            let lacks_password = error.kind() == ErrorKind::Unauthorized && login.is_none();
            let error = anyhow::Error::new(error);
            if has_only_urls && lacks_password {
                return error.context(NEEDS_PASSWORD);
            }
            error
        })
    }

    /// Returns the addresses of the Redis ports, with `--db` applied.
    async fn locate(&self) -> Result<Vec<Address>> {
        let texts = self.servers().iter().map(Server::to_url).collect();
        let located = self.client_options().locate(texts).await;
        let located = located.map_err(|error| match error.kind() {
            // This is the usual result of a job's own AWS_ENDPOINT_URL and a cache that is down.
            ErrorKind::InvalidInput if self.given.is_empty() => {
                Error::Unreachable(format!("nothing listens on {DEFAULT_SERVER}, and {error}"))
                    .into()
            }
            _ => anyhow::Error::new(error),
        })?;
        let parse = |text: &String| Ok(self.with_database(text.parse()?));
        located.iter().map(parse).collect()
    }

    /// Connects for the requests that the client library does not offer.
    ///
    /// # Errors
    ///
    /// If no cache can be reached, or the files cannot be read.
    pub async fn proxies(&self) -> Result<ProxySet> {
        let options = self.client_options().budget(BUDGET);
        let client = self.connect_with(options.failover_wait(Duration::ZERO));
        Ok(client.await?.proxies().clone())
    }

    /// Returns a client for the buckets, which connects on first use. It needs a runtime.
    ///
    /// # Errors
    ///
    /// If only half of the access key is set, or the CA file is invalid.
    pub fn buckets(&self) -> Result<BucketClient> {
        self.buckets_with(BucketOptions::from_env()?)
    }

    /// Like [`Self::buckets`], but applies the flags to `options`.
    ///
    /// # Errors
    ///
    /// If the CA file is invalid.
    pub fn buckets_with(&self, options: BucketOptions) -> Result<BucketClient> {
        let options = options.deadline(self.timeout).require_cache().meter(&METER);
        let mut options = options.on_rate_limit(|message, _| exit::notice(message));
        if let Some(file) = &self.ca_file {
            options = options.authorities(file);
        }
        if let Some(url) = self.mirror_url.as_ref().filter(|it| !it.trim().is_empty()) {
            options = options.mirror_url(url);
        }
        // The address only leads to the S3 port, which has no databases.
        let url = |server: &Server| match server.address() {
            Some(address) => address.clone().with_database(0).to_url(),
            None => server.to_url(),
        };
        Ok(options.build(self.servers().iter().map(url))?)
    }

    /// Returns the URL of the mirror.
    ///
    /// # Errors
    ///
    /// If no flag or variable has it, and the cache does not name it.
    pub async fn mirror_url(&self) -> Result<String> {
        let client = self.buckets_with(BucketOptions::anonymous_from_env())?;
        client.mirror_url().await.context("cannot find the mirror")
    }

    /// Returns the options for an `hf://` source: the mirror, and the user's token.
    ///
    /// # Errors
    ///
    /// As for [`Self::mirror_url`].
    pub async fn directory_options(&self) -> Result<DirectoryOptions> {
        let url = self.mirror_url().await?;
        let options = DirectoryOptions::default().mirror_url(unquote(&url));
        Ok(match hub_token() {
            Some(token) => options.hub_token(token),
            None => options,
        })
    }

    /// Returns a client that makes the mirror at `url` fetch files.
    ///
    /// # Errors
    ///
    /// If the URL is invalid.
    pub fn warmer(&self, url: &str, logins: Logins) -> Result<Warmer, WarmError> {
        let bundle = env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty());
        let authorities = self.ca_file.clone().or(bundle.map(PathBuf::from));
        let observer = WaitObserver::new(|message, _| exit::notice(message));
        Warmer::new(url, logins, authorities.as_deref(), observer)
    }

    /// Returns the flags for the cache whose mirror is at `url`: the given address, or else that URL.
    pub fn behind_mirror(&self, url: &str) -> Option<Self> {
        let mut servers = self.clone();
        // The password is meant for the default address, which the mirror may not belong to.
        if self.given.is_empty() && !self.has_login() {
            servers.given = vec![Server::parse(unquote(url)).ok()?];
        }
        Some(servers)
    }

    /// Returns whether a password for the Redis port was given.
    pub fn has_login(&self) -> bool {
        let has_login = |server: &Server| server.address().and_then(Address::login).is_some();
        self.password_file.is_some() || self.given.iter().any(has_login)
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
        let servers = self.servers();
        servers.iter().filter_map(Server::address).count() <= 1 && self.first_database() == 0
    }

    /// Returns the database that the flags select in the first cache.
    pub fn first_database(&self) -> u32 {
        let of_address = || Some(self.given.iter().find_map(Server::address)?.database());
        self.db.or_else(of_address).unwrap_or(0)
    }

    /// Returns the Redis ports among the addresses that are on this machine's loopback interface.
    pub fn local_ports(&self) -> Vec<u16> {
        let port = |server: &Server| {
            let (host, port) = server.address()?.as_str().rsplit_once(':')?;
            let is_local = ["127.0.0.1", "localhost", "[::1]"].contains(&host);
            port.parse().ok().filter(|_| is_local)
        };
        self.servers().iter().filter_map(port).collect()
    }

    /// Returns the given or the default addresses, with `--db` applied.
    fn servers(&self) -> Vec<Server> {
        let servers = match &self.given[..] {
            [] => slice::from_ref(Server::by_default()),
            given => given,
        };
        let select = |server: &Server| match server.address() {
            Some(address) => Server::Redis(self.with_database(address.clone())),
            None => server.clone(),
        };
        servers.iter().map(select).collect()
    }

    fn with_database(&self, address: Address) -> Address {
        let database = self.db.unwrap_or(address.database());
        address.with_database(database)
    }
}

/// Returns the user's token for the hub, which is looked up once.
pub fn hub_token() -> Option<String> {
    static TOKEN: LazyLock<Option<String>> = LazyLock::new(login::token);
    TOKEN.clone()
}

/// Returns the `Authorization` header for that token.
///
/// # Errors
///
/// If the token is invalid. The error does not repeat it.
pub fn hub_login() -> Result<Option<HeaderValue>> {
    let Some(token) = hub_token() else {
        return Ok(None);
    };
    let invalid = "HF_TOKEN: expected a token on one line, there or in the file of `hf auth login`";
    ensure!(
        token.bytes().all(|byte| byte.is_ascii_graphic()),
        ExitReason::Invalid(invalid.into())
    );
    Ok(Some(format!("Bearer {token}").try_into()?))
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
