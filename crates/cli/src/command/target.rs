//! The arguments that select the server for `bench` and `replay`.

use std::path::PathBuf;

use anyhow::Result;
use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use infinicache_bench::target::Target;
use infinicache_client::ClientOptions;
use infinicache_remote::Login;
use tokio::runtime::Builder;

use crate::{connect::read_password, exit::ExitReason};

const DEFAULT_SERVER: &str = "127.0.0.1:6378";

#[derive(Args, Clone)]
struct Flags {
    /// Server to measure: HOST:PORT or redis://HOST:PORT for the Redis protocol,
    /// infinicache://HOST:PORT for the native one, s3://HOST:PORT/BUCKET, or http://HOST:PORT/PATH.
    /// rediss:// and infinicaches:// use TLS, with the system's CAs or SSL_CERT_FILE
    /// [default: --server]
    #[arg(value_name = "TARGET")]
    target: Option<Target>,

    /// Same as TARGET; a comma-separated list uses the native protocol
    // Parsed late: a variable that is meant for other commands must not break `bench TARGET`.
    #[arg(
        long,
        env = "INFINICACHE_SERVERS",
        hide_env_values = true,
        default_value = DEFAULT_SERVER,
        value_name = "HOST:PORT"
    )]
    server: String,

    /// Database to use on the target, as with Redis SELECT; overrides the one in the URL
    #[arg(long, value_name = "N")]
    db: Option<u32>,

    /// File with the password of the target; the variable applies only if TARGET is not given
    #[arg(long, env = "INFINICACHE_PASSWORD_FILE", value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// User to authenticate as with --password-file
    #[arg(long, requires = "password_file", value_name = "NAME")]
    user: Option<String>,
}

/// The flags, and which of them were typed rather than inherited from the environment.
#[derive(Clone)]
pub(super) struct TargetArgs {
    flags: Flags,
    is_server_explicit: bool,
    is_password_explicit: bool,
}

impl TargetArgs {
    /// Returns the selected target.
    ///
    /// The variables describe the user's own cache. They are ignored if TARGET names a server,
    /// so that the password of one server is never sent to another.
    pub(super) fn resolve(&self) -> Result<Target> {
        self.resolve_with(self.flags.target.is_none())
    }

    /// Returns the selected target, ignoring the environment.
    pub(super) fn resolve_without_environment(&self) -> Result<Target> {
        self.resolve_with(false)
    }

    fn resolve_with(&self, use_environment: bool) -> Result<Target> {
        let flags = &self.flags;
        let mut target = match &flags.target {
            Some(_) if self.is_server_explicit => {
                return Err(
                    ExitReason::Invalid("pass either TARGET or --server, not both".into()).into(),
                );
            }
            Some(target) => target.clone(),
            None if self.is_server_explicit || use_environment => {
                let mut servers = flags.server.clone();
                if !self.is_server_explicit {
                    servers = redis_ports(&servers)?;
                }
                Target::from_servers(&servers)
                    .map_err(|error| ExitReason::Invalid(format!("invalid --server: {error}")))?
            }
            None => DEFAULT_SERVER.parse()?,
        };
        if matches!(target, Target::Http(_)) && (flags.db.is_some() || self.is_password_explicit) {
            let message = format!("--db and --password-file cannot be used with {target}");
            return Err(ExitReason::Invalid(message).into());
        }
        if let Some(database) = flags.db {
            target = target.map(|address| address.with_database(database));
        }
        if let Some(file) = &flags.password_file
            && (self.is_password_explicit || flags.user.is_some() || use_environment)
        {
            let login = Login {
                user: flags.user.clone().unwrap_or_default(),
                password: read_password(file)?,
            };
            target = target.map(|address| address.or_login(login.clone()));
        }
        Ok(target)
    }
}

/// Returns the Redis ports of the cache in `INFINICACHE_SERVERS`, which may name its other ports.
fn redis_ports(servers: &str) -> Result<String> {
    let addresses = Vec::from_iter(servers.split(',').map(str::to_owned));
    // A URL with a path is a web server's directory.
    if servers.trim().trim_end_matches('/').matches('/').count() > 2 * addresses.len() {
        return Ok(servers.to_owned());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let located = runtime.block_on(ClientOptions::default().locate(addresses))?;
    Ok(located.join(","))
}

impl FromArgMatches for TargetArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_explicit = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        Ok(Self {
            flags: Flags::from_arg_matches(matches)?,
            is_server_explicit: is_explicit("server"),
            is_password_explicit: is_explicit("password_file"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for TargetArgs {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}
