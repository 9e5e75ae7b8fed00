//! Lists a directory in the order of S3, and enters only the subdirectories that a page needs.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::{self, DirEntry},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Instant,
};

use infinicache_host::clock;

use crate::{
    config::template::Naming,
    directory::{
        attributes::{MARKER_ETAG, etag, is_marker},
        classify, last_modified,
    },
    error::OriginError,
    listing::{ListedObject, PageBuilder},
};

/// One walk of a directory. It blocks.
pub(crate) struct Walk<'a> {
    pub(crate) root: &'a Path,
    pub(crate) naming: &'a Naming,
    pub(crate) page: &'a mut PageBuilder,
    pub(crate) deadline: Instant,
}

impl Walk<'_> {
    /// Fills the page.
    pub(crate) fn run(mut self) -> Result<(), OriginError> {
        let prefix = self.page.query().prefix.clone();
        let start = &prefix[..prefix.rfind('/').map_or(0, |it| it + 1)];
        let walked = self.visit(start, &mut Vec::new());
        walked.or_else(|error| match classify(error, self.root) {
            OriginError::NotFound => Ok(()),
            error => Err(error),
        })?;
        // Otherwise a file system that has vanished during the walk would look empty.
        fs::metadata(self.root).map_err(|error| classify(error, self.root))?;
        Ok(())
    }

    /// Adds what is below `directory`, which is empty or ends with `/`.
    fn visit(&mut self, directory: &str, ancestors: &mut Vec<(u64, u64)>) -> io::Result<()> {
        let path = self.root.join(directory);
        let metadata = fs::metadata(&path)?;
        let id = (metadata.dev(), metadata.ino());
        // A loop of links has no end.
        if ancestors.contains(&id) {
            return Ok(());
        }
        if self.page.wants(directory) && self.naming.is_valid(directory) && is_marker(&path)? {
            self.page.add(ListedObject {
                key: directory.to_owned(),
                size: 0,
                etag: Some(MARKER_ETAG.to_owned()),
                last_modified: last_modified(&metadata),
                storage_class: None,
            });
            if !self.page.wants_below(directory) {
                return Ok(());
            }
        }
        // A heap, because a page needs only the first few of what may be millions of names.
        let mut names = BinaryHeap::new();
        for entry in fs::read_dir(path)? {
            self.check_deadline()?;
            names.extend(self.wanted_name(directory, &entry?).map(Reverse));
        }
        ancestors.push(id);
        let mut result = Ok(());
        while let Some(Reverse(name)) = names.pop()
            && result.is_ok()
            && !self.page.is_complete()
        {
            result = self.add(&name, ancestors);
        }
        ancestors.pop();
        result
    }

    /// Returns the name by which an entry is sorted. That of a directory ends with `/`.
    fn wanted_name(&self, directory: &str, entry: &DirEntry) -> Option<String> {
        let name = [directory, entry.file_name().to_str()?].concat();
        let is_directory = match entry.file_type() {
            Ok(kind) if kind.is_symlink() => entry.path().is_dir(),
            kind => kind.is_ok_and(|it| it.is_dir()),
        };
        if is_directory {
            let name = name + "/";
            (self.page.wants_below(&name) && self.naming.is_valid_start(&name)).then_some(name)
        } else {
            (self.page.wants(&name) && self.naming.is_valid(&name)).then_some(name)
        }
    }

    fn add(&mut self, name: &str, ancestors: &mut Vec<(u64, u64)>) -> io::Result<()> {
        self.check_deadline()?;
        let result = match name.ends_with('/') {
            true if self.page.wants_below(name) => self.visit(name, ancestors),
            false if self.page.wants(name) => self.add_file(name),
            _ => Ok(()),
        };
        let Err(error) = result else {
            return Ok(());
        };
        match error.kind() {
            // It was deleted meanwhile.
            ErrorKind::NotFound | ErrorKind::NotADirectory => {}
            // Most volumes have this directory, and only root may read it.
            ErrorKind::PermissionDenied if name.ends_with("lost+found/") => {}
            ErrorKind::PermissionDenied if self.page.common_prefix(name).is_some() => {
                self.page.add_prefix(name);
            }
            ErrorKind::TimedOut => return Err(error),
            // A link that leads to itself is not an object.
            _ if !name.ends_with('/') && self.root.join(name).is_symlink() => {}
            _ => return Err(error),
        }
        Ok(())
    }

    fn add_file(&mut self, name: &str) -> io::Result<()> {
        let file = fs::metadata(self.root.join(name))?;
        if file.is_file() {
            self.page.add(ListedObject {
                key: name.to_owned(),
                size: file.len(),
                etag: Some(etag(&file)),
                last_modified: last_modified(&file),
                storage_class: None,
            });
        }
        Ok(())
    }

    fn check_deadline(&self) -> io::Result<()> {
        if clock::now() > self.deadline {
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}
