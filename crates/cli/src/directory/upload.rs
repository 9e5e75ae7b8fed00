//! Stores each file of a directory under its own key.

use std::{cell::RefCell, mem, os::unix::ffi::OsStrExt, time::Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use infinicache_client::directory::{UploadPlan, list_names, save_rules::Stage};
use tokio::task;

use super::{
    batch::{Batch, Concurrency, with_retries},
    obsolete::{Cleanup, Deletion},
    source::{self, SourceFile, SourceTree},
};
use crate::{
    exit::{self, ExitReason},
    human,
    key::Key,
    pipe::{self, FileSnapshot},
    progress::Progress,
    store::{Store, Upload, UploadOptions},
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
    /// True if the files can be evicted, because they have no origin.
    pub may_be_evicted: bool,
    /// True to delete the keys under the prefix that the directory lacks.
    pub deletes: bool,
    /// True to print only failures.
    pub quiet: bool,
}

impl DirectoryUpload<'_> {
    /// Uploads all files, and reports each one that fails. If none does, it deletes what they have replaced.
    ///
    /// # Errors
    ///
    /// [`ExitReason::Incomplete`] if a file failed, or was evicted before the last one was stored.
    pub async fn run(&self, store: Store<'_>) -> Result<()> {
        let SourceTree { files, errors, .. } = self.tree;
        ensure!(
            !self.deletes || !self.tree.plan.is_incomplete(),
            "--delete: an interrupted get has left the directory incomplete: run that again"
        );
        if files.is_empty() && errors.is_empty() {
            // A wrong path or an empty mount must not empty the prefix.
            ensure!(
                !self.deletes,
                "--delete: there are no files to upload, so it would delete everything"
            );
            exit::notice("the directory has no files to upload, or the patterns select none");
        }
        let mut plan = self.tree.plan.clone();
        let stale = plan.drop_stale_indexes(&self.prefix.to_text());
        if !stale.is_empty() {
            exit::notice(format_args!(
                "skipping {}: a single file has replaced its shards",
                list_names(&stale)
            ));
        }
        let files = Vec::from_iter(
            files
                .iter()
                .filter(|file| stale.binary_search(&file.name()).is_err()),
        );
        let may_replace = plan.may_replace();
        let cleanup = Cleanup::prepare(store, self.prefix, plan, self.options).await;
        // A file that cannot be read fails the upload, which must then delete nothing.
        if self.deletes && errors.is_empty() && matches!(store, Store::Buckets(_)) {
            let empty = self.tree.directories.iter();
            let empty = empty.map(|path| String::from_utf8_lossy(path).into_owned());
            let names = files.iter().map(|file| file.name()).chain(empty).collect();
            cleanup.delete_conflicts(&names).await?;
        }
        let size = files.iter().map(|file| file.size).sum();
        let progress = Progress::new(format!("put {}", self.prefix), Some(size), self.quiet);
        let started = Instant::now();
        let skipped = RefCell::new(Vec::new());
        let mut errors = &errors[..];
        for stage in Stage::ALL {
            let files = Vec::from_iter(
                files
                    .iter()
                    .copied()
                    .filter(|file| stage_of(store, file) == stage),
            );
            if files.is_empty() && errors.is_empty() {
                continue;
            }
            let mut batch = Batch::new(files.len() + errors.len(), &progress);
            mem::take(&mut errors)
                .iter()
                .for_each(|error| batch.fail(error));
            let alone = async |file: &SourceFile| {
                let stored = with_retries(async || self.store(store, file, &progress).await).await;
                let stored = stored.with_context(|| format!("cannot put {}", self.key(file)))?;
                if !stored {
                    skipped.borrow_mut().push(file.name());
                }
                Ok(())
            };
            // Each object has its own condition for `--xx`, and later stages are flushed in order.
            let may_group =
                stage == Stage::Data && !(self.options.xx && matches!(store, Store::Buckets(_)));
            let size = |file: &SourceFile| may_group.then_some(file.size);
            let together = async |group| self.store_group(store, group, &progress, &skipped).await;
            batch
                .run_grouped(self.concurrency, files, size, together, alone)
                .await?;
        }
        progress.set_files(files.len(), files.len());

        let UploadOptions { ttl, nx, xx } = self.options;
        let skipped = skipped.into_inner();
        if nx && !skipped.is_empty() {
            self.confirm_skipped(store, &skipped).await?;
        }
        let skipped = self.report_skipped(skipped, &progress);
        // In a directory larger than the cache, later files evict earlier ones and no put fails.
        let never_stored = if xx { skipped } else { 0 };
        let evictable = if self.may_be_evicted { &files[..] } else { &[] };
        let keys = Vec::from_iter(evictable.iter().map(|file| self.key(file)));
        let missing = with_retries(async || store.count_missing(&keys).await)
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
        self.store_markers(store).await;
        match skipped {
            _ if self.deletes => cleanup.run(Deletion::Absent).await,
            _ if !may_replace => Ok(()),
            0 => cleanup.run(Deletion::Replaced).await,
            // A skipped file may be a part of the model, which has then not been replaced.
            _ => cleanup.run(Deletion::Nothing).await,
        }
    }

    /// Checks that the origin gets the files `names`, which `--nx` has skipped. A write-back bucket also shows the file of
    /// a write that has failed, and may drop it later.
    async fn confirm_skipped(&self, store: Store<'_>, names: &[String]) -> Result<()> {
        let flushing = store.flush(self.prefix).await;
        if !flushing
            .context("cannot confirm that the origin has the files that --nx has skipped")?
        {
            return Ok(());
        }
        let keys = Vec::from_iter(names.iter().map(|name| self.key_at(name.as_bytes())));
        let missing = with_retries(async || store.count_missing(&keys).await).await?;
        ensure!(
            missing == 0,
            "the origin lacks {} that --nx has skipped: repeat the upload",
            human::count(missing, "file")
        );
        Ok(())
    }

    /// Reports the files `names` that `--nx` or `--xx` has skipped, and returns their number.
    fn report_skipped(&self, mut names: Vec<String>, progress: &Progress) -> usize {
        let count = names.len();
        let flag = if self.options.xx { "--xx" } else { "--nx" };
        if count > 0 && !self.quiet {
            let skipped = human::count(count, "file");
            progress.notice(format_args!("skipped {skipped} because of {flag}"));
        }
        // The versions of a model have the same sizes, and the ETag of a large object is no hash. So only reading all
        // the skipped weights could show that they are the local ones.
        names.retain(|name| UploadPlan::is_weights(name));
        if !names.is_empty() {
            names.sort();
            progress.notice(format_args!(
                "the stored model may be another version, or a mixture, because {flag} has skipped {}: \
                 to replace it, upload without {flag}",
                list_names(&names)
            ));
        }
        count
    }

    /// Stores an empty value for each empty directory, as S3 tools do. Not every origin can have one.
    async fn store_markers(&self, store: Store<'_>) {
        let markers = Vec::from_iter(
            self.tree
                .directories
                .iter()
                .map(|path| (self.key_at(path), Bytes::new())),
        );
        if markers.is_empty() || self.options.xx {
            return;
        }
        let stored = store.send_many(markers, self.options).await;
        for (path, _) in self
            .tree
            .directories
            .iter()
            .zip(stored)
            .filter(|(_, stored)| stored.is_none())
        {
            exit::notice(format_args!(
                "cannot store the empty directory {}",
                self.key_at(path)
            ));
        }
    }

    /// Uploads small files together, and returns those that are neither stored nor `skipped`.
    async fn store_group<'f>(
        &self,
        store: Store<'_>,
        mut files: Vec<&'f SourceFile>,
        progress: &Progress,
        skipped: &RefCell<Vec<String>>,
    ) -> Vec<&'f SourceFile> {
        let UploadOptions { nx, xx, .. } = self.options;
        let skip = |file: &SourceFile| {
            progress.exclude(file.size);
            skipped.borrow_mut().push(file.name());
        };
        let mut failed = Vec::new();
        if nx || xx {
            let keys = Vec::from_iter(files.iter().map(|file| self.key(file)));
            for (file, exists) in mem::take(&mut files)
                .into_iter()
                .zip(store.exists_many(&keys).await)
            {
                match exists {
                    Some(exists) if exists == nx => skip(file),
                    Some(_) => files.push(file),
                    None => failed.push(file),
                }
            }
        }
        let mut sent = Vec::with_capacity(files.len());
        let mut entries = Vec::with_capacity(files.len());
        for (&file, contents) in files.iter().zip(self.read(&files).await) {
            match contents {
                Some(contents) => {
                    sent.push(file);
                    entries.push((self.key(file), contents));
                }
                None => failed.push(file),
            }
        }
        for (file, stored) in sent
            .into_iter()
            .zip(store.send_many(entries, self.options).await)
        {
            match stored {
                Some(true) => progress.advance(file.size as usize),
                Some(false) => skip(file),
                None => failed.push(file),
            }
        }
        failed
    }

    /// Returns the contents of each of `files`, or `None` if it is unreadable, is changing or has grown.
    async fn read(&self, files: &[&SourceFile]) -> Vec<Option<Bytes>> {
        let root = &self.tree.root;
        let paths = Vec::from_iter(
            files
                .iter()
                .map(|file| (root.join(&file.relative), file.size)),
        );
        let reading = task::spawn_blocking(move || {
            let contents = paths
                .iter()
                .map(|(path, size)| pipe::read_whole(&source::open(path).ok()?, *size));
            contents.collect()
        });
        reading.await.unwrap_or_else(|_| vec![None; files.len()])
    }

    /// Uploads one file. Returns `false` if its condition did not hold.
    async fn store(
        &self,
        store: Store<'_>,
        file: &SourceFile,
        progress: &Progress,
    ) -> Result<bool> {
        let (key, UploadOptions { nx, xx, .. }) = (self.key(file), self.options);
        // The put checks the condition too, but only after sending the whole file.
        if (nx || xx) && store.exists(&key).await? == nx {
            progress.exclude(file.size);
            return Ok(false);
        }
        let opened = source::open(&self.tree.root.join(&file.relative))?;
        let upload = Upload {
            key: &key,
            snapshot: FileSnapshot::of(&opened)?,
            file: opened,
            options: self.options,
            is_unordered: stage_of(store, file) == Stage::Data,
        };
        store.send(upload, progress).await
    }

    fn key(&self, file: &SourceFile) -> Key {
        self.key_at(file.relative.as_os_str().as_bytes())
    }

    /// Returns the key for a path within the directory.
    fn key_at(&self, path: &[u8]) -> Key {
        Key::from_bytes([self.prefix.as_ref(), path].concat())
    }
}

/// Returns when `file` is uploaded. A stage begins only after all earlier files are stored, and a write-back bucket
/// keeps that order, so that its origin never has an index without the shards.
fn stage_of(store: Store<'_>, file: &SourceFile) -> Stage {
    match store {
        Store::Values(_) => Stage::Data,
        Store::Buckets(_) => Stage::of(&file.relative.to_string_lossy()),
    }
}
