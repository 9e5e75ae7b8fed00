//! The two ways in which a file is uploaded: as a value, or through a bucket's gateway.

use std::{collections::BTreeSet, fs::File, time::Duration};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use infinicache_client::{
    Bucket, BucketClient, Client, Error, ErrorKind, ListOptions, Name, ObjectOptions, PutOptions,
};
use tokio_util::io::StreamReader;

use crate::{
    connect::positive_duration,
    key::Key,
    listing::{self, BATCH},
    pipe::{FileSnapshot, read_blocks},
    progress::Progress,
};

/// The expiry and the condition of an upload.
#[derive(Args, Clone, Copy, Debug)]
pub struct UploadOptions {
    /// Time to live, such as 90s, 10m or 2h; no expiry by default
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    pub ttl: Option<Duration>,

    /// Store only if the key does not exist; in a directory, skip the files that do
    #[arg(long, conflicts_with = "xx")]
    pub nx: bool,

    /// Store only if the key exists; in a directory, skip the files that do not
    #[arg(long)]
    pub xx: bool,
}

impl UploadOptions {
    fn for_client(self, size: Option<u64>) -> PutOptions {
        let mut options = PutOptions::default();
        if let Some(size) = size {
            options = options.size(size);
        }
        if let Some(ttl) = self.ttl {
            options = options.ttl(ttl);
        }
        match (self.nx, self.xx) {
            (true, _) => options.if_absent(),
            (_, true) => options.if_present(),
            _ => options,
        }
    }
}

/// One file to upload.
#[derive(Debug)]
pub struct Upload<'a> {
    /// The key, which for a bucket is `BUCKET/KEY`.
    pub key: &'a Key,
    /// The contents.
    pub file: File,
    /// The state that a regular file must keep while it is read.
    pub snapshot: Option<FileSnapshot>,
    /// The expiry and the condition.
    pub options: UploadOptions,
    /// True if a write-back bucket may flush it in any order relative to other such files.
    pub is_unordered: bool,
}

