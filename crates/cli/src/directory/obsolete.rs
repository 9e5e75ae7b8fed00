//! Deletes what an uploaded directory has replaced.

use std::collections::BTreeSet;

use anyhow::{Context, Error, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_client::directory::{UploadPlan, list_names, save_rules::MANIFEST};

use super::batch::with_retries;
use crate::{
    exit,
    key::Key,
    store::{Store, UploadOptions},
};

/// The number of files that are read concurrently. The largest that count then take 800 MB.
const CONCURRENT_READS: usize = 8;

/// The keys that are deleted after an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// None, so weights that hide the uploaded ones are only reported.
    Nothing,
    /// The form of the weights that the upload has replaced.
    Replaced,
    /// All that the directory lacks.
    Absent,
}

/// The context of an error that may leave replaced weights in the manifest with this key.
#[derive(Debug, thiserror::Error)]
#[error("{0} may still name the replaced weights: repeat the upload")]
struct StaleManifest(String);

/// The deletion that follows an upload.
#[derive(Debug)]
pub struct Cleanup<'a> {
    store: Store<'a>,
    prefix: &'a Key,
    plan: UploadPlan,
    /// The options of the upload, which an amended manifest gets too.
    options: UploadOptions,
    /// The reason why an index that the upload overwrites could not be read.
    unread: Option<Error>,
}

impl<'a> Cleanup<'a> {
    /// Reads the indexes that the upload is about to overwrite, because only they know their shards.
    pub async fn prepare(
        store: Store<'a>,
        prefix: &'a Key,
        mut plan: UploadPlan,
        options: UploadOptions,
    ) -> Self {
        let names = plan.indexes();
        let add = |name: &str, bytes: &[u8]| plan.add_overwritten_index(name, bytes);
        // An upload needs no permission to read, and continues while an origin is down.
        let unread = read_files(store, prefix, &names, add).await.err();
        Self {
            store,
            prefix,
            plan,
            options: UploadOptions {
                nx: false,
                xx: false,
                ..options
            },
            unread,
        }
    }

    /// Deletes the obsolete keys that are files where the upload's `names` need a directory, or the reverse.
    ///
    /// A directory origin cannot have both. With write-back, the upload would block the flush, and with it the delete
    /// that ends the conflict.
    ///
    /// # Errors
    ///
    /// If a delete fails. A listing that fails is reported only after the upload, which needs none.
    pub async fn delete_conflicts(&self, names: &BTreeSet<String>) -> Result<()> {
        let Ok(stored) = self.store.names_under(self.prefix).await else {
            return Ok(());
        };
        let directories = BTreeSet::from_iter(names.iter().flat_map(|name| parents(name)));
        let mut conflicts = self.plan.obsolete(&self.prefix.to_text(), &stored, true);
        conflicts.retain(|name| {
            directories.contains(name.as_str()) || parents(name).any(|it| names.contains(it))
        });
        self.delete_names(&conflicts, "what is in the way of the upload")
            .await
    }

    /// Deletes the keys under the prefix that the finished upload has made obsolete, and reports them.
    ///
    /// # Errors
    ///
    /// With [`Deletion::Absent`], if the listing, the read of an index or a delete fails. Otherwise, only if such a
    /// failure is known to leave weights that a loader may take instead of the uploaded ones, or if a manifest cannot be
    /// updated.
    pub async fn run(mut self, deletion: Deletion) -> Result<()> {
        let listing = with_retries(async || self.store.names_under(self.prefix).await).await;
        let mut stored: BTreeSet<String> = match listing {
            // An upload needs no permission to list, and continues while an origin is down.
            Err(error) if deletion != Deletion::Absent => {
                report_leftovers(&error);
                return Ok(());
            }
            listing => listing?,
        };
        let result = self.delete(&mut stored, deletion).await;
        let rivals = self.plan.rivals(&stored);
        match result {
            Err(error) if deletion == Deletion::Absent || error.is::<StaleManifest>() => {
                return Err(error);
            }
            Err(error) if !rivals.is_empty() => {
                return Err(error.context(format!(
                    "a loader may take {} instead of the uploaded weights, whose cleanup has failed",
                    list_names(&rivals)
                )));
            }
            Err(error) => report_leftovers(&error),
            Ok(()) => {}
        }
        if let Some(error) = self.unread
            && deletion == Deletion::Replaced
        {
            report_leftovers(&error);
        }
        if !rivals.is_empty() {
            exit::notice(format_args!(
                "kept what a loader may take instead of the uploaded weights: {}",
                list_names(&rivals)
            ));
        }
        Ok(())
    }

    /// Deletes the obsolete keys, and removes their names from `stored`.
    async fn delete(&mut self, stored: &mut BTreeSet<String>, deletion: Deletion) -> Result<()> {
        let what = match deletion {
            Deletion::Nothing => return Ok(()),
            Deletion::Replaced => "what the upload has replaced",
            Deletion::Absent => "what the directory lacks",
        };
        let Self {
            store,
            prefix,
            plan,
            options,
            ..
        } = self;
        let files = plan.files_to_read(stored);
        let add = |name: &str, bytes: &[u8]| plan.add_stored_file(name, bytes);
        let read = read_files(*store, prefix, &files, add).await;
        match files.iter().find(|name| name.ends_with(MANIFEST)) {
            Some(name) => read.with_context(|| StaleManifest(key_of(prefix, name).to_string()))?,
            None => read?,
        }
        let names = plan.obsolete(&prefix.to_text(), stored, deletion == Deletion::Absent);
        for (name, contents) in plan.amended_manifests(stored, &names) {
            let key = key_of(prefix, &name);
            let send = async || {
                let files = vec![(key.clone(), contents.clone().into())];
                let outcomes = store.send_many(files, *options).await;
                ensure!(outcomes == [Some(true)], "cannot update {key}");
                Ok(())
            };
            let sent = with_retries(send).await;
            sent.with_context(|| StaleManifest(key.to_string()))?;
        }
        self.delete_names(&names, what).await?;
        for name in &names {
            stored.remove(name);
        }
        Ok(())
    }

    /// Deletes the keys with these `names` under the prefix, and reports them as `what`.
    async fn delete_names(&self, names: &[String], what: &str) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        let keys = Vec::from_iter(names.iter().map(|name| key_of(self.prefix, name)));
        with_retries(async || self.store.delete_many(&keys).await).await?;
        exit::notice(format_args!("deleted {what}: {}", list_names(names)));
        Ok(())
    }
}

/// Returns the directories that contain the file `name`.
fn parents(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').map(|(end, _)| &name[..end])
}

fn report_leftovers(error: &Error) {
    exit::notice(format_args!(
        "the weights of an earlier model may remain: {error:#}"
    ));
}

/// Calls `add` with the name and the contents of each of the files that exists.
async fn read_files(
    store: Store<'_>,
    prefix: &Key,
    names: &[String],
    mut add: impl FnMut(&str, &[u8]),
) -> Result<()> {
    let reads = stream::iter(names).map(async |name| {
        let key = key_of(prefix, name);
        let reading = store.read_start(&key, UploadPlan::INDEX_READ_BYTES).await;
        let bytes = reading.with_context(|| format!("cannot read {key}"))?;
        anyhow::Ok((name, bytes))
    });
    let mut reads = reads.buffer_unordered(CONCURRENT_READS);
    while let Some((name, bytes)) = reads.try_next().await? {
        if let Some(bytes) = bytes {
            add(name, &bytes);
        }
    }
    Ok(())
}

fn key_of(prefix: &Key, name: &str) -> Key {
    Key::from_bytes([prefix.as_ref(), name.as_bytes()].concat())
}
