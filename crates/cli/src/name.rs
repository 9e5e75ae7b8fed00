//! Decides what an argument names: a key, a bucket's object, a model or an image.
//!
//! A bucket is the key prefix `BUCKET/`, so `BUCKET/KEY` has one meaning. A URL has two, because it is also a valid
//! key.

use std::{
    env,
    io::{self, IsTerminal},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use clap::Args;
use infinicache_client::{Error, ErrorKind, Name, ObjectName, directory::list_names};
use infinicache_remote::ProxySet;
use infinicache_wire::listing::ListRequest;
use tokio::time;

use crate::{
    connect::{self, Servers},
    exit::{self, ExitReason},
    human,
    key::{Key, escape},
};

/// How long the Redis port may take to answer a command that can do without it. A firewall may hide that port.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a write waits for the S3 port only to check a name.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// The `--literal` flag.
#[derive(Args, Clone, Copy, Debug)]
pub struct Naming {
    /// Treat the name as a plain key, even if it starts with s3://, infinicache://, hf:// or oci://
    #[arg(long, hide_short_help = true)]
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
        let is_key = connect::run_unconnected(async || {
            if !has_key(servers, argument, is_prefix).await.unwrap_or(false) {
                return Ok(false);
            }
            if let Ok(name) = &parsed {
                ensure!(!may_be_served(servers, name).await, ambiguous(name));
            }
            exit::notice(format_args!(
                "{argument} is a plain key here, not a bucket or a mirror; --literal hides this note"
            ));
            Ok(true)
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
    if !has_only_access_key(servers)? {
        return Ok(key);
    }
    let is_object = connect::run_unconnected(async || {
        Ok(has_bucket(servers, &object.bucket).await.unwrap_or(false))
    })?;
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
    let is_refused = connect::run_unconnected(async || {
        let asking = async { anyhow::Ok(servers.client().await?.exists("").await?) };
        let Ok(Err(error)) = time::timeout(OPTIONAL_TIMEOUT, asking).await else {
            return Ok(false);
        };
        Ok(error.downcast_ref().map(Error::kind) == Some(ErrorKind::Unauthorized))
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

/// Returns the `hf://` name of the model that `name` would be as the address of its page on a hub.
fn web_address_as_model(name: &Name) -> Option<String> {
    let Name::Key(key) = name else {
        return None;
    };
    let (scheme, rest) = str::from_utf8(key).ok()?.split_once("://")?;
    ["http", "https"].contains(&scheme).then_some(())?;
    let path = rest.split(['?', '#']).next()?;
    let mut parts = path.split('/').skip(1).peekable();
    let kind = parts.next_if(|part| ["datasets", "spaces"].contains(part));
    // What follows is a page of the repository, such as `tree/main`.
    let parts = Vec::from_iter(kind.into_iter().chain(parts.take(2)));
    as_model(&Name::Key(parts.join("/").into_bytes()))
}

/// Adds advice to the `error` for a missing key that is a directory, or looks like a model of the cache's mirror.
/// `for_directory` says what to do about the former. It may connect, and must be called outside a runtime.
pub fn explain_miss(
    servers: &Servers,
    name: &Name,
    error: anyhow::Error,
    for_directory: &'static str,
) -> anyhow::Error {
    let has_advice = matches!(error.downcast_ref(), Some(ExitReason::NotRecursive));
    let Some(key) = name
        .key()
        .filter(|_| !has_advice && exit::status(&error) == exit::NOT_FOUND)
    else {
        return error;
    };
    // Scripts test for plain keys, and finding a directory among those can take a scan of the database.
    let may_ask = !key.ends_with(b"/") && (key.contains(&b'/') || io::stderr().is_terminal());
    let directory = Key::from_bytes(key).to_directory_prefix();
    let is_directory = async || {
        let request = ListRequest {
            prefix: directory.as_ref().to_vec().into(),
            limit: 1,
            ..ListRequest::default()
        };
        let page = servers.proxies().await.ok()?.all()[0]
            .list_keys(&request)
            .await;
        (!page.ok()?.entries.is_empty())
            .then(|| ExitReason::IsDirectory(directory.clone(), for_directory))
    };
    let is_model = async || {
        if let Some(url) = web_address_as_model(name) {
            servers.mirror_url().await.ok()?;
            return Some(ExitReason::MissingScheme(url));
        }
        // Without a slash, most missing keys would look like a model.
        let object = name.object().filter(|object| !object.key.is_empty())?;
        let url = as_model(name)?;
        servers.mirror_url().await.ok()?;
        (!has_bucket(servers, &object.bucket).await.ok()?).then_some(ExitReason::MissingScheme(url))
    };
    let mut advice = None;
    let _ = connect::run_unconnected(async || {
        if may_ask {
            advice = time::timeout(OPTIONAL_TIMEOUT, is_directory()).await?;
        }
        if advice.is_none() {
            advice = time::timeout(OPTIONAL_TIMEOUT, is_model()).await?;
        }
        Ok(())
    });
    advice.map_or(error, Into::into)
}

/// Warns if `object` is about to become a plain key although the cache has buckets: its name is probably mistyped.
pub async fn warn_of_missing_bucket(servers: &Servers, object: &ObjectName) {
    let listing = async {
        let client = servers
            .buckets()
            .ok()
            .filter(|_| servers.first_database() == 0)?;
        client.has_gateway().await.ok()?.then_some(())?;
        client.list_buckets().await.ok()
    };
    if let Ok(Some(buckets)) = time::timeout(NOTE_TIMEOUT, listing).await
        && !buckets.is_empty()
        && !buckets.contains(&object.bucket)
    {
        exit::notice(format_args!(
            "{:?} is a plain key: the cache has no bucket {:?}, only {}; --literal hides this note",
            object.to_string(),
            object.bucket,
            list_names(&buckets)
        ));
    }
}

/// Returns the directory `NAME/` if there is one, and no object `NAME`. Otherwise `name` stays a prefix. `rests` are
/// what follows `name` in the keys that start with it.
pub fn prefer_directory<'a>(name: &Key, rests: impl Iterator<Item = &'a str> + Clone) -> Key {
    let directory = name.to_directory_prefix();
    if directory.as_ref() == name.as_ref() {
        return directory;
    }
    let is_object = rests.clone().any(str::is_empty);
    let is_directory = !is_object && rests.clone().any(|rest| rest.starts_with('/'));
    let others = rests
        .filter(|rest| !rest.is_empty() && !rest.starts_with('/'))
        .count();
    let count = human::count(others, "other object");
    if others > 0 && is_directory {
        exit::notice(format_args!(
            "{name} is the directory {directory}, without {count} with that prefix"
        ));
    } else if others > 0 && is_object {
        exit::notice(format_args!(
            "{name} also stands for {count} with that prefix"
        ));
    }
    if is_directory {
        directory
    } else {
        name.clone()
    }
}

/// Returns the error for a command that cannot be applied to `name`.
pub fn unsupported(name: &Name, reason: &str) -> anyhow::Error {
    ExitReason::Invalid(format!("{:?}: {reason}", name.to_string())).into()
}
