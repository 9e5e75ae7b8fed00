//! The directory of each volume, and the record by which a later process finds it.
//!
//! ```text
//! v1/lock
//! v1/empty/              the second layer of every mount
//! v1/records/ID          a volume's record, which is on the disk so that it outlasts a reboot
//! v1/MEDIUM/trees/ID/    its hard links to the files of the store, which is in `v1/MEDIUM` too
//! ```
//!
//! A record is written after its tree and removed before it, so a tree that has a record is complete. The functions
//! here block.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{
    ledger::{StoredFile, hash},
    mounts,
    options::Medium,
    request::Selection,
    store::{FileStore, Hold, for_each_concurrently, remove_tree, unless_missing},
};

/// The directory of this format.
const FORMAT: &str = "v1";

/// The file in which a record is written before it gets its name.
const UNFINISHED: &str = "new";

/// The version of a source that a pod has been given.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VolumeRecord {
    pub(crate) target: PathBuf,
    pub(crate) selection: Selection,
    /// The identity of the cache.
    pub(crate) cache: String,
    /// The source, which for a hub names the commit.
    pub(crate) url: String,
    pub(crate) files: Vec<StoredFile>,
}

/// The volumes of a host.
pub(crate) struct Volumes {
    root: PathBuf,
    medium: Medium,
    _lock: File,
}

/// Returns a name for the volume at `target`.
pub(crate) fn id_of(target: &Path) -> String {
    hash(&[&target.to_string_lossy()])
}

impl Volumes {
    /// Locks `directory`, and frees what an earlier process has kept on the other medium.
    pub(crate) fn open(directory: &Path, medium: Medium) -> anyhow::Result<Self> {
        let is_plain = directory
            .to_str()
            .is_some_and(|it| !it.contains([':', ',', '\\']));
        ensure!(
            directory.is_absolute() && is_plain,
            "expected an absolute path without a colon, a comma or a backslash"
        );
        let root = directory.join(FORMAT);
        // The files are readable by everyone, so this keeps the host's other users out.
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&root)?;
        let lock = File::create(root.join("lock"))?;
        lock.try_lock().context("another plug-in is using it")?;
        let volumes = Self {
            root,
            medium,
            _lock: lock,
        };
        if medium == Medium::Memory {
            mounts::mount_memory(&volumes.store_root()).context("cannot mount a tmpfs")?;
        }
        for directory in [volumes.records(), volumes.empty(), volumes.trees(medium)] {
            fs::create_dir_all(directory)?;
        }
        for other in Medium::ALL.into_iter().filter(|other| *other != medium) {
            FileStore::abandon(&volumes.root.join(other.name()))?;
        }
        Ok(volumes)
    }

    /// Returns the directory of the store, which must be on the file system of the trees.
    pub(crate) fn store_root(&self) -> PathBuf {
        self.root.join(self.medium.name())
    }

    fn records(&self) -> PathBuf {
        self.root.join("records")
    }

    fn empty(&self) -> PathBuf {
        self.root.join("empty")
    }

    fn trees(&self, medium: Medium) -> PathBuf {
        self.root.join(medium.name()).join("trees")
    }

    fn tree(&self, target: &Path) -> PathBuf {
        self.trees(self.medium).join(id_of(target))
    }

    /// Returns all records, and deletes what an interrupted call has left.
    pub(crate) fn recover(&self) -> io::Result<Vec<VolumeRecord>> {
        for trees in Medium::ALL.map(|medium| self.trees(medium)) {
            for tree in entries_of(&trees)? {
                if !self
                    .records()
                    .join(tree.file_name().unwrap_or_default())
                    .try_exists()?
                {
                    remove_tree(&tree)?;
                }
            }
        }
        let mut records = Vec::new();
        for path in entries_of(&self.records())? {
            if path.extension().is_some_and(|it| it == UNFINISHED) {
                fs::remove_file(path)?;
                continue;
            }
            match serde_json::from_slice(&fs::read(&path)?) {
                Ok(record) => records.push(record),
                Err(error) => {
                    warn!(event = "invalid_record", ?path, %error, "cannot read a volume's record");
                    // Without its target, no sweep can find it. If a pod uses it, the kubelet will unpublish it.
                    let id = path.file_name().unwrap_or_default().to_string_lossy();
                    if !mounts::shows_tree(&id)? {
                        self.remove_by_id(&id)?;
                    }
                }
            }
        }
        Ok(records)
    }

    /// Returns whether the recorded volume at `target` has its tree, which a reboot takes from memory.
    pub(crate) fn has_tree(&self, target: &Path) -> bool {
        self.tree(target).is_dir()
    }

    /// Creates a volume in which the files of `hold` have these `names`, and which has `directories` even if they are
    /// empty. It replaces one that is not mounted.
    pub(crate) fn create(
        &self,
        record: &VolumeRecord,
        hold: &Hold,
        names: &[&str],
        directories: &[String],
    ) -> io::Result<()> {
        self.remove(&record.target)?;
        let created = self.write(record, hold, names, directories);
        if created.is_err() {
            self.remove(&record.target)?;
        }
        created
    }

    fn write(
        &self,
        record: &VolumeRecord,
        hold: &Hold,
        names: &[&str],
        directories: &[String],
    ) -> io::Result<()> {
        let tree = self.tree(&record.target);
        hold.link(names, &tree)?;
        for directory in directories {
            fs::create_dir_all(tree.join(directory))?;
        }
        let names = names
            .iter()
            .copied()
            .chain(directories.iter().map(String::as_str));
        let parents = names.flat_map(|name| Path::new(name).ancestors().skip(1));
        let directories = BTreeSet::from_iter(parents).into_iter();
        let directories = Vec::from_iter(directories.map(|directory| tree.join(directory)));
        for_each_concurrently(&directories, |directory| File::open(directory)?.sync_all())?;

        let path = self.records().join(id_of(&record.target));
        let unfinished = path.with_extension(UNFINISHED);
        let mut file = File::create(&unfinished)?;
        file.write_all(&serde_json::to_vec(record)?)?;
        file.sync_all()?;
        fs::rename(unfinished, path)?;
        File::open(self.records())?.sync_all()
    }

    pub(crate) fn mount(&self, target: &Path) -> io::Result<()> {
        mounts::mount_tree(&self.tree(target), &self.empty(), target)
    }

    /// Deletes the volume at `target`, which must not be mounted. It need not exist.
    pub(crate) fn remove(&self, target: &Path) -> io::Result<()> {
        self.remove_by_id(&id_of(target))
    }

    fn remove_by_id(&self, id: &str) -> io::Result<()> {
        let record = self.records().join(id);
        unless_missing(fs::remove_file(record.with_extension(UNFINISHED)))?;
        if record.try_exists()? {
            fs::remove_file(record)?;
            // After a power failure, the record must not return to a tree that is half deleted.
            File::open(self.records())?.sync_all()?;
        }
        let mut trees = Medium::ALL
            .into_iter()
            .map(|medium| self.trees(medium).join(id));
        trees.try_for_each(|tree| remove_tree(&tree))
    }

    /// Unmounts the tmpfs of an earlier process that kept its copies in memory, once no volume uses it.
    pub(crate) fn release_memory(&self) -> io::Result<()> {
        if self.medium != Medium::Memory && entries_of(&self.trees(Medium::Memory))?.is_empty() {
            mounts::unmount_all(&self.root.join(Medium::Memory.name()))?;
        }
        Ok(())
    }
}

/// Returns the paths in a directory, which need not exist.
fn entries_of(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}
