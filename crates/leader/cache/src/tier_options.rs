//! Command-line flags for the backing store, node classes and key policies.

use std::{num::NonZero, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use clap::Args;
use infinicache_daemon::{ByteSize, LastGood, parse_duration};
use infinicache_maintenance::ClassOptions;
use infinicache_origin::OriginOptions;
use infinicache_parking::ParkingOptions;
use infinicache_policy::{KeyPolicy, format_delay, parse_delay, parse_unit_min};
use infinicache_read_through::Collection;
use infinicache_store::{Bucket, Provider, StoreUsage};
use infinicache_transfers::Rate;
use infinicache_wire::{
    pages::{MIN_PAGE_BYTES, PAGE_BYTES},
    write_back::WriteBackOptions,
};
use tokio_util::sync::CancellationToken;

/// Options for the backing store, node classes and key policies.
#[derive(Args, Clone, Debug)]
pub struct TierOptions {
    /// Backing store: s3://BUCKET/PREFIX, gs://, az://, or a directory. Must not be shared between caches
    #[arg(long, env = "INFINICACHE_STORE", value_name = "URL")]
    pub store: Option<String>,

    /// Age at which a value is copied to the backing store, or "never"
    #[arg(long, env = "INFINICACHE_BACKUP_AFTER", default_value = "60s", value_name = "TIME", value_parser = parse_delay)]
    pub backup_after: Duration,

    /// Idle time after which a value is removed from the nodes and kept only in the backing store, or "never"
    #[arg(long, env = "INFINICACHE_PARK_AFTER", default_value = "never", value_name = "TIME", value_parser = parse_delay)]
    pub park_after: Duration,

    /// Time without a read after which a page of an origin or a mirror is dropped, or "never"
    #[arg(long, env = "INFINICACHE_KEEP_UNREAD", default_value = "1d", value_name = "TIME", value_parser = parse_delay)]
    pub keep_unread: Duration,

    /// Time without a read after which content moves from memory to disk nodes, if there are any, or "never"
    #[arg(long, env = "INFINICACHE_DEMOTE_AFTER", default_value = "5m", value_name = "TIME", value_parser = parse_delay)]
    pub demote_after: Duration,

    /// How long after its last use the only copy of a value is not evicted for what can be fetched again
    #[arg(long, env = "INFINICACHE_PROTECT_RECENT", default_value = "10m", value_name = "TIME", value_parser = parse_duration)]
    pub protect_recent: Duration,

    /// Idle time after which a cache that has only unpinned pages drops them, so that it can hibernate
    #[arg(long, env = "INFINICACHE_DROP_PAGES_WHEN_IDLE", hide = true, value_name = "TIME", value_parser = parse_duration)]
    pub drop_pages_when_idle: Option<Duration>,

    /// Interval at which pinned content is compared with its origin
    #[arg(long, env = "INFINICACHE_PIN_INTERVAL", default_value = "60s", value_name = "TIME", value_parser = parse_duration)]
    pub pin_interval: Duration,

    /// Content that each leader loads once: a prefix with an origin, hf://OWNER/NAME@REVISION or oci://IMAGE. Repeat it, or separate sources with newlines
    #[arg(long, env = "INFINICACHE_PRELOAD", value_name = "SOURCE")]
    pub preload: Vec<String>,

    /// Like --preload, but the content is pinned for as long as it is listed here
    #[arg(long, env = "INFINICACHE_PRELOAD_PINNED", value_name = "SOURCE")]
    pub preload_pinned: Vec<String>,

    /// JSON file with a list of further sources, each like {"source": "models/", "pin": true}; reloaded when it changes
    #[arg(long, env = "INFINICACHE_PRELOAD_FILE", value_name = "FILE")]
    pub preload_file: Option<PathBuf>,

    /// Platform to preload of an image that has several, such as linux/arm64, or "all"
    #[arg(
        long,
        env = "INFINICACHE_PRELOAD_PLATFORM",
        default_value = "linux/amd64",
        value_name = "PLATFORM"
    )]
    pub preload_platform: String,

    /// Bytes of a value per data chunk, from 16KiB to 256KiB; a larger size uses less CPU and more memory
    #[arg(long, env = "INFINICACHE_UNIT_MIN", default_value = "32KiB", value_name = "SIZE", value_parser = parse_unit_min)]
    pub unit_min: NonZero<u64>,

    /// Maximum total size of the values in the backing store; parked values are evicted least recently used first
    #[arg(
        long,
        env = "INFINICACHE_STORE_MAX_BYTES",
        default_value = "1TiB",
        value_name = "SIZE"
    )]
    pub store_max_bytes: ByteSize,

    /// Maximum number of values in the backing store; each one uses proxy memory
    #[arg(
        long,
        env = "INFINICACHE_STORE_MAX_OBJECTS",
        default_value_t = 1_000_000,
        value_name = "COUNT"
    )]
    pub store_max_objects: u64,

    /// Maximum backup rate, in value bytes per second. Default: 256MiB for each 16GiB of awake nodes
    #[arg(long, env = "INFINICACHE_STORE_BYTES_PER_SECOND", value_name = "SIZE")]
    pub store_bytes_per_second: Option<ByteSize>,

    /// Minimum number of log batches between checkpoints in the backing store
    #[arg(long, env = "INFINICACHE_CHECKPOINT_EVERY", default_value_t = 256, hide = true,
        value_parser = clap::value_parser!(u64).range(1..1 << 32))]
    pub checkpoint_every: u64,

    /// How long a write waits without any cold value moving to the next node class before evicting them
    #[arg(long, env = "INFINICACHE_DEMOTION_WAIT", default_value = "2s", value_name = "TIME", value_parser = parse_duration)]
    pub demotion_wait: Duration,

    /// How long a write waits for the values it displaces to be backed up before evicting them
    #[arg(long, env = "INFINICACHE_BACKUP_WAIT", default_value = "5s", value_name = "TIME", value_parser = parse_duration)]
    pub backup_wait: Duration,

    /// How long the last proxy may spend backing up the remaining values when the cache shuts down
    #[arg(long, env = "INFINICACHE_FINAL_BACKUP_TIMEOUT", default_value = "30s", value_name = "TIME", value_parser = parse_duration)]
    pub final_backup_timeout: Duration,

    /// How long the last proxy may spend flushing write-back buckets when the cache shuts down
    #[arg(long, env = "INFINICACHE_FINAL_FLUSH_TIMEOUT", default_value = "5m", value_name = "TIME", value_parser = parse_duration)]
    pub final_flush_timeout: Duration,

    /// The buckets with `write=back`.
    #[arg(skip)]
    pub write_back: Vec<(String, WriteBackOptions)>,

    /// File with settings by key prefix, one policy per line; reloaded when it changes
    #[arg(long, env = "INFINICACHE_POLICY_FILE", value_name = "FILE")]
    pub policy_file: Option<PathBuf>,

    /// The policy lines of `--bucket` flags. Each is merged with the file's line for its prefix.
    #[arg(skip)]
    pub extra_policies: Vec<String>,

    /// The prefixes of the keys that S3 clients read. Their origins are revalidated by default.
    #[arg(skip)]
    pub bucket_prefixes: Vec<String>,

    /// The buckets and mirrors whose usage is reported.
    #[arg(skip)]
    pub collections: Vec<Collection>,

    /// Options for all origins.
    #[command(flatten)]
    pub origins: OriginOptions,

    /// Size in bytes of the pages in which objects of origins are cached; for tests
    #[arg(long, env = "INFINICACHE_PAGE_BYTES", hide = true,
        value_parser = clap::value_parser!(u64).range(MIN_PAGE_BYTES..=PAGE_BYTES))]
    pub page_bytes: Option<u64>,

    /// A backing store to use if `store` is not set. The simulation provides its own this way.
    #[arg(skip)]
    pub bucket: Option<Arc<dyn Bucket>>,

    /// Cancel this to shut down immediately, without waiting for clients or the final backup.
    #[arg(skip)]
    pub interrupted: CancellationToken,

    /// Canceled if the proxy stops with a backlog that no other proxy takes over.
    #[arg(skip)]
    pub left_unflushed: CancellationToken,

    /// The last valid policies that this process read. Clones of the options share them.
    #[arg(skip)]
    pub(crate) last_policies: LastPolicies,
}

