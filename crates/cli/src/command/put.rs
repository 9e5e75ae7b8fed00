//! `infinicache put`: uploads a file, standard input or a directory.

use std::{
    fs::File,
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use infinicache_client::Client;

use crate::{
    connect::Servers,
    directory::{batch::Concurrency, source::SourceTree, upload::DirectoryUpload},
    exit::{self, ExitReason},
    key::Key,
    pipe::FileSnapshot,
    progress::Progress,
    transfer::{self, UploadOptions},
};

const EXAMPLES: &str = "  \
  infinicache put backup ./backup.tar
  infinicache put model ./model.bin --ttl 10m
  infinicache put models/bert ./bert --jobs 16
  tar c photos | infinicache put photos - --nx";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Put {
    /// The key, or the key prefix for a directory
    key: Key,

    /// The file or directory; `-` is standard input
    file: PathBuf,

    #[command(flatten)]
    options: UploadOptions,

    /// Require FILE to be a directory; directories are uploaded recursively even without this
    #[arg(long, short)]
    recursive: bool,

    /// Skip symbolic links inside a directory instead of uploading their targets
    #[arg(long)]
    no_follow_symlinks: bool,

    #[command(flatten)]
    concurrency: Concurrency,

    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Put {
    pub fn run(self) -> Result<()> {
        if self.file.as_os_str() != "-" && self.file.is_dir() {
            return self.put_directory();
        }
        ensure!(
            !self.recursive,
            "--recursive: {} is not a directory",
            self.file.display()
        );
        let input = || format!("cannot read {}", self.file.display());
        let (file, snapshot) = open(&self.file).with_context(input)?;
        let size = snapshot.map(|snapshot| snapshot.length);
        let put = async |client: &Client| {
            let progress = Progress::new(format!("put {}", self.key), size, self.quiet);
            if !transfer::send(client, &self.key, file, snapshot, self.options, &progress).await? {
                let unmet = if self.options.nx {
                    ExitReason::KeyExists
                } else {
                    ExitReason::KeyMissing
                };
                return Err(unmet.into());
            }
            progress.finish();
            Ok(())
        };
        let what = || format!("cannot put {} to {}", self.key, self.servers);
        self.servers.run(put).with_context(what)
    }

    fn put_directory(&self) -> Result<()> {
        let prefix = self.key.to_directory_prefix();
        let tree = SourceTree::walk(&self.file, !self.no_follow_symlinks);
        tree.skipped.iter().for_each(exit::notice);
        let upload = DirectoryUpload {
            tree: &tree,
            prefix: &prefix,
            options: self.options,
            concurrency: self.concurrency,
            quiet: self.quiet,
        };
        let put = async |client: &Client| upload.run(client).await;
        let what = || format!("cannot put {prefix} to {}", self.servers);
        self.servers
            .run_parallel(self.concurrency.jobs, put)
            .with_context(what)
    }
}

/// Opens `path`, or standard input for `-`. Also returns a snapshot if it is a regular file.
fn open(path: &Path) -> Result<(File, Option<FileSnapshot>)> {
    if path == "-" {
        // Bypass the buffer of `Stdin`, which would only add a copy.
        let file = io::stdin().as_fd().try_clone_to_owned()?.into();
        return Ok((file, None));
    }
    let file = File::open(path)?;
    ensure!(
        !file.metadata()?.is_dir(),
        io::Error::from(io::ErrorKind::IsADirectory)
    );
    let snapshot = FileSnapshot::of(&file)?;
    Ok((file, snapshot))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_have_a_known_length() {
        let (_, snapshot) = open(Path::new("Cargo.toml")).unwrap();
        assert!(snapshot.unwrap().length > 100);
        for path in ["-", "/dev/null", "/proc/version"] {
            assert!(matches!(open(Path::new(path)), Ok((_, None))), "{path}");
        }
        assert!(
            open(Path::new("/"))
                .unwrap_err()
                .to_string()
                .contains("directory")
        );
        assert!(open(Path::new("/nowhere")).is_err());
    }
}