/// The place to which files are uploaded.
#[derive(Clone, Copy, Debug)]
pub enum Store<'a> {
    /// The cache's own values.
    Values(&'a Client),
    /// The objects of buckets, which reach the origin as the bucket's settings say.
    Buckets(&'a BucketClient),
}

impl Store<'_> {
    /// Uploads a file. Returns `false` if its condition did not hold.
    ///
    /// # Errors
    ///
    /// If the file cannot be read or has changed, or the cache does not store it.
    pub async fn send(self, upload: Upload<'_>, progress: &Progress) -> Result<bool> {
        let sent = match self {
            Self::Values(client) => send_value(client, upload, progress).await,
            Self::Buckets(client) => send_object(client, upload, progress).await,
        };
        match sent {
            Err(error) if kind_of(&error) == Some(ErrorKind::PreconditionFailed) => Ok(false),
            sent => sent,
        }
    }

    /// Uploads `files` from memory, in any order. Returns whether the condition of each held, or `None` if it
    /// failed. A bucket requires [`Self::send`] for `--xx`.
    pub async fn send_many(
        self,
        files: Vec<(Key, Bytes)>,
        options: UploadOptions,
    ) -> Vec<Option<bool>> {
        match self {
            Self::Values(client) => {
                let results = client.put_many_with(files, options.for_client(None)).await;
                outcomes(results, ErrorKind::PreconditionFailed)
            }
            Self::Buckets(client) => {
                let (keys, contents): (Vec<Key>, Vec<Bytes>) = files.into_iter().unzip();
                let (Some((bucket, names)), false) = (locate_all(client, &keys), options.xx) else {
                    return vec![None; keys.len()];
                };
                let mut object_options = ObjectOptions::default().unordered();
                if options.nx {
                    object_options = object_options.if_absent();
                }
                let objects = names.into_iter().zip(contents).collect();
                let results = bucket.put_many(objects, &object_options).await;
                outcomes(results, ErrorKind::PreconditionFailed)
            }
        }
    }

    /// Returns whether each of `keys` exists, or `None` if its request failed.
    pub async fn exists_many(self, keys: &[Key]) -> Vec<Option<bool>> {
        match self {
            Self::Values(client) => {
                let results = client.exists_many(keys).await;
                results.into_iter().map(Result::ok).collect()
            }
            Self::Buckets(client) => match locate_all(client, keys) {
                Some((bucket, names)) => {
                    outcomes(bucket.stat_many(&names).await, ErrorKind::NotFound)
                }
                None => vec![None; keys.len()],
            },
        }
    }

    /// Returns whether `key` exists.
    ///
    /// # Errors
    ///
    /// If the cache or the origin does not respond.
    pub async fn exists(self, key: &Key) -> Result<bool> {
        match self {
            Self::Values(client) => Ok(client.exists(key).await?),
            Self::Buckets(client) => {
                let (bucket, key) = locate(client, key)?;
                Ok(etag_of(&bucket, &key).await?.is_some())
            }
        }
    }

    /// Returns up to `limit` bytes from the start of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// As for [`Self::exists`].
    pub async fn read_start(self, key: &Key, limit: u64) -> Result<Option<Bytes>> {
        let result = match self {
            Self::Values(client) => client.get_range(key, ..limit).await,
            Self::Buckets(client) => {
                let (bucket, key) = locate(client, key)?;
                let reading = bucket.get_range(&key, None, ..limit).await;
                reading.map(|(bytes, _)| bytes)
            }
        };
        match result {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the rest of each key that starts with `prefix`, unless that is not UTF-8.
    ///
    /// # Errors
    ///
    /// As for [`Self::exists`].
    pub async fn names_under(self, prefix: &Key) -> Result<BTreeSet<String>> {
        let rest = |key: &[u8], start: &[u8]| {
            Some(str::from_utf8(key.strip_prefix(start)?).ok()?.to_owned())
        };
        let (bucket, start) = match self {
            Self::Values(client) => {
                let keys = listing::sorted_keys(client, prefix.as_ref()).await?;
                return Ok(keys
                    .iter()
                    .filter_map(|key| rest(key, prefix.as_ref()))
                    .collect());
            }
            Self::Buckets(client) => locate(client, prefix)?,
        };
        let mut pages = bucket.pages(ListOptions::default().prefix(&start));
        let mut names = BTreeSet::new();
        while let Some(page) = pages.try_next().await? {
            let objects = page.objects.iter();
            names.extend(objects.filter_map(|it| rest(it.key.as_bytes(), start.as_bytes())));
        }
        Ok(names)
    }

    /// Deletes `keys`, of which there must be one.
    ///
    /// # Errors
    ///
    /// As for [`Self::exists`].
    pub async fn delete_many(self, keys: &[Key]) -> Result<()> {
        match self {
            Self::Values(client) => Ok(client.delete_many(keys).await.map(drop)?),
            Self::Buckets(client) => {
                let (bucket, names) = locate_all(client, keys).context("a key is invalid")?;
                Ok(bucket.delete_many(&names).await?)
            }
        }
    }

    /// Waits until the origin has all writes so far under `prefix`. Returns `false` if writes there reach no origin.
    ///
    /// # Errors
    ///
    /// As for [`Bucket::flush`].
    pub async fn flush(self, prefix: &Key) -> Result<bool> {
        let Self::Buckets(client) = self else {
            return Ok(false);
        };
        let (bucket, prefix) = locate(client, prefix)?;
        if bucket.writes_to_origin().await? != Some(true) {
            return Ok(false);
        }
        bucket.flush(&prefix).await?;
        Ok(true)
    }

    /// Returns how many of `keys` do not exist.
    ///
    /// # Errors
    ///
    /// As for [`Self::exists`].
    pub async fn count_missing(self, keys: &[Key]) -> Result<usize> {
        let mut missing = 0;
        for keys in keys.chunks(BATCH) {
            let mut unknown = Vec::new();
            for (key, exists) in keys.iter().zip(self.exists_many(keys).await) {
                match exists {
                    Some(exists) => missing += usize::from(!exists),
                    None => unknown.push(key),
                }
            }
            match self {
                // The user may be allowed to locate values, but not to run `EXISTS`.
                Self::Values(client) => {
                    let found = client.stat_many(unknown).await?;
                    let errors = found.into_iter().filter_map(Result::err);
                    missing += errors.filter(|it| it.kind() == ErrorKind::NotFound).count();
                }
                Self::Buckets(_) => {
                    for key in unknown {
                        missing += usize::from(!self.exists(key).await?);
                    }
                }
            }
        }
        Ok(missing)
    }
}

/// Returns `true` for each success, `false` for each error of the kind `negative`, and `None` for other errors.
fn outcomes<T>(results: Vec<Result<T, Error>>, negative: ErrorKind) -> Vec<Option<bool>> {
    let outcome = |result: Result<T, Error>| match result {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == negative).then_some(false),
    };
    results.into_iter().map(outcome).collect()
}

/// Returns the kind of an error of the client library.
pub fn kind_of(error: &anyhow::Error) -> Option<ErrorKind> {
    error.downcast_ref().map(Error::kind)
}

async fn send_value(client: &Client, upload: Upload<'_>, progress: &Progress) -> Result<bool> {
    let blocks = read_blocks(upload.file, upload.snapshot)?;
    let reader = progress.wrap_reader(StreamReader::new(blocks));
    let size = upload.snapshot.map(|snapshot| snapshot.length);
    let options = upload.options.for_client(size);
    match client.put_reader(upload.key, reader, options).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::Unauthorized => Err(error)
            .context("uploading requires a user with ~* +@read +@write and no tenant prefix"),
        Err(error) => Err(error.into()),
    }
}

