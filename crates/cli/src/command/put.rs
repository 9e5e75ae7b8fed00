//! `infinicache put`: uploads a file, standard input or a directory.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::{fd::AsFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use infinicache_client::{Client, ErrorKind, Name, ObjectName, directory::DirectoryOptions};
use infinicache_engine::Error;

use crate::{
    connect::{self, Servers},
    directory::{Patterns, batch::Concurrency, source::SourceTree, upload::DirectoryUpload},
    exit::{self, ExitReason},
    key::{Key, escape},
    name::{self, Naming},
    pipe::FileSnapshot,
    progress::Progress,
    room::Room,
    store::{self, Store, Upload, UploadOptions},
};

const EXAMPLES: &str = "  \
  infinicache put s3://ckpt/step-1/model.pt ./model.pt
  infinicache put s3://models/bert ./bert --delete --exclude '*.log'
  infinicache put backup ./backup.tar --ttl 10m
  tar c photos | infinicache put photos - --nx";

/// The schemes of object stores that can be a bucket's origin, but do not name one.
const FOREIGN_SCHEMES: [&str; 4] = ["gs://", "az://", "s3a://", "file://"];

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Put {
    /// A key, BUCKET/KEY or s3://BUCKET/KEY; for a directory, the prefix of its files
    #[arg(value_name = "NAME")]
    key: Key,

    /// The file or directory; `-` is standard input
    file: PathBuf,

    #[command(flatten)]
    options: UploadOptions,

    /// Require FILE to be a directory; directories are uploaded recursively even without this
    #[arg(long, short)]
    recursive: bool,

    #[command(flatten)]
    patterns: Patterns,

    /// After all uploads have succeeded, delete the keys under NAME that the directory lacks, also at the origin
    ///
    /// This spares the files that these patterns, or those of the `get` that wrote the directory, leave out.
    #[arg(long, conflicts_with_all = ["nx", "xx"])]
    delete: bool,

    /// Skip symbolic links inside a directory instead of uploading their targets
    #[arg(long)]
    no_follow_symlinks: bool,

    #[command(flatten)]
    concurrency: Concurrency,

    #[command(flatten)]
    naming: Naming,

    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

/// What is uploaded.
enum Input {
    File(File, Option<FileSnapshot>),
    Directory(Box<SourceTree>),
}

impl Put {
    pub fn run(self) -> Result<()> {
        self.check_order()?;
        let input = self.input()?;
        let (name, transfers) = match input {
            Input::File(..) => (self.naming.resolve(&self.servers, &self.key)?, 1),
            Input::Directory(_) => {
                let prefix = self.key.to_directory_prefix();
                let name = self.naming.resolve_prefix(&self.servers, &prefix)?;
                (name, self.concurrency.jobs)
            }
        };
        let result = match &name {
            Name::Object(object) if self.options.ttl.is_none() => {
                connect::run_unconnected(async || {
                    self.check_bucket(object).await?;
                    let room = Room::load_if_possible(&self.servers).await;
                    self.put_object(object, &room, input).await
                })
            }
            Name::Key(_) | Name::Object(_) => {
                let put = async |client: &Client| self.put_key(client, &name, input).await;
                self.servers.run_parallel(transfers, put)
            }
            Name::Repository(_) | Name::Image(_) => {
                let reason =
                    "a mirror is read-only: put to a bucket, or add --literal for a plain key";
                return Err(name::unsupported(&name, reason));
            }
        };
        result.with_context(|| format!("cannot put {} to {}", self.key, self.servers))
    }

    /// Refuses arguments in the order of `cp`, which would fail anyway.
    fn check_order(&self) -> Result<()> {
        let name = Path::new(OsStr::from_bytes(self.key.as_ref()));
        let is_swapped = self.file.as_os_str() != "-" && !self.file.exists() && name.exists();
        ensure!(
            !is_swapped,
            "cannot read {file:?}, which does not exist. The name in the cache comes first, so you may \
             mean `infinicache put {file} {name}`",
            file = escape(self.file.as_os_str().as_bytes()),
            name = escape(self.key.as_ref()),
        );
        Ok(())
    }

    fn input(&self) -> Result<Input> {
        let shown = self.file.display();
        if self.file.as_os_str() != "-" && self.file.is_dir() {
            let refusal =
                ExitReason::Invalid("--delete requires a prefix that is not empty".into());
            ensure!(!self.delete || !self.key.as_ref().is_empty(), refusal);
            let options = self.patterns.apply(DirectoryOptions::default());
            let tree = SourceTree::walk(&self.file, !self.no_follow_symlinks, options);
            tree.skipped.iter().for_each(exit::notice);
            return Ok(Input::Directory(Box::new(tree)));
        }
        ensure!(!self.recursive, "--recursive: {shown} is not a directory");
        let text = format!("--delete, --include and --exclude: {shown} is not a directory");
        ensure!(
            !self.delete && self.patterns.is_empty(),
            ExitReason::Invalid(text)
        );
        let (file, snapshot) = open(&self.file).with_context(|| format!("cannot read {shown}"))?;
        Ok(Input::File(file, snapshot))
    }

    /// Fails before anything is read if the cache lacks the bucket.
    async fn check_bucket(&self, object: &ObjectName) -> Result<()> {
        let bucket = &object.bucket;
        let summary = format!(
            "the cache has no bucket {bucket:?} that you may use: start it with --bucket {bucket}, \
             or add --literal for a plain key"
        );
        ensure!(
            name::has_bucket(&self.servers, bucket).await?,
            ExitReason::Missing(summary)
        );
        Ok(())
    }

    /// Stores values, unless the key belongs to a bucket with an origin.
    async fn put_key(&self, client: &Client, name: &Name, input: Input) -> Result<()> {
        let mut key = Key::from_bytes(name.key().unwrap_or_default());
        if let Name::Object(object) = name {
            self.check_bucket(object).await?;
            key = self.key_in_bucket(object, &input)?;
        }
        let text = key.to_text();
        if FOREIGN_SCHEMES.iter().any(|it| text.starts_with(it)) && !self.naming.is_literal() {
            exit::notice(format_args!(
                "{key} is stored as a plain key; a bucket of the cache is s3://BUCKET"
            ));
        }
        let room = Room::load(&self.servers, client.proxies(), key.as_ref()).await;
        if let Some(object) = name.object()
            && text.contains('/')
            && room.origins().has_origin(key.as_ref())
        {
            let reason = if self.options.ttl.is_some() {
                "--ttl does not apply to an origin's objects"
            } else if name::has_bucket(&self.servers, &object.bucket).await? {
                return self.put_object(&object, &room, input).await;
            } else {
                "only a --bucket with write=through or write=back can write to it"
            };
            bail!(Error::Refused(
                format!("the key belongs to an origin, and {reason}").into()
            ));
        }
        if let Some(object) = name.object()
            && text.contains('/')
            && !self.naming.is_literal()
        {
            name::warn_of_missing_bucket(&self.servers, &object).await;
        }
        if let Input::Directory(tree) = &input {
            self.check_room(&room, &key, tree)?;
        }
        self.upload(Store::Values(client), &key, input, &room).await
    }

    async fn put_object(&self, object: &ObjectName, room: &Room, input: Input) -> Result<()> {
        let key = self.key_in_bucket(object, &input)?;
        let may_be_evicted = !room.origins().has_origin(key.as_ref());
        match &input {
            // The gateway learns the size part by part, and would evict everything else first.
            Input::File(_, Some(snapshot)) if may_be_evicted => {
                room.check(Some(key.as_ref()), snapshot.length)?;
            }
            Input::Directory(tree) if may_be_evicted => self.check_room(room, &key, tree)?,
            _ => {}
        }
        let client = self.servers.buckets()?;
        self.upload(Store::Buckets(&client), &key, input, room)
            .await
    }

    /// Returns `BUCKET/KEY`. As with `cp`, a file keeps its name in a directory.
    fn key_in_bucket(&self, object: &ObjectName, input: &Input) -> Result<Key> {
        let mut key = object.to_string().into_bytes();
        if matches!(input, Input::File(..)) && key.ends_with(b"/") {
            let name = self.file.file_name().filter(|name| *name != "-");
            let missing = || ExitReason::Invalid("standard input requires a whole key".into());
            key.extend(name.ok_or_else(missing)?.as_encoded_bytes());
        }
        Ok(Key::from_bytes(key))
    }

    /// Fails if the last files of `tree` would evict its first.
    fn check_room(&self, room: &Room, prefix: &Key, tree: &SourceTree) -> Result<()> {
        // With these, the cache need not hold all files at once.
        if self.options.xx || self.options.ttl.is_some() {
            return Ok(());
        }
        let size = tree.files.iter().map(|file| file.size).sum();
        room.check_files(Some(prefix.as_ref()), size)
    }

    async fn upload(&self, store: Store<'_>, key: &Key, input: Input, room: &Room) -> Result<()> {
        let (file, snapshot) = match input {
            Input::File(file, snapshot) => (file, snapshot),
            Input::Directory(tree) => {
                let upload = DirectoryUpload {
                    tree: &tree,
                    prefix: key,
                    options: self.options,
                    concurrency: self.concurrency,
                    may_be_evicted: !room.origins().has_origin(key.as_ref()),
                    deletes: self.delete,
                    quiet: self.quiet,
                };
                return upload.run(store).await;
            }
        };
        let size = snapshot.map(|snapshot| snapshot.length);
        let progress = Progress::new(format!("put {key}"), size, self.quiet);
        let upload = Upload {
            key,
            file,
            snapshot,
            options: self.options,
            is_unordered: false,
        };
        match store.send(upload, &progress).await {
            Ok(true) => progress.finish(),
            Ok(false) if self.options.nx => bail!(ExitReason::KeyExists),
            Ok(false) => bail!(ExitReason::KeyMissing),
            Err(error) if store::kind_of(&error) == Some(ErrorKind::NoRoom) => {
                return Err(room.explain(key.as_ref(), size.unwrap_or(progress.position())));
            }
            Err(error) => return Err(error),
        }
        Ok(())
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
