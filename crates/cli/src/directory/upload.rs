//! Stores each file of a directory under its own key.

use std::{cell::Cell, os::unix::ffi::OsStrExt, time::Instant};

use anyhow::{Context, Result};
use infinicache_client::{Client, ErrorKind};

use super::{
    batch::{Batch, Concurrency, with_retries},
    source::{self, SourceFile, SourceTree},
};
use crate::{
    exit::{self, ExitReason},
    human,
    key::Key,
    listing::BATCH,
    pipe::FileSnapshot,
    progress::Progress,
    transfer::{self, UploadOptions},
};

/// The upload of a directory.
#[derive(Debug)]
pub struct DirectoryUpload<'a> {
    /// The files.
    pub tree: &'a SourceTree,
    /// The prefix that is prepended to a file's relative path to form its key.
    pub prefix: &'a Key,
    /// The expiry and the condition for each file.
    pub options: UploadOptions,
    /// The number of concurrent uploads.
    pub concurrency: Concurrency,
    /// True to print only failures.
    pub quiet: bool,
}

impl DirectoryUpload<'_> {
    /// Uploads all files, and reports each one that fails.
    ///
    /// # Errors
    ///
    /// [`ExitReason::Incomplete`] if a file failed, or was evicted before the last one was stored.
    pub async fn run(&self, client: &Client) -> Result<()> {
        let SourceTree { files, errors, .. } = self.tree;
        if files.is_empty() && errors.is_empty() {
            exit::notice("the directory has no files to upload");
        }
        let size = files.iter().map(|file| file.size).sum();
        let progress = Progress::new(format!("put {}", self.prefix), Some(size), self.quiet);
        let (started, skipped) = (Instant::now(), Cell::new(0));
        let mut batch = Batch::new(files.len() + errors.len(), &progress);
        errors.iter().for_each(|error| batch.fail(error));
        let uploads = files.iter().map(async |file| {
            let stored = with_retries(async || self.store(client, file, &progress).await).await;
            let stored = stored.with_context(|| format!("cannot put {}", self.key(file)))?;
            skipped.set(skipped.get() + usize::from(!stored));
            Ok(())
        });
        batch.run(self.concurrency, uploads).await?;

        let (skipped, UploadOptions { ttl, xx, .. }) = (skipped.get(), self.options);
        if skipped > 0 && !self.quiet {
            let flag = if xx { "--xx" } else { "--nx" };
            let skipped = human::count(skipped, "file");
            progress.notice(format_args!("skipped {skipped} because of {flag}"));
        }
        // In a directory larger than the cache, later files evict earlier ones and no put fails.
        let never_stored = if xx { skipped } else { 0 };
        let missing = with_retries(async || self.count_missing(client).await)
            .await?
            .saturating_sub(never_stored);
        if missing > 0 && ttl.is_none_or(|ttl| started.elapsed() < ttl) {
            let total = human::count(files.len(), "file");
            let summary = format!(
                "{missing} of {total} were evicted or expired during the upload: \
                 the cache or its quota may be too small"
            );
            let status = exit::REFUSED;
            return Err(ExitReason::Incomplete { summary, status }.into());
        }
        progress.finish();
        Ok(())
    }

    /// Uploads one file. Returns `false` if its condition did not hold.
    async fn store(&self, client: &Client, file: &SourceFile, progress: &Progress) -> Result<bool> {
        let (key, UploadOptions { nx, xx, .. }) = (self.key(file), self.options);
        // The put checks the condition too, but only after sending the whole file.
        if (nx || xx) && client.exists(&key).await? == nx {
            progress.exclude(file.size);
            return Ok(false);
        }
        let file = source::open(&self.tree.root.join(&file.relative))?;
        let snapshot = FileSnapshot::of(&file)?;
        transfer::send(client, &key, file, snapshot, self.options, progress).await
    }

    async fn count_missing(&self, client: &Client) -> Result<usize> {
        let mut missing = 0;
        for files in self.tree.files.chunks(BATCH) {
            let keys = files.iter().map(|file| self.key(file));
            let found = client.stat_many(keys).await?;
            let errors = found.into_iter().filter_map(Result::err);
            missing += errors.filter(|it| it.kind() == ErrorKind::NotFound).count();
        }
        Ok(missing)
    }

    fn key(&self, file: &SourceFile) -> Key {
        Key::from_bytes([self.prefix.as_ref(), file.relative.as_os_str().as_bytes()].concat())
    }
}
