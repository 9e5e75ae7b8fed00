//! Decides what an argument names: a key, a bucket's object, a model or an image.
//!
//! A bucket is the key prefix `BUCKET/`, so `BUCKET/KEY` has one meaning. A URL has two, because it is also a valid
//! key.

use std::{env, sync::OnceLock, time::Duration};

use anyhow::{Result, bail, ensure};
use clap::Args;
use infinicache_client::{Error, ErrorKind, Name};
use infinicache_remote::ProxySet;
use tokio::time;

use crate::{
    connect::{self, Servers},
    exit::{self, ExitReason},
    key::{Key, escape},
};

/// How long the Redis port may take to answer a command that can do without it. A firewall may hide that port.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The `--literal` flag.
#[derive(Args, Clone, Copy, Debug)]
pub struct Naming {
    /// Treat the name as a plain key, even if it starts with s3://, infinicache://, hf:// or oci://
    #[arg(long)]
    literal: bool,
}

/// Parses an argument that has never been a plain key if it is a URL.
///
/// # Errors
///
/// [`ExitReason::Invalid`] for a malformed URL.
pub fn parse(argument: &Key) -> Result<Name> {
    Name::parse(argument).map_err(|error| ExitReason::Invalid(error.to_string()).into())
}

impl Naming {
    /// Returns whether `--literal` was given.
    pub fn is_literal(&self) -> bool {
        self.literal
    }

    /// Returns what `argument` names. It may connect, and must be called outside a runtime.
    ///
    /// For a caller that has an access key but not the cache's password, `BUCKET/KEY` is a [`Name::Object`].
    ///
    /// # Errors
    ///
    /// [`ExitReason::Invalid`] if a URL is malformed, or also names an existing key.
    pub fn resolve(&self, servers: &Servers, argument: &Key) -> Result<Name> {
        self.choose(servers, argument, false)
    }

    /// Like [`Self::resolve`], for an argument that stands for all keys that start with it.
    ///
    /// # Errors
    ///
    /// As for [`Self::resolve`].
    pub fn resolve_prefix(&self, servers: &Servers, argument: &Key) -> Result<Name> {
        self.choose(servers, argument, true)
    }

    fn choose(self, servers: &Servers, argument: &Key, is_prefix: bool) -> Result<Name> {
        let plain = Name::Key(argument.as_ref().to_vec());
        if self.literal {
            return Ok(plain);
        }
        let parsed = Name::parse(argument);
        if let Ok(Name::Key(_)) = parsed {
            let typos = ["s3:/", "hf:/", "infinicache:/"];
            let is_start = |typo: &&str| argument.as_ref().starts_with(typo.as_bytes());
            if let Some(typo) = typos.into_iter().find(is_start) {
                exit::notice(format_args!(
                    "{argument} is a plain key: a URL starts with {typo}/; --literal hides this note"
                ));
            }
            return as_object_if_needed(servers, plain);
        }
        let mut is_key = false;
        connect::run_unconnected(async || {
            if !has_key(servers, argument, is_prefix).await.unwrap_or(false) {
                return Ok(());
            }
            if let Ok(name) = &parsed {
                ensure!(!may_be_served(servers, name).await, ambiguous(name));
            }
            exit::notice(format_args!(
                "{argument} is a plain key here, not a bucket or a mirror; --literal hides this note"
            ));
            is_key = true;
            Ok(())
        })?;
        let problem = match parsed {
            _ if is_key => return Ok(plain),
            Ok(name) if servers.first_database() == 0 => return Ok(name),
            Ok(_) => format!("{argument}: buckets and mirrors are in database 0"),
            Err(error) => error.to_string(),
        };
        bail!(ExitReason::Invalid(format!(
            "{problem}; for a plain key, add --literal"
        )))
    }
}

fn ambiguous(name: &Name) -> ExitReason {
    let other = match name {
        Name::Object(object) => format!("write {:?} for the bucket", object.to_string()),
        _ => "delete the key to use the mirror".to_owned(),
    };
    ExitReason::Invalid(format!(
        "{:?} also names a plain key: add --literal for the key, or {other}",
        name.to_string()
    ))
}

/// Returns whether `key` exists, or with `is_prefix` any key that starts with it. Returns `None` after a timeout or
/// any other failure.
async fn has_key(servers: &Servers, key: &Key, is_prefix: bool) -> Option<bool> {
    let asking = async {
        let client = servers.client().await.ok()?;
        if is_prefix {
            Some(client.list(key).try_next().await.ok()?.is_some())
        } else {
            client.exists(key).await.ok()
        }
    };
    time::timeout(OPTIONAL_TIMEOUT, asking).await.ok()?
}

