//! Uploads or downloads one value.

use std::{fmt::Display, fs::File, time::Duration};

use anyhow::{Context, Result};
use clap::Args;
use infinicache_client::{Client, Download, ErrorKind, PutOptions};

use crate::{
    connect::positive_duration,
    exit,
    key::Key,
    pipe::{FileReader, FileSnapshot, FileWriter},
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

/// Uploads `file` as `key`. Returns `false` if the condition in `options` did not hold.
///
/// # Errors
///
/// If the file cannot be read or no longer matches `snapshot`, or the cache does not store it.
pub async fn send(
    client: &Client,
    key: &Key,
    file: File,
    snapshot: Option<FileSnapshot>,
    options: UploadOptions,
    progress: &Progress,
) -> Result<bool> {
    let reader = progress.wrap_reader(FileReader::new(file, snapshot)?);
    let options = options.for_client(snapshot.map(|snapshot| snapshot.length));
    match client.put_reader(key, reader, options).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::PreconditionFailed => Ok(false),
        Err(error) if error.kind() == ErrorKind::Unauthorized => Err(error)
            .context("uploading requires a user with ~* +@read +@write and no tenant prefix"),
        Err(error) => Err(error.into()),
    }
}

/// Copies `download` to `file`, which error messages call `name`.
///
/// # Errors
///
/// If the download or a write fails.
pub async fn receive(
    mut download: Download,
    file: File,
    name: impl Display,
    progress: &Progress,
) -> Result<()> {
    let mut writer = FileWriter::new(file)?;
    while let Some(piece) = download.try_next().await? {
        let length = piece.len();
        if !writer.write(piece).await {
            break;
        }
        progress.advance(length);
    }
    writer
        .finish()
        .await
        .map_err(|error| exit::write_error(name, error))
}
