//! The flags of what is behind the pool.

use std::{num::NonZero, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use clap::Args;
use infinicache_daemon::{ByteSize, LastGood, parse_duration};
use infinicache_tiers::{
    Bucket, Provider,
    policy::{KeyPolicy, format_delay, parse_delay, parse_unit_min},
};
use tokio_util::sync::CancellationToken;

/// The backing store, and the policies.
#[derive(Args, Clone, Debug)]
pub struct TierOptions {
    /// Where values outlive the pool: s3://BUCKET/FOLDER, gs://, az://, or a directory. One cache uses it
    #[arg(long, env = "INFINICACHE_STORE", value_name = "URL")]
    pub store: Option<String>,

    /// A value of this age is copied to the store; or never
    #[arg(long, env = "INFINICACHE_BACKUP_AFTER", default_value = "60s", value_name = "TIME", value_parser = parse_delay)]
    pub backup_after: Duration,

    /// A value that was not read for so long leaves the nodes, and is in the store alone; or never
    #[arg(long, env = "INFINICACHE_PARK_AFTER", default_value = "never", value_name = "TIME", value_parser = parse_delay)]
    pub park_after: Duration,

    /// A value gets a data chunk for each so many bytes, 16KiB to 256KiB: more takes less CPU and more memory
    #[arg(long, env = "INFINICACHE_UNIT_MIN", default_value = "32KiB", value_name = "SIZE", value_parser = parse_unit_min)]
    pub unit_min: NonZero<u64>,

    /// Most bytes of values in the store; parked values make room, the least recently read first
    #[arg(
        long,
        env = "INFINICACHE_STORE_MAX_BYTES",
        default_value = "1TiB",
        value_name = "SIZE"
    )]
    pub store_max_bytes: ByteSize,

    /// Most values in the store; each takes memory of the proxy
    #[arg(
        long,
        env = "INFINICACHE_STORE_MAX_OBJECTS",
        default_value_t = 1_000_000,
        value_name = "COUNT"
    )]
    pub store_max_objects: u64,

    /// Fastest pace of backups, in bytes of values a second
    #[arg(
        long,
        env = "INFINICACHE_STORE_BYTES_PER_SECOND",
        default_value = "256MiB",
        value_name = "SIZE"
    )]
    pub store_bytes_per_second: ByteSize,

    /// Batches of the store's log from one checkpoint to the next, at least
    #[arg(long, env = "INFINICACHE_CHECKPOINT_EVERY", default_value_t = 256, hide = true,
        value_parser = clap::value_parser!(u64).range(1..1 << 32))]
    pub checkpoint_every: u64,

    /// How long a write waits for cold values to move to the next class of nodes, before it evicts them
    #[arg(long, env = "INFINICACHE_DEMOTION_WAIT", default_value = "2s", value_name = "TIME", value_parser = parse_duration)]
    pub demotion_wait: Duration,

    /// How long a write waits for the backup of the values that it displaces, before it evicts them
    #[arg(long, env = "INFINICACHE_BACKUP_WAIT", default_value = "5s", value_name = "TIME", value_parser = parse_duration)]
    pub backup_wait: Duration,

    /// How long the last proxy of a stopping cache may take to back up the remaining values
    #[arg(long, env = "INFINICACHE_FINAL_BACKUP_TIMEOUT", default_value = "30s", value_name = "TIME", value_parser = parse_duration)]
    pub final_backup_timeout: Duration,

    /// Settings by key prefix, a line each; the proxy follows changes of the file
    #[arg(long, env = "INFINICACHE_POLICY_FILE", value_name = "FILE")]
    pub policy_file: Option<PathBuf>,

    /// The store itself, for a program that has one of its own, as the simulation does.
    #[arg(skip)]
    pub bucket: Option<Arc<dyn Bucket>>,

    /// Cancelled to end a stop immediately, without waiting for clients or the final backup.
    #[arg(skip)]
    pub interrupted: CancellationToken,

    /// The last policies that this process could use. Clones of the options share them.
    #[arg(skip)]
    pub(crate) last_policies: LastPolicies,
}

pub(crate) type LastPolicies = LastGood<Vec<KeyPolicy>>;

impl TierOptions {
    /// The variables that say the same to another process.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, String)> {
        let variables = [
            ("INFINICACHE_STORE", self.store.clone()),
            (
                "INFINICACHE_DEMOTION_WAIT",
                Some(format_delay(self.demotion_wait)),
            ),
            (
                "INFINICACHE_BACKUP_AFTER",
                Some(format_delay(self.backup_after)),
            ),
            (
                "INFINICACHE_BACKUP_WAIT",
                Some(format_delay(self.backup_wait)),
            ),
            (
                "INFINICACHE_FINAL_BACKUP_TIMEOUT",
                Some(format_delay(self.final_backup_timeout)),
            ),
            ("INFINICACHE_UNIT_MIN", Some(self.unit_min.to_string())),
            (
                "INFINICACHE_PARK_AFTER",
                Some(format_delay(self.park_after)),
            ),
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
                Some(self.store_bytes_per_second.to_string()),
            ),
            (
                "INFINICACHE_CHECKPOINT_EVERY",
                Some(self.checkpoint_every.to_string()),
            ),
            (
                "INFINICACHE_POLICY_FILE",
                self.policy_file.as_ref().map(|it| it.display().to_string()),
            ),
        ];
        variables
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }

    pub(crate) fn has_store(&self) -> bool {
        self.store.is_some() || self.bucket.is_some()
    }

    /// The backing store, if there is one.
    pub fn bucket(&self) -> anyhow::Result<Option<Arc<dyn Bucket>>> {
        anyhow::ensure!(
            self.has_store() || self.park_after == Duration::MAX,
            "--park-after needs a --store"
        );
        Ok(match &self.store {
            Some(location) => Some(Arc::new(
                Provider::new(location).context("unusable --store")?,
            )),
            None => self.bucket.clone(),
        })
    }
}