/// Returns `false` if the cache is known to lack the bucket or the mirror for `name`.
async fn may_be_served(servers: &Servers, name: &Name) -> bool {
    match name {
        Name::Object(object) => has_bucket(servers, &object.bucket).await.unwrap_or(true),
        _ => servers.first_database() == 0 && servers.mirror_url().await.is_ok(),
    }
}

/// Returns whether the cache has `bucket`, and the caller may read it.
///
/// # Errors
///
/// If the gateway cannot be reached, or refuses the caller.
pub async fn has_bucket(servers: &Servers, bucket: &str) -> Result<bool> {
    if servers.first_database() != 0 {
        return Ok(false);
    }
    let client = servers.buckets()?;
    Ok(client.has_gateway().await? && client.list_buckets().await?.iter().any(|it| it == bucket))
}

/// Turns `BUCKET/KEY` into an object if only the gateway accepts the caller.
fn as_object_if_needed(servers: &Servers, key: Name) -> Result<Name> {
    let Some(object) = key.object().filter(|_| key.to_string().contains('/')) else {
        return Ok(key);
    };
    let mut is_object = false;
    if has_only_access_key(servers)? {
        connect::run_unconnected(async || {
            is_object = has_bucket(servers, &object.bucket).await.unwrap_or(false);
            Ok(())
        })?;
    }
    Ok(if is_object { Name::Object(object) } else { key })
}

/// Returns whether the caller has an access key, but not the password that the Redis port requires. It may connect,
/// and must be called outside a runtime.
///
/// # Errors
///
/// If a signal arrives.
pub fn has_only_access_key(servers: &Servers) -> Result<bool> {
    // A command has one address, but may have thousands of names.
    static ANSWER: OnceLock<bool> = OnceLock::new();
    if let Some(answer) = ANSWER.get() {
        return Ok(*answer);
    }
    let variables = ["INFINICACHE_ACCESS_KEY_ID", "AWS_ACCESS_KEY_ID"];
    if servers.has_login() || variables.iter().all(|name| env::var_os(name).is_none()) {
        return Ok(false);
    }
    let mut is_refused = false;
    connect::run_unconnected(async || {
        let asking = async { anyhow::Ok(servers.client().await?.exists("").await?) };
        if let Ok(Err(error)) = time::timeout(OPTIONAL_TIMEOUT, asking).await {
            is_refused = error.downcast_ref().map(Error::kind) == Some(ErrorKind::Unauthorized);
        }
        Ok(())
    })?;
    Ok(*ANSWER.get_or_init(|| is_refused))
}

/// Connects to the Redis port for a check that a command can do without.
pub async fn optional_proxies(servers: &Servers) -> Option<ProxySet> {
    let connecting = time::timeout(OPTIONAL_TIMEOUT, servers.proxies());
    connecting.await.ok()?.ok()
}

/// Returns the URL, escaped for a terminal, of the model that `name` would be with `hf://` in front.
pub fn as_model(name: &Name) -> Option<String> {
    let Name::Key(key) = name else {
        return None;
    };
    let url = format!("hf://{}", escape(key));
    matches!(Name::parse(&url), Ok(Name::Repository(_))).then_some(url)
}

/// Adds advice to the `error` for a missing plain key, if that looks like a model and the cache has a mirror. It may
/// connect, and must be called outside a runtime.
pub fn suggest_model(servers: &Servers, name: &Name, error: anyhow::Error) -> anyhow::Error {
    let has_advice = matches!(error.downcast_ref(), Some(ExitReason::NotRecursive));
    if has_advice || exit::status(&error) != exit::NOT_FOUND {
        return error;
    }
    let (Some(url), Some(object)) = (as_model(name), name.object()) else {
        return error;
    };
    // Without a slash, most missing keys would look like a model.
    if object.key.is_empty() {
        return error;
    }
    let asking = async {
        servers.mirror_url().await?;
        anyhow::Ok(!has_bucket(servers, &object.bucket).await?)
    };
    let mut is_likely = false;
    let asked = connect::run_unconnected(async || {
        is_likely = time::timeout(OPTIONAL_TIMEOUT, asking).await??;
        Ok(())
    });
    if asked.is_err() || !is_likely {
        return error;
    }
    ExitReason::MissingScheme(url).into()
}

/// Returns the error for a command that cannot be applied to `name`.
pub fn unsupported(name: &Name, reason: &str) -> anyhow::Error {
    ExitReason::Invalid(format!("{:?}: {reason}", name.to_string())).into()
}
