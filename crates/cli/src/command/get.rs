//! `infinicache get`: downloads a value to a file, or a prefix to a directory.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use clap::Args;
use infinicache_client::{Client, ErrorKind};
use infinicache_daemon::ByteSize;

use crate::{
    connect::Servers,
    destination::Destination,
    directory::{batch::Concurrency, download, files},
    exit::{self, ExitReason},
    key::Key,
    progress::Progress,
    transfer,
};

const EXAMPLES: &str = "  \
  infinicache get backup -o ./backup.tar
  infinicache get --recursive models/bert ./bert
  infinicache get photos | tar x
  infinicache get model --range 0..4KiB | xxd";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Get {
    /// The key, or the key prefix with --recursive
    key: Key,

    /// Same as --output
    #[arg(conflicts_with = "output")]
    file: Option<PathBuf>,

    /// Output file, or directory with --recursive; `-` or no value means standard output
    ///
    /// A file is written under a temporary name and renamed when it is complete.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Download only this byte range, clamped to the size of the value: 0..4KiB, 1MiB.., ..100
    #[arg(long, value_name = "START..END", value_parser = range, default_value = "..", hide_default_value = true)]
    range: Range<u64>,

    /// Download each key KEY/PATH to the file PATH in the output directory
    #[arg(long, short, conflicts_with = "range")]
    recursive: bool,

    #[command(flatten)]
    concurrency: Concurrency,

    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Get {
    pub fn run(self) -> Result<()> {
        let output = self.output.as_deref().or(self.file.as_deref());
        if self.recursive {
            return self.get_directory(output);
        }
        let get = async |client: &Client| {
            let download = match client.open_range(&self.key, self.range.clone()).await {
                Err(error)
                    if error.kind() == ErrorKind::NotFound
                        && (self.key.as_ref().ends_with(b"/")
                            || output.is_some_and(Path::is_dir)) =>
                {
                    return Err(ExitReason::NotRecursive.into());
                }
                download => download?,
            };
            let label = format!("get {}", self.key);
            let range = download.range();
            let progress = Progress::new(label, Some(range.end - range.start), self.quiet);
            let destination = Destination::open(output)?;
            transfer::receive(download, destination.file()?, &destination, &progress).await?;
            destination.complete()?;
            progress.finish();
            Ok(())
        };
        let what = || format!("cannot get {} from {}", self.key, self.servers);
        self.servers.run(get).with_context(what)
    }

    fn get_directory(&self, output: Option<&Path>) -> Result<()> {
        let missing = || ExitReason::Invalid("--recursive requires an output directory".into());
        let output = output.filter(|path| *path != "-").ok_or_else(missing)?;
        let prefix = self.key.to_directory_prefix();
        let get = async |client: &Client| {
            let files = files::list(&self.servers, client, prefix.as_ref()).await?;
            download::run(client, &prefix, files, output, self.concurrency, self.quiet).await
        };
        let what = || format!("cannot get {prefix} from {}", self.servers);
        self.servers
            .run_parallel(self.concurrency.jobs, get)
            .with_context(what)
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
