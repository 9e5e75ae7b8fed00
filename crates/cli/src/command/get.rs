//! `infinicache get`: downloads a value to a file, or a prefix or a model to a directory.

use std::{
    ffi::OsStr,
    future::ready,
    ops::Range,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use infinicache_client::{
    Client, Error, ErrorKind, ListOptions, Name, ObjectName, Repository,
    directory::{
        DirectoryOptions, Event, Source,
        save_rules::{GUARD, MANIFEST},
    },
};
use infinicache_daemon::ByteSize;

use crate::{
    connect::{self, METER, Servers},
    destination::Destination,
    directory::{
        Patterns,
        batch::Concurrency,
        download, files,
        target::{SafePath, TargetDirectory},
    },
    exit::{self, ExitReason},
    key::Key,
    model,
    name::{self, Naming},
    progress::Progress,
    transfer::{self, RANGE_BYTES},
};

const EXAMPLES: &str = "  \
  infinicache get hf://openai-community/gpt2 ./gpt2 --exclude '*.bin'
  infinicache get --recursive s3://models/bert ./bert
  infinicache get backup -o ./backup.tar
  infinicache get photos | tar x
  infinicache get model --range 0..4KiB | xxd";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Get {
    /// A key, BUCKET/KEY, s3://BUCKET/KEY or hf://OWNER/NAME[@REVISION][/PATH]; with --recursive, a prefix
    #[arg(value_name = "NAME")]
    key: Key,

    /// Same as --output
    #[arg(conflicts_with = "output")]
    file: Option<PathBuf>,

    /// Output file or directory; `-` or no value means standard output
    ///
    /// A file is written under a temporary name and renamed when it is complete.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Download only this byte range, clamped to the size of the value: 0..4KiB, 1MiB.., ..100
    #[arg(long, value_name = "START..END", value_parser = range, default_value = "..", hide_default_value = true, conflicts_with_all = ["include", "exclude"])]
    range: Range<u64>,

    /// Download each NAME/PATH to the file PATH in the output directory; implied for a model's directory
    ///
    /// For a URL, only changed files are fetched, and the directory never has files of two versions.
    /// Files that you have added or edited stay. Fetched ones go once their source no longer has them.
    #[arg(long, short, conflicts_with = "range")]
    recursive: bool,

    #[command(flatten)]
    patterns: Patterns,

    /// Remove the fetched files that a bucket no longer lists, even if it may only have evicted them
    #[arg(long, conflicts_with = "range")]
    delete: bool,

    #[command(flatten)]
    naming: Naming,

    #[command(flatten)]
    concurrency: Concurrency,

    /// Do not show the progress, or the last line with the sources and the time
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Get {
    pub fn run(self) -> Result<()> {
        let needs_url = self.delete || !self.patterns.is_empty();
        let is_directory = self.recursive || needs_url;
        let (shown, name) = if is_directory {
            self.directory()?;
            let prefix = self.key.to_directory_prefix();
            let name = self.naming.resolve_prefix(&self.servers, &prefix)?;
            (prefix, name)
        } else {
            let name = self.naming.resolve(&self.servers, &self.key)?;
            (self.key.clone(), name)
        };
        let result = match &name {
            Name::Key(_) if needs_url => {
                let reason = "--delete, --include and --exclude require an s3:// or hf:// name";
                return Err(name::unsupported(&name, reason));
            }
            Name::Key(_) if is_directory => self.get_keys(&shown),
            Name::Key(_) => self.servers.run(async |client| self.get_key(client).await),
            Name::Object(object) if is_directory => {
                connect::run_unconnected(async || self.get_prefix(object).await)
            }
            Name::Object(object) => {
                connect::run_unconnected(async || self.get_object(object).await)
            }
            Name::Repository(repository) => {
                connect::run_unconnected(async || self.get_model(repository, is_directory).await)
            }
            Name::Image(_) => {
                let reason = "an image is not a file: pull it through the mirror port";
                return Err(name::unsupported(&name, reason));
            }
        };
        result
            .map_err(|error| name::explain_miss(&self.servers, &name, error, "add --recursive"))
            .with_context(|| format!("cannot get {shown} from {}", self.servers))
    }

    fn output(&self) -> Option<&Path> {
        self.output.as_deref().or(self.file.as_deref())
    }

    fn is_to_stdout(&self) -> bool {
        Destination::is_standard_stream(self.output())
    }

    /// Returns the output of a download that has one file. As with `cp`, that keeps its name in a directory.
    fn output_file(&self) -> Result<Option<PathBuf>> {
        let is_directory = |path: &&Path| {
            path.as_os_str().as_bytes().ends_with(b"/") || *path != "-" && path.is_dir()
        };
        let Some(directory) = self.output().filter(is_directory) else {
            return Ok(self.output().map(Path::to_owned));
        };
        let name = self
            .key
            .as_ref()
            .rsplit(|byte| *byte == b'/')
            .next()
            .unwrap_or_default();
        SafePath::new(name).context("name the output file")?;
        TargetDirectory::open(directory)?;
        Ok(Some(directory.join(OsStr::from_bytes(name))))
    }

    /// Returns the output of a download that has several files.
    fn directory(&self) -> Result<&Path> {
        let invalid = |text: &str| ExitReason::Invalid(text.into());
        ensure!(
            self.range == (0..u64::MAX),
            invalid("--range requires the name of one file")
        );
        let missing = || invalid("downloading a directory requires an output directory");
        Ok(self
            .output()
            .filter(|path| *path != "-")
            .ok_or_else(missing)?)
    }

    /// Converts the error of the first request for one file.
    fn explain(&self, error: Error) -> anyhow::Error {
        let may_be_directory =
            self.key.as_ref().ends_with(b"/") || self.output().is_some_and(Path::is_dir);
        if error.kind() == ErrorKind::NotFound && may_be_directory {
            return ExitReason::NotRecursive.into();
        }
        error.into()
    }

    async fn get_key(&self, client: &Client) -> Result<()> {
        let opening = client.open_range(&self.key, self.range.clone());
        let download = opening.await.map_err(|error| self.explain(error))?;
        self.save(download.range(), download.err_into())
            .await?
            .finish();
        Ok(())
    }

    async fn get_object(&self, object: &ObjectName) -> Result<()> {
        ensure!(!object.key.is_empty(), ExitReason::NotRecursive);
        let load = METER.start();
        let bucket = self.servers.buckets()?.bucket(&object.bucket);
        let Range { start, end } = self.range;
        // The first response chooses the version.
        let split = end.min(start.saturating_add(RANGE_BYTES));
        let reading = bucket.get_range(&object.key, None, start..split);
        let (first, info) = match reading.await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let below = ListOptions::default().prefix(format!("{}/", object.key));
                let page = bucket.list(&below.limit(1)).await;
                let is_directory = page.is_ok_and(|page| !page.objects.is_empty());
                ensure!(!is_directory, ExitReason::NotRecursive);
                return Err(self.explain(error));
            }
            result => result?,
        };
        let end = end.min(info.size);
        let rest = transfer::read_ahead(split..end, |range| {
            let (bucket, info) = (bucket.clone(), info.clone());
            async move {
                Ok(bucket
                    .get_range(&info.key, Some(&info.etag), range)
                    .await?
                    .0)
            }
        });
        let pieces = stream::once(ready(Ok(first))).chain(rest);
        self.save(start..end, pieces)
            .await?
            .finish_load(&load, self.is_to_stdout());
        Ok(())
    }

    async fn get_model(&self, repository: &Repository, is_directory: bool) -> Result<()> {
        let path = &repository.path;
        if !is_directory && !path.is_empty() {
            let load = METER.start();
            let (source, files) = model::list(&self.servers, repository).await?;
            if let Some(file) = files.into_iter().find(|file| file.name == *path) {
                let range = self.range.start..self.range.end.min(file.size);
                let pieces = transfer::read_ahead(range.clone(), |range| {
                    let (source, file) = (source.clone(), file.clone());
                    async move { source.read(&file, range).await }
                });
                self.save(range, pieces)
                    .await?
                    .finish_load(&load, self.is_to_stdout());
                return Ok(());
            }
        }
        self.directory()?;
        let options = self.servers.directory_options().await?;
        self.fetch(options, |options| {
            if path.contains('*') {
                let text = "--include cannot narrow a name with *: name the directory instead";
                ensure!(
                    self.patterns.include.is_empty(),
                    ExitReason::Invalid(text.into())
                );
                return model::select(&self.servers, repository, options);
            }
            let name = repository.to_string();
            Ok(Source::new(&self.servers.buckets()?, &name, options)?)
        })
        .await
    }

    async fn get_prefix(&self, prefix: &ObjectName) -> Result<()> {
        let name = prefix.to_string();
        if let Some(proxies) = name::optional_proxies(&self.servers).await {
            files::check_losses(proxies.owner(name.as_bytes()), name.as_bytes()).await?;
        }
        let client = self.servers.buckets()?;
        let open = |options| Ok(Source::new(&client, &name, options)?);
        self.fetch(DirectoryOptions::default(), open).await
    }

    /// Writes the `pieces` of a `range` to the output, and returns the progress for its last line.
    async fn save(
        &self,
        range: Range<u64>,
        pieces: impl Stream<Item = Result<Bytes>>,
    ) -> Result<Progress> {
        let size = range.end.saturating_sub(range.start);
        let progress = Progress::new(format!("get {}", self.key), Some(size), self.quiet);
        let destination = Destination::open(self.output_file()?.as_deref())?;
        transfer::receive(pieces, destination.file()?, &destination, &progress).await?;
        destination.complete()?;
        Ok(progress)
    }

    /// Makes the output a directory with the files of the source that `open` returns.
    async fn fetch(
        &self,
        mut options: DirectoryOptions,
        open: impl FnOnce(DirectoryOptions) -> Result<Source>,
    ) -> Result<()> {
        options = self.patterns.apply(options);
        if self.delete {
            options = options.delete();
        }
        let label = format!("get {}", self.key);
        let progress = Arc::new(Progress::new(label, Some(0), self.quiet));
        let observed = Arc::downgrade(&progress);
        let advice = if self.delete { "" } else { "; see --delete" };
        let options = options.on_event(move |event| match (observed.upgrade(), event) {
            (Some(progress), Event::Progress { done, total }) => progress.set(done, total),
            (Some(progress), event @ Event::Retained(_)) => {
                progress.notice(format_args!("{event}{advice}"));
            }
            (Some(progress), event) => progress.notice(event),
            (None, _) => {}
        });
        let load = METER.start();
        open(options)?.fetch(self.directory()?).await?;
        if let Some(progress) = Arc::into_inner(progress) {
            progress.finish_load(&load, false);
        }
        Ok(())
    }

    /// Writes each key under `prefix` to a file, beside whatever the directory has.
    fn get_keys(&self, prefix: &Key) -> Result<()> {
        let output = self.directory()?;
        let get = async |client: &Client| {
            let files = files::list(&self.servers, client, prefix.as_ref()).await?;
            let marks = [MANIFEST, GUARD].map(|name| format!("/{name}"));
            let is_mark = |key: &Bytes| marks.iter().any(|mark| key.ends_with(mark.as_bytes()));
            if files.keys().any(is_mark) {
                exit::notice(format_args!(
                    "{prefix} may have files of several saves: write s3:// before it to get one"
                ));
            }
            download::run(client, prefix, files, output, self.concurrency, self.quiet).await
        };
        self.servers.run_parallel(self.concurrency.jobs, get)
    }
}

/// Parses `START..END`, where either bound may be omitted.
fn range(text: &str) -> Result<Range<u64>, String> {
    let (start, end) = text
        .split_once("..")
        .ok_or("expected START..END, such as 0..4KiB")?;
    let bound = |text: &str, missing: u64| match text {
        "" => Ok(missing),
        text => text
            .parse()
            .map(|ByteSize(bytes)| bytes)
            .map_err(|error| error.to_string()),
    };
    let (start, end) = (bound(start, 0)?, bound(end, u64::MAX)?);
    if start <= end {
        Ok(start..end)
    } else {
        Err("END must not be less than START".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_bounds_are_optional() {
        for (text, expected) in [
            ("0..10", 0..10),
            ("1KiB..1536KiB", 1 << 10..3 << 19),
            ("7..", 7..u64::MAX),
            ("..100", 0..100),
            ("..", 0..u64::MAX),
            ("5..5", 5..5),
        ] {
            assert_eq!(range(text), Ok(expected), "{text}");
        }
        for text in ["", "5", "5-7", "7..5", "a..b", "1..2..3", "-1..2"] {
            assert!(range(text).is_err(), "{text:?}");
        }
    }
}
