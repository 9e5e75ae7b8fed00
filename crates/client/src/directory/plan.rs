//! Decides what an update changes in its destination. It only reads, and it blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use super::{
    indexes::Indexes,
    manifest::{FileEntry, Manifest},
    patterns::Patterns,
    record::{Record, Written, source_of},
    tree::{Found, Stamp, Tree, cannot, parents},
};
use crate::error::{Error, ErrorKind};

/// The version that a destination is to have.
#[derive(Clone)]
pub(super) struct Goal {
    pub(super) destination: PathBuf,
    /// The files that the patterns select, and the current versions of the `earlier` ones.
    pub(super) manifest: Manifest,
    pub(super) patterns: Patterns,
    /// The names of the source's files that are wanted because the destination has them.
    pub(super) earlier: BTreeSet<String>,
    /// The files that `hf download` has fetched from the same source.
    pub(super) adopted: BTreeMap<String, Written>,
    /// The source's indexes above the weights that are edited or have new names.
    pub(super) indexes: Indexes,
    /// False if a file that the source does not list may only have been evicted.
    pub(super) may_remove: bool,
    /// True if the source is a bucket, to which the directory may be uploaded again.
    pub(super) is_of_bucket: bool,
}

/// The difference between a destination and its goal.
#[derive(Default)]
pub(super) struct Plan {
    /// The source, as the record spells it.
    pub(super) source: String,
    /// The record of the destination as it is now.
    pub(super) record: Record,
    /// The files that are absent or outdated.
    pub(super) arrivals: Vec<FileEntry>,
    /// The files that arrivals replace, and those that the source no longer has.
    pub(super) departures: BTreeMap<String, Stamp>,
    /// The wanted files that are current.
    pub(super) current: BTreeMap<String, Stamp>,
    /// The wanted files whose place has another file, which may have the same contents.
    pub(super) lookalikes: Vec<FileEntry>,
    /// The directories that are removed if they become empty.
    pub(super) emptied: BTreeSet<String>,
    /// The names of the files that are removed without a replacement.
    pub(super) removed: Vec<String>,
    /// The names of the files that stay because someone has edited them.
    pub(super) edited: Vec<String>,
    /// Those of the edited files of which the source has another version.
    pub(super) outdated: BTreeSet<String>,
    /// True if an edited file may only have been [touched](super::touched).
    has_touched_files: bool,
    /// True if such a file would then be replaced or removed.
    has_touched_departures: bool,
    /// The names of the files that stay although the source does not list them.
    pub(super) retained: Vec<String>,
    /// True if the record should get the goal's patterns, even if no file changes.
    pub(super) has_new_patterns: bool,
    has_new_directories: bool,
}

/// Returns the error for a file that is in the way.
pub(super) fn refusal(path: &Path, problem: &str) -> Error {
    let text = format!("{path:?} {problem}");
    Error::with_source(ErrorKind::Io, text, Errno::EXIST.into())
}

/// The problem of a file that no fetch has written.
pub(super) const FOREIGN: &str =
    "was created by something else, or copied without its time: move it away, or exclude it";

/// A destination, which may not exist yet.
pub(super) struct Survey<'a> {
    pub(super) goal: &'a Goal,
    pub(super) tree: Option<Tree>,
}

impl Survey<'_> {
    pub(super) fn look(&mut self, name: &str) -> Result<Found, Error> {
        let found = self
            .tree
            .as_mut()
            .map_or(Ok(Found::Nothing), |tree| tree.look(name));
        found.map_err(|error| cannot("read", self.goal.destination.join(name))(error))
    }

    pub(super) fn refusal(&self, name: &str, problem: &str) -> Error {
        refusal(&self.goal.destination.join(name), problem)
    }
}

/// Opens a destination and reads its record.
pub(super) fn open(destination: &Path) -> Result<(Option<Tree>, Record), Error> {
    let open = || {
        let mut tree = Tree::open(destination)?;
        let record = tree.as_mut().map(Record::read).transpose()?;
        io::Result::Ok((tree, record.unwrap_or_default()))
    };
    open().map_err(cannot("read", destination))
}

impl Plan {
    /// Compares the destination with `goal`. Also returns the open destination, for [more checks](super::mixing).
    ///
    /// # Errors
    ///
    /// Fails if a file that must stay is in the way.
    pub(super) fn new(goal: &Goal) -> Result<(Self, Survey<'_>), Error> {
        let (mut tree, mut record) = open(&goal.destination)?;
        if let Some(tree) = &mut tree {
            record
                .adopt(tree, &goal.adopted)
                .map_err(cannot("read", &goal.destination))?;
        }
        let mut survey = Survey { goal, tree };
        let mut plan = Self {
            source: source_of(&goal.manifest.url),
            record,
            ..Self::default()
        };
        plan.find_removals(&mut survey)?;
        for file in &goal.manifest.files {
            plan.place(&mut survey, file)?;
        }
        for name in &goal.manifest.directories {
            if survey.look(name)? != Found::Directory {
                plan.has_new_directories |= plan.is_free(&mut survey, name)?;
            }
        }
        // An upload must know which of a bucket's files have been left out.
        plan.has_new_patterns = goal.is_of_bucket
            && goal.patterns != Patterns::default()
            && plan.record.patterns.get(&plan.source) != Some(&goal.patterns);
        Ok((plan, survey))
    }

    /// Returns whether the destination needs no change.
    pub(super) fn is_empty(&self) -> bool {
        self.keeps_files() && !self.has_new_patterns
    }

