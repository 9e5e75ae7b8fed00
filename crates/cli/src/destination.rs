//! The destination of a download: a file that is replaced atomically, or a stream.

use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

/// An open output file. A regular file gets its final name only when it is complete.
#[derive(Debug)]
pub struct Destination {
    file: File,
    /// The name to use in messages.
    name: PathBuf,
    /// The temporary and the final path, if the file has yet to be renamed.
    moves: Option<(PathBuf, PathBuf)>,
}

impl Destination {
    /// Opens `path`, or standard output for `None` or `-`.
    ///
    /// A regular file is written under a temporary name in the same directory until
    /// [`Destination::complete`]. Devices and pipes are written directly.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened for writing.
    pub fn open(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path.filter(|path| *path != "-") else {
            // Bypass the line buffering of `Stdout`.
            let file = io::stdout().as_fd().try_clone_to_owned()?.into();
            return Ok(Self {
                file,
                name: "standard output".into(),
                moves: None,
            });
        };
        let opened = open(path);
        let (file, moves) =
            opened.with_context(|| format!("cannot write to {}", path.display()))?;
        Ok(Self {
            file,
            name: path.into(),
            moves,
        })
    }

    /// Returns a handle for writing the contents.
    ///
    /// # Errors
    ///
    /// If the process is out of file descriptors.
    pub fn file(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Renames the file into place, atomically replacing an existing one.
    ///
    /// # Errors
    ///
    /// If the rename fails. The temporary file is removed then.
    pub fn complete(mut self) -> Result<()> {
        if let Some((from, to)) = &self.moves {
            fs::rename(from, to).with_context(|| format!("cannot write to {self}"))?;
            self.moves = None;
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<(File, Option<(PathBuf, PathBuf)>)> {
    let existing = match fs::metadata(path) {
        Ok(existing) => Some(existing),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if let Some(existing) = &existing
        && !existing.is_file()
    {
        return Ok((OpenOptions::new().write(true).open(path)?, None));
    }
    // Keep a symbolic link, and replace its target.
    let target = match &existing {
        Some(_) => fs::canonicalize(path)?,
        None if path.file_name().is_some() => path.to_owned(),
        None => return Err(io::ErrorKind::IsADirectory.into()),
    };
    let temporary = target.with_file_name(temporary_name()?);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&temporary)?;
    if let Some(existing) = existing {
        // Not every file system supports permissions.
        let _ = file.set_permissions(existing.permissions());
    }
    Ok((file, Some((temporary, target))))
}

/// Returns a random name for a file that is still being downloaded.
pub(crate) fn temporary_name() -> io::Result<String> {
    let random = getrandom::u64().map_err(io::Error::other)?;
    Ok(format!(".infinicache-{random:016x}.part"))
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.display().fmt(f)
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if let Some((temporary, _)) = &self.moves {
            // The download has already failed, and that error is the one to report.
            let _ = fs::remove_file(temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write,
        os::unix::fs::{PermissionsExt, symlink},
    };

    use super::*;

    /// An empty temporary directory that is removed on drop.
    struct Directory(PathBuf);

    impl Directory {
        fn new() -> Self {
            let name = format!("infinicache-test-{:016x}", getrandom::u64().unwrap());
            let path = std::env::temp_dir().join(name);
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        fn names(&self) -> Vec<String> {
            let names = fs::read_dir(&self.0).unwrap();
            let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name();
            let mut names: Vec<_> = names
                .map(name)
                .map(|name| name.into_string().unwrap())
                .collect();
            names.sort();
            names
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn write(destination: &Destination, text: &str) {
        destination
            .file()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
    }

    #[test]
    fn file_appears_only_when_complete() {
        let directory = Directory::new();
        let path = directory.0.join("copy");
        let destination = Destination::open(Some(&path)).unwrap();
        write(&destination, "half");
        assert!(!path.exists());
        drop(destination);
        assert!(directory.names().is_empty());

        let destination = Destination::open(Some(&path)).unwrap();
        write(&destination, "whole");
        destination.complete().unwrap();
        assert_eq!(directory.names(), ["copy"]);
        assert_eq!(fs::read(&path).unwrap(), b"whole");
    }

    #[test]
    fn replacing_keeps_permissions_and_symlinks() {
        let directory = Directory::new();
        let (path, link) = (directory.0.join("file"), directory.0.join("link"));
        fs::write(&path, "before").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        symlink("file", &link).unwrap();
        let destination = Destination::open(Some(&link)).unwrap();
        write(&destination, "after");
        destination.complete().unwrap();
        assert_eq!(directory.names(), ["file", "link"]);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read(&path).unwrap(), b"after");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    #[test]
    fn device_is_written_directly() {
        let destination = Destination::open(Some(Path::new("/dev/null"))).unwrap();
        write(&destination, "nothing");
        assert!(destination.moves.is_none());
    }

    #[test]
    fn error_names_the_unwritable_path() {
        for path in ["/nowhere/file", "/tmp", "/"] {
            let error = Destination::open(Some(Path::new(path))).unwrap_err();
            assert!(error.to_string().ends_with(path), "{error:#}");
        }
    }
}
