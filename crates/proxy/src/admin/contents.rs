//! Lists what is cached for the status page, which has no login.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_cache::{Cache, Keyspace, ModelAccess, Viewer};
use infinicache_daemon::pages::status::PublicContents;
use infinicache_host::{clock, task};
use infinicache_redis::Access;
use infinicache_wire::contents::Scope;
use tokio::sync::Mutex;

use crate::config::Config;

/// A list is shown for this many times as long as it took, so that the page's readers cannot use more
/// than a twentieth of a core.
const REUSE_FACTOR: u32 = 20;

/// How long the page waits for a list. It matters most when the cache is in trouble.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A list, and until when it is shown.
type Listed = (Arc<PublicContents>, Instant);

/// The page's view of the cache's content.
pub(crate) struct PageContents {
    access: Access,
    /// True if access keys or client certificates protect the keys, even without a password.
    has_other_login: bool,
    public_buckets: Vec<String>,
    last: Arc<Mutex<Option<Listed>>>,
}

impl PageContents {
    pub(crate) fn new(config: &Config, access: &Access) -> Arc<Self> {
        let s3 = &config.gateway.s3;
        let public = s3.buckets().filter(|bucket| bucket.is_public);
        Arc::new(Self {
            access: access.clone(),
            has_other_login: s3.s3_keys_file.is_some() || config.tls.tls_ca_cert_file.is_some(),
            public_buckets: public.map(|bucket| bucket.name.clone()).collect(),
            last: Arc::default(),
        })
    }

    /// Returns what a client without a login could list, unless the cache cannot say that now.
    pub(super) async fn get(self: &Arc<Self>, cache: &Cache) -> Option<Arc<PublicContents>> {
        cache.check_open().ok()?;
        let deadline = clock::now() + TIMEOUT;
        // Only the request that has the lock starts a task, so that they cannot pile up.
        let mut last = clock::within(TIMEOUT, self.last.clone().lock_owned()).await?;
        let has_all_keys =
            !self.has_other_login && self.access.accounts.default_account().is_unrestricted();
        if let Some((public, until)) = &*last
            && clock::now() < *until
            && public.has_all_keys == has_all_keys
        {
            return Some(public.clone());
        }
        let viewer = Viewer {
            keys: None,
            buckets: (!has_all_keys).then(|| self.public_buckets.clone()),
            models: ModelAccess::Public,
        };
        let keyspace = Keyspace::new(cache.clone());
        // A list that takes too long for this request is ready for the next.
        let listing = task::spawn(async move {
            let began = clock::now();
            let contents = keyspace
                .contents(Bytes::new(), Scope::Overview, viewer)
                .await
                .ok()?;
            let public = Arc::new(PublicContents {
                contents,
                has_all_keys,
            });
            let now = clock::now();
            *last = Some((public.clone(), now + (now - began) * REUSE_FACTOR));
            Some(public)
        });
        let left = deadline.saturating_duration_since(clock::now());
        clock::within(left, listing).await?.ok()?
    }
}
