//! The files of one version of a source.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{name::is_relative_path, save_rules::mark::Mark, tree::parents};
use crate::error::{Error, ErrorKind};

/// The limit on a source's files, whose descriptions then take about 400 MB. A terabyte in shards of 512 MiB has
/// 2,000, and a step of 1,024 ranks about 4,000.
const MAX_FILES: usize = 1_000_000;

/// The selected files of one version of a source. Its serialized form is for processes of the same release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The source's URL, which for a hub names the commit.
    pub url: String,
    /// Whether the fallback has described the files, because the cache was unreachable.
    pub is_from_fallback: bool,
    /// The files, sorted by name.
    pub files: Vec<FileEntry>,
    /// The names of files that belong to a save, but have been deleted or evicted.
    pub missing: Vec<String>,
    /// The directories that have a marker in a bucket, and so exist even without files. Their names are valid.
    #[serde(default)]
    pub directories: Vec<String>,
}

/// One version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// The path within the directory. A key such as `../a` gives a name that no method here accepts.
    pub name: String,
    /// `BUCKET/KEY`, or the path of the file's URL at the hub.
    pub path: String,
    /// The size in bytes.
    pub size: u64,
    /// The ETag, with its quotes.
    pub etag: String,
    pub(super) digest: Option<Digest>,
    /// Present if the file belongs to a save, and must therefore have its listed version.
    #[serde(default)]
    pub(super) other_saves: Option<OtherSaves>,
}

/// How to recognize a file that a save has written to a model's directory. Marks travel with copies, so one counts only
/// if it names this very place, or a save whose shards are there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OtherSaves {
    /// The IDs of the saves that have left shards, other than the one that the index names.
    pub(super) ids: BTreeSet<String>,
    /// The place that a save would have marked the file with, if the index records its save's files.
    pub(super) place: Option<String>,
    /// The IDs of the saves whose files a later save with a manifest has found there and left, as a person might.
    pub(super) accepted: BTreeSet<String>,
    /// True if one of `ids` has begun after the index was written, and so may have replaced the file.
    pub(super) has_later: bool,
    /// True if the directory is known to store marks.
    pub(super) has_marks: bool,
}

impl OtherSaves {
    /// Returns whether a save may have written the file with this `metadata`. A fallback supplies none.
    pub(super) fn may_have_written(&self, metadata: Option<&BTreeMap<String, String>>) -> bool {
        match metadata.and_then(Mark::of) {
            None => self.has_later && !(self.has_marks && metadata.is_some()),
            Some(Mark::Placed { save, .. }) if self.accepted.contains(save) => false,
            Some(Mark::Placed { save, place }) => {
                self.ids.contains(save) || self.place.as_deref() == Some(place)
            }
            Some(Mark::Bare) => self.place.is_some() && !self.ids.is_empty(),
        }
    }
}

/// A hash in hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Digest {
    /// The SHA-256 of a hub's large file.
    Sha256(String),
    /// The ID that Git gives to a hub's small file.
    GitBlob(String),
    /// The SHA-256 that a save has recorded. It does not apply once a person has replaced the file.
    Saved(String),
}

/// A commit of a hub's repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Commit {
    /// `OWNER/NAME`, with `datasets/` or `spaces/` before it unless it is a model.
    pub repository: String,
    /// Its 40 hexadecimal digits.
    pub hash: String,
    /// The path that the source names within the repository, which is empty for the root.
    pub path: String,
    /// The paths of the repository's files. A hub may leave some out if there are over 10,000.
    pub names: Vec<String>,
    /// Whether the hub itself has answered, because the mirror was unreachable.
    pub is_from_fallback: bool,
}

impl Manifest {
    /// Checks that the files make a complete directory.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if a name would leave the directory or is not unique, and
    /// [`ErrorKind::NotFound`] if a file is [missing](Self::missing).
    pub fn check(&self) -> Result<(), Error> {
        for file in &self.files {
            file.check_name()?;
            if let Some(parent) = parents(&file.name).find(|it| self.find(it).is_some()) {
                let text = format!(
                    "the source has both {parent:?} and {:?}: exclude one",
                    file.name
                );
                return Err(Error::new(ErrorKind::InvalidInput, text));
            }
        }
        if let Some([file, _]) = self
            .files
            .array_windows()
            .find(|[one, next]| one.name == next.name)
        {
            let text = format!("the source lists {:?} twice: exclude it", file.name);
            return Err(Error::new(ErrorKind::InvalidInput, text));
        }
        if let Some(name) = self.missing.first() {
            let text = format!("{name:?} belongs to the save, but has been deleted or evicted");
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        Ok(())
    }

    pub(super) fn find(&self, name: &str) -> Option<&FileEntry> {
        let index = self.files.binary_search_by(|it| it.name[..].cmp(name));
        self.files.get(index.ok()?)
    }
}

impl FileEntry {
    /// Returns the entry of a bucket's object.
    pub(super) fn new(name: &str, path: String, size: u64, etag: String) -> Self {
        Self {
            name: name.to_owned(),
            path,
            size,
            etag,
            digest: None,
            other_saves: None,
        }
    }

    /// Returns whether its version is a hash of its contents.
    pub(super) fn is_of_hub(&self) -> bool {
        matches!(self.digest, Some(Digest::Sha256(_) | Digest::GitBlob(_)))
    }

    /// Returns whether it belongs to no save or commit, so that any of its versions will do.
    pub(super) fn is_ordinary(&self) -> bool {
        self.other_saves.is_none() && self.digest.is_none()
    }

    /// Returns a text that two files of one source share only if they have the same bytes.
    pub fn version(&self) -> String {
        match &self.digest {
            Some(Digest::Sha256(hash) | Digest::GitBlob(hash)) => hash.clone(),
            // With the hash, a file is checked again whenever another save claims it.
            Some(Digest::Saved(hash)) => format!("{} {} {hash}", self.path, self.etag),
            None => format!("{} {}", self.path, self.etag),
        }
    }

    pub(super) fn check_name(&self) -> Result<(), Error> {
        if is_relative_path(&self.name) {
            return Ok(());
        }
        let text = format!("{:?} is not a valid file name: exclude it", self.name);
        Err(Error::new(ErrorKind::InvalidInput, text))
    }
}

/// Refuses a listing that has grown too long.
pub(super) fn check_count(files: usize) -> Result<(), Error> {
    if files <= MAX_FILES {
        return Ok(());
    }
    let text = format!("the source has more than {MAX_FILES} files: name a subdirectory");
    Err(Error::new(ErrorKind::InvalidInput, text))
}

/// Returns the sum of the files' sizes.
pub(super) fn total_size(files: &[FileEntry]) -> u64 {
    let sizes = files.iter().map(|file| file.size);
    sizes.fold(0, u64::saturating_add)
}

/// Returns whether `text` consists of `length` lower-case hexadecimal digits.
pub(super) fn is_hex(text: &str, length: usize) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == length && text.bytes().all(is_digit)
}