pub(crate) type LastPolicies = LastGood<Vec<KeyPolicy>>;

impl TierOptions {
    /// Returns the outcome of the final flush, once the proxy has stopped.
    ///
    /// # Errors
    ///
    /// Fails if acknowledged writes have not reached their origin.
    pub fn check_flushed(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.left_unflushed.is_cancelled(),
            "stopped with unflushed writes"
        );
        Ok(())
    }

    /// Returns the environment variables that pass these options to another process.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, String)> {
        let lines = |sources: &[String]| (!sources.is_empty()).then(|| sources.join("\n"));
        let delay = |time: Duration| Some(format_delay(time));
        let path = |file: &Option<PathBuf>| Some(file.as_ref()?.display().to_string());
        let variables = [
            ("INFINICACHE_STORE", self.store.clone()),
            ("INFINICACHE_DEMOTE_AFTER", delay(self.demote_after)),
            ("INFINICACHE_DEMOTION_WAIT", delay(self.demotion_wait)),
            ("INFINICACHE_BACKUP_AFTER", delay(self.backup_after)),
            ("INFINICACHE_BACKUP_WAIT", delay(self.backup_wait)),
            (
                "INFINICACHE_FINAL_BACKUP_TIMEOUT",
                delay(self.final_backup_timeout),
            ),
            (
                "INFINICACHE_FINAL_FLUSH_TIMEOUT",
                delay(self.final_flush_timeout),
            ),
            ("INFINICACHE_KEEP_UNREAD", delay(self.keep_unread)),
            ("INFINICACHE_PROTECT_RECENT", delay(self.protect_recent)),
            (
                "INFINICACHE_DROP_PAGES_WHEN_IDLE",
                self.drop_pages_when_idle.map(format_delay),
            ),
            ("INFINICACHE_PIN_INTERVAL", delay(self.pin_interval)),
            ("INFINICACHE_PRELOAD", lines(&self.preload)),
            ("INFINICACHE_PRELOAD_PINNED", lines(&self.preload_pinned)),
            ("INFINICACHE_PRELOAD_FILE", path(&self.preload_file)),
            (
                "INFINICACHE_PRELOAD_PLATFORM",
                Some(self.preload_platform.clone()),
            ),
            ("INFINICACHE_UNIT_MIN", Some(self.unit_min.to_string())),
            ("INFINICACHE_PARK_AFTER", delay(self.park_after)),
            (
                "INFINICACHE_STORE_MAX_BYTES",
                Some(self.store_max_bytes.to_string()),
            ),
            (
                "INFINICACHE_STORE_MAX_OBJECTS",
                Some(self.store_max_objects.to_string()),
            ),
            (
                "INFINICACHE_STORE_BYTES_PER_SECOND",
                self.store_bytes_per_second.map(|rate| rate.to_string()),
            ),
            (
                "INFINICACHE_CHECKPOINT_EVERY",
                Some(self.checkpoint_every.to_string()),
            ),
            ("INFINICACHE_POLICY_FILE", path(&self.policy_file)),
            (
                "INFINICACHE_PAGE_BYTES",
                self.page_bytes.map(|it| it.to_string()),
            ),
        ];
        variables
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .chain(self.origins.environment())
    }

    pub(crate) fn classes(&self) -> ClassOptions {
        ClassOptions {
            demote_after: self.demote_after,
            demotion_wait: self.demotion_wait,
        }
    }

    pub(crate) fn parking(&self) -> ParkingOptions {
        ParkingOptions {
            park_after: self.park_after,
            store_limits: StoreUsage {
                objects: self.store_max_objects,
                bytes: self.store_max_bytes.0,
            },
            store_rate: Rate::new(self.store_bytes_per_second, 256 << 20),
            backup_wait: self.backup_wait,
        }
    }

    /// Returns whether there is a policy file or an extra policy.
    pub(crate) fn has_policies(&self) -> bool {
        self.policy_file.is_some() || !self.extra_policies.is_empty()
    }

    pub(crate) fn has_store(&self) -> bool {
        self.store.is_some() || self.bucket.is_some()
    }

    /// Returns the backing store, if one is configured.
    ///
    /// # Errors
    ///
    /// Fails if `--store` is invalid, or if `--park-after` is set without a store.
    pub fn bucket(&self) -> anyhow::Result<Option<Arc<dyn Bucket>>> {
        anyhow::ensure!(
            self.has_store() || self.park_after == Duration::MAX,
            "--park-after requires --store"
        );
        Ok(match &self.store {
            Some(location) => Some(Arc::new(
                Provider::new(location).context("invalid --store")?,
            )),
            None => self.bucket.clone(),
        })
    }
}
