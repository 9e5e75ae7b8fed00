//! The password file or ACL file of a local cache.
//!
//! The proxies read and reload the file. This module runs their checks before any proxy starts.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use infinicache_proxy::AccessOptions;

use crate::launcher::Launcher;

const PASSWORD_VARIABLE: &str = "INFINICACHE_PASSWORD_FILE";
const ACL_VARIABLE: &str = "INFINICACHE_ACL_FILE";

/// The files that configure client authentication.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessFiles {
    /// File with the client password, like requirepass in Redis; reloaded when it changes
    #[arg(long, env = PASSWORD_VARIABLE, value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// File with users and their rules, like aclfile in Redis; reloaded when it changes. Conflicts with --password-file
    #[arg(long, env = ACL_VARIABLE, value_name = "FILE")]
    pub acl_file: Option<PathBuf>,

    /// Remembers the file between checks, which proxies that hibernate cannot do.
    #[arg(skip)]
    checked: OnceLock<AccessOptions>,
}

impl AccessFiles {
    /// Returns whether the cache has a password or users.
    pub fn is_set(&self) -> bool {
        self.password_file.is_some() || self.acl_file.is_some()
    }

    /// Validates the file as a proxy does: as at startup on the first call, then as for a reload.
    ///
    /// # Errors
    ///
    /// If both files are set, or the file is invalid or not a regular file.
    pub fn check(&self) -> Result<()> {
        let (flag, file) = match (&self.password_file, &self.acl_file) {
            (None, None) => return Ok(()),
            (Some(file), None) => ("--password-file", file),
            (None, Some(file)) => ("--acl-file", file),
            (Some(_), Some(_)) => bail!(
                "both --password-file ({PASSWORD_VARIABLE}) and --acl-file ({ACL_VARIABLE}) are set: \
                 put the password in the ACL file"
            ),
        };
        ensure_regular(file).with_context(|| format!("{flag} {}", file.display()))?;
        let options = || AccessOptions::new(self.password_file.clone(), self.acl_file.clone());
        self.checked.get_or_init(options).check()
    }

    /// Adds the file to the environment of `proxy`.
    pub(super) fn configure(&self, mut proxy: Launcher) -> Launcher {
        for (variable, file) in [
            (PASSWORD_VARIABLE, &self.password_file),
            (ACL_VARIABLE, &self.acl_file),
        ] {
            if let Some(file) = file {
                proxy.env.push((variable.into(), file.into()));
            }
        }
        proxy
    }
}

fn ensure_regular(file: &Path) -> Result<()> {
    ensure!(
        fs::metadata(file)?.is_file(),
        "not a regular file: the proxies must be able to read it repeatedly"
    );
    Ok(())
}
