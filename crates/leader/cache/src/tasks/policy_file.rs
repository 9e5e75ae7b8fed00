//! Signals to `infinicache job` that its change to the policy file is in effect.
//!
//! The leader holds a shared lock on the file. The command replaces the file and waits for an
//! exclusive lock on the old one, which the leader releases after it has locked and applied the new
//! one. The command does not need the proxy's address, and the proxy does not need write access.

use std::{
    fs::{self, File, TryLockError},
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

/// The policy file, and the versions of it that are locked.
#[derive(Debug)]
pub(crate) struct PolicyFile {
    path: PathBuf,
    /// The file that was last found at `path`, with its device and inode.
    current: Option<(File, (u64, u64))>,
    /// The previous file, which stays locked until the current one is in effect.
    previous: Option<File>,
}

impl PolicyFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            current: None,
            previous: None,
        }
    }

    /// Locks the file if it was replaced since the last call, and returns whether it was. Blocks on
    /// I/O.
    pub(crate) fn lock_if_replaced(&mut self) -> bool {
        let id = |it: fs::Metadata| (it.dev(), it.ino());
        let known = self.current.as_ref().map(|(_, id)| *id);
        if fs::metadata(&self.path)
            .ok()
            .map(id)
            .is_none_or(|it| Some(it) == known)
        {
            return false;
        }
        let opened = File::open(&self.path).and_then(|it| Ok((id(it.metadata()?), it)));
        let Ok((id, file)) = opened else {
            return false;
        };
        // A command may be probing the lock, so retry later. If locks are unsupported, continue
        // without one.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return false;
        }
        self.previous = self.current.replace((file, id)).map(|(file, _)| file);
        true
    }

    /// Signals that the current file is in effect.
    pub(crate) fn acknowledge(&mut self) {
        self.previous = None;
    }
}
