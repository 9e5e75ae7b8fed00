//! Expands `~` in the directories that `up` creates.
//!
//! A shell leaves it alone in `--disks 1GB:~/nvme` and `--store=~/store`, and so does a configuration file. A directory
//! called `~` would invite `rm -r ~`.

use std::{env, path::Path};

/// Replaces a leading `~` in `directory` with the user's home directory.
pub fn expand_home(directory: String) -> String {
    // Earlier releases took the name literally, and their store must keep opening.
    if Path::new(&directory).exists() {
        return directory;
    }
    let rest = directory.strip_prefix('~');
    let rest = rest.filter(|rest| rest.is_empty() || rest.starts_with('/'));
    match (env::home_dir(), rest) {
        (Some(home), Some(rest)) => format!("{}{rest}", home.display()),
        _ => directory,
    }
}