async fn send_object(
    client: &BucketClient,
    upload: Upload<'_>,
    progress: &Progress,
) -> Result<bool> {
    let (bucket, key) = locate(client, upload.key)?;
    let mut options = ObjectOptions::default();
    if upload.is_unordered {
        options = options.unordered();
    }
    if upload.options.nx {
        options = options.if_absent();
    } else if upload.options.xx {
        let Some(etag) = etag_of(&bucket, &key).await? else {
            return Ok(false);
        };
        options = options.if_match(etag);
    }
    let mut blocks = read_blocks(upload.file, upload.snapshot)?;
    let mut writer = bucket.writer(&key, &options);
    while let Some(block) = blocks.try_next().await? {
        let length = block.len();
        writer.write(block).await?;
        progress.advance(length);
    }
    writer.finish().await?;
    Ok(true)
}

fn locate(client: &BucketClient, key: &Key) -> Result<(Bucket, String)> {
    let Some(object) = Name::Key(key.as_ref().to_vec()).object() else {
        bail!("the key of an object must be valid UTF-8");
    };
    Ok((client.bucket(object.bucket), object.key))
}

/// Returns the bucket that all `keys` are in and their names there, or `None` if one is invalid.
fn locate_all(client: &BucketClient, keys: &[Key]) -> Option<(Bucket, Vec<String>)> {
    let (bucket, _) = locate(client, keys.first()?).ok()?;
    let name = |key| Some(locate(client, key).ok()?.1);
    Some((bucket, keys.iter().map(name).collect::<Option<_>>()?))
}

/// Returns the ETag of an object, or `None` if it does not exist.
///
/// # Errors
///
/// If the cache or the origin does not respond, or refuses the caller.
pub async fn etag_of(bucket: &Bucket, key: &str) -> Result<Option<String>> {
    match bucket.stat(key).await {
        Ok(info) => Ok(Some(info.etag)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}