    /// Returns whether it needs none, and has no file that must be read to know that.
    pub(super) fn is_settled(&self) -> bool {
        self.is_empty() && !self.has_touched_files
    }

    /// Returns whether a caller that cannot write to the destination may use its files as they are.
    pub(super) fn is_usable(&self) -> bool {
        self.keeps_files() && !self.has_touched_departures
    }

    /// Returns whether its files need no change.
    fn keeps_files(&self) -> bool {
        self.arrivals.is_empty()
            && self.departures.is_empty()
            && self.lookalikes.is_empty()
            && self.emptied.is_empty()
            && !self.has_new_directories
            && !self.record.unfinished.contains(&self.source)
    }

    /// Finds the source's files and directories that it no longer has, and forgets the files that users have deleted.
    fn find_removals(&mut self, survey: &mut Survey<'_>) -> Result<(), Error> {
        let goal = survey.goal;
        let mut deleted = Vec::new();
        for (name, written) in &self.record.files {
            if goal.manifest.find(name).is_some() {
                continue;
            }
            let found = survey.look(name)?;
            let is_unfinished = self.record.unfinished.contains(&written.source);
            // Any other name was not looked for in the source.
            let is_gone = written.source == self.source
                && (goal.patterns.selects(name) || goal.earlier.contains(name));
            match written.unchanged(found) {
                None if found == Found::Nothing && !is_unfinished => deleted.push(name.clone()),
                _ if !is_gone => {}
                // A killed update has removed it. The record must forget it before a file takes its directory's name.
                None if found == Found::Nothing => {
                    self.removed.push(name.clone());
                    self.emptied.extend(parents(name).map(str::to_owned));
                }
                None => {
                    self.edited.push(name.clone());
                    if written.touched(found).is_some() {
                        self.has_touched_files = true;
                        self.has_touched_departures |= goal.may_remove && !written.is_adopted;
                    }
                }
                Some(_) if !goal.may_remove || written.is_adopted => {
                    self.retained.push(name.clone());
                }
                Some(stamp) => {
                    self.departures.insert(name.clone(), stamp);
                    self.removed.push(name.clone());
                    self.emptied.extend(parents(name).map(str::to_owned));
                }
            }
        }
        for name in deleted {
            self.record.files.remove(&name);
        }
        for (name, source) in &self.record.directories {
            if *source == self.source
                && goal.may_remove
                && goal.patterns.selects(&format!("{name}/"))
            {
                self.emptied
                    .extend(parents(&format!("{name}/")).map(str::to_owned));
            }
        }
        self.emptied.remove("");
        // A directory that stays in use keeps its mode, and the containers that have mounted it.
        let directories =
            Vec::from_iter(goal.manifest.directories.iter().map(|it| format!("{it}/")));
        let names = goal.manifest.files.iter().map(|file| &file.name);
        for parent in names.chain(&directories).flat_map(|name| parents(name)) {
            self.emptied.remove(parent);
        }
        Ok(())
    }

    /// Decides what happens at the name of a wanted file.
    fn place(&mut self, survey: &mut Survey<'_>, file: &FileEntry) -> Result<(), Error> {
        let name = &file.name;
        let version = file.version();
        let found = survey.look(name)?;
        let has_size = |size| matches!(found, Found::File(stamp) if stamp.size == size);
        let written = self.record.files.get(name);
        if found == Found::Nothing
            || !matches!(found, Found::File(_)) && self.is_free(survey, name)?
        {
            self.arrivals.push(file.clone());
        } else if let Some(written) = written {
            let has_version = (&written.version, written.size) == (&version, file.size);
            match written.unchanged(found) {
                Some(stamp) if has_version => _ = self.current.insert(name.clone(), stamp),
                _ if !has_version && written.source != self.source => {
                    let other = written.source.trim_end_matches('/');
                    let problem = format!("is from {other}: name another directory, or exclude it");
                    return Err(survey.refusal(name, &problem));
                }
                Some(stamp) => {
                    self.departures.insert(name.clone(), stamp);
                    self.arrivals.push(file.clone());
                }
                // The user may have uploaded the edit.
                None if !has_version
                    && written.differs_from.as_ref() != Some(&version)
                    && has_size(file.size) =>
                {
                    self.lookalikes.push(file.clone());
                }
                None => {
                    self.edited.push(name.clone());
                    if !has_version {
                        self.outdated.insert(name.clone());
                    }
                    if written.source == self.source && written.touched(found).is_some() {
                        self.has_touched_files = true;
                        self.has_touched_departures |= !has_version;
                    }
                }
            }
        } else if has_size(file.size) {
            self.lookalikes.push(file.clone());
        } else if found == Found::Other {
            let problem = "is a link, or is below a file, a link or a mount point: exclude it";
            return Err(survey.refusal(name, problem));
        } else {
            return Err(survey.refusal(name, FOREIGN));
        }
        Ok(())
    }

    /// Returns whether nothing is at `name` or in its way, once the departures and the emptied directories have gone.
    fn is_free(&self, survey: &mut Survey<'_>, name: &str) -> Result<bool, Error> {
        let leaves = |name: &str| self.departures.contains_key(name);
        if leaves(name) || parents(name).any(leaves) || survey.look(name)? == Found::Nothing {
            return Ok(true);
        }
        let tree = survey.tree.as_mut().filter(|_| self.emptied.contains(name));
        let contents = tree.and_then(|tree| tree.walk(name).ok());
        let goes = |name: &String| leaves(name) || self.emptied.contains(name);
        Ok(contents.is_some_and(|names| names.iter().all(goes)))
    }
}
