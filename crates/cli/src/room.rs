//! Compares the size of an upload or a model with what the cache can hold.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_client::{Error as ClientError, ErrorKind};
use infinicache_daemon::ByteSize;
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, clock};
use infinicache_policy::kept::RoomAdvice;
use infinicache_remote::ProxySet;
use infinicache_wire::pages::LEASE_TIME;

use crate::{
    connect::Servers, directory::batch::with_retries, human, inventory::Port, key::Key, name,
    origins::Origins,
};

/// The number of objects that are checked at once.
const PARALLEL_CHECKS: usize = 16;

/// Checks that the cache has the `objects` that it has just fetched, which are keys with their sizes. It serves a page
/// without caching it if only pins and recently used values could give way. A caller who may not ask passes.
///
/// # Errors
///
/// If a part of an object is missing, with both sizes, or if the cache stays unreachable.
pub async fn check_cached(servers: &Servers, objects: &[(Vec<u8>, u64)]) -> Result<()> {
    let checking = async {
        let port = with_retries(async || Port::open(servers).await).await;
        let port = port.context("cannot check what is cached")?;
        let check = async |(key, size): &(Vec<u8>, u64)| {
            let what = || format!("cannot warm {}", Key::from_bytes(&key[..]));
            until_cached(&port, key, *size).await.with_context(what)
        };
        let check_all = || {
            let checks = stream::iter(objects).map(Ok);
            checks.try_for_each_concurrent(PARALLEL_CHECKS, &check)
        };
        check_all().await?;
        if objects.len() > 1 {
            // A page that was still being stored may have evicted an object that had passed already.
            check_all().await?;
        }
        Ok(())
    };
    match checking.await {
        Err(error) if is_refusal(&error) => Ok(()),
        result => result,
    }
}

/// Returns whether the caller lacks the right to ask what is cached, or the server is too old to tell.
fn is_refusal(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(ClientError::kind);
    matches!(
        kind,
        Some(ErrorKind::Unauthorized | ErrorKind::InvalidInput)
    )
}

/// Waits until `size` bytes of an object are cached, because the cache stores a page only after it has served it.
/// Fails once the cached bytes have stopped growing.
async fn until_cached(port: &Port, key: &[u8], size: u64) -> Result<()> {
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
    let (mut most, mut grew) = (0, clock::now());
    loop {
        let inventory = with_retries(async || Ok(port.cached_object(key).await?)).await;
        let total = inventory.context("cannot check that it is cached")?.total;
        let cached = total.cached_bytes + total.parked_bytes;
        if cached >= size {
            return Ok(());
        }
        if cached > most {
            (most, grew) = (cached, clock::now());
        }
        if clock::now() > grew + LEASE_TIME {
            bail!(Error::OutOfMemory(format!(
                "only {} of {} are cached; other content may take the room: see infinicache cached, or raise the \
                 capacity",
                human::bytes(cached),
                human::bytes(size)
            )));
        }
        backoff.sleep().await;
    }
}

/// The limits on what one cache holds. It has none if they are unknown.
#[derive(Debug, Default)]
pub struct Room {
    /// The bytes that fit once the pool has grown to its maximum.
    pool: Option<u64>,
    /// True if several files can exceed these limits together, because of a backing store or further caches.
    may_overflow: bool,
    advice: RoomAdvice,
    origins: Origins,
}

impl Room {
    /// Asks the cache that has `key`, so that no other has to be up. It answers only users with `INFO`.
    pub async fn load(servers: &Servers, proxies: &ProxySet, key: &[u8]) -> Self {
        let Ok(info) = proxies.owner(key).control().info("tiers").await else {
            return Self::default();
        };
        let mut room = Self::parse(&info, servers.first_database());
        room.may_overflow |= proxies.all().len() > 1;
        room
    }

    /// Like [`Self::load`], for a command that can do without the Redis port.
    pub async fn load_if_possible(servers: &Servers) -> Self {
        match name::optional_proxies(servers).await {
            Some(proxies) => Self::load(servers, &proxies, b"").await,
            None => Self::default(),
        }
    }

    /// Returns the policies, which come with the limits.
    pub fn origins(&self) -> &Origins {
        &self.origins
    }

    fn parse(info: &str, database: u32) -> Self {
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        let bytes = |name| field(name)?.parse::<u64>().ok();
        let pool = bytes("max_content_bytes:");
        let classes = info.lines().filter_map(|line| {
            let (class, _) = line.strip_prefix("class_")?.split_once(':')?;
            class.parse().ok()
        });
        Self {
            // A pool that has not found its nodes yet reports 0.
            pool: pool.filter(|bytes| *bytes > 0),
            may_overflow: field("store_enabled:") == Some("1"),
            advice: RoomAdvice::new(classes, bytes("configured_room_bytes:")),
            origins: Origins::parse(info, database),
        }
    }

    /// Checks that `size` bytes fit in the pool, and in the quota of `key` if there is one.
    ///
    /// # Errors
    ///
    /// If they do not, with both sizes.
    pub fn check(&self, key: Option<&[u8]>, size: u64) -> Result<()> {
        let quota = key.and_then(|key| self.origins.quota_of(key));
        let limit = match (quota, self.pool) {
            (Some(ByteSize(quota)), _) if size > quota => {
                format!("its quota is {}: raise quota=", human::bytes(quota))
            }
            (_, Some(pool)) if size > pool => format!(
                "the cache holds at most {}: {}",
                human::bytes(pool),
                self.advice.to_fit(size)
            ),
            _ => return Ok(()),
        };
        bail!(Error::OutOfMemory(format!(
            "it has {}, but {limit}",
            human::bytes(size)
        )))
    }

    /// Like [`Self::check`] for several files, which a backing store lets the pool hold in turn.
    ///
    /// # Errors
    ///
    /// If they do not fit, with both sizes.
    pub fn check_files(&self, prefix: Option<&[u8]>, size: u64) -> Result<()> {
        if self.may_overflow {
            return Ok(());
        }
        self.check(prefix, size)
    }

    /// Returns the error for a value that was refused for lack of room, and has at least `size` bytes.
    pub fn explain(&self, key: &[u8], size: u64) -> anyhow::Error {
        if let Err(error) = self.check(Some(key), size) {
            return error;
        }
        let limit = self.origins.quota_of(key).map(|quota| quota.0);
        let limit = match limit.into_iter().chain(self.pool).min() {
            Some(limit) => format!("at most {}", human::bytes(limit)),
            None => "too little".to_owned(),
        };
        let size = human::bytes(size);
        Error::OutOfMemory(format!(
            "no room for {size}: the cache or its quota holds {limit}, less pins, unflushed writes and \
             evict=never; see infinicache cached"
        ))
        .into()
    }
}
