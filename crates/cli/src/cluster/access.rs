//! The password file or ACL file of a local cache.
//!
//! The proxies read and reload the file. This module only rejects, before anything starts, a file
//! that would leave the cache open or that the proxies could not use.

use std::{
    env,
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use infinicache_daemon::read_secret_file;

use crate::{exit, launcher::Launcher};

const PASSWORD_VARIABLE: &str = "INFINICACHE_PASSWORD_FILE";
const ACL_VARIABLE: &str = "INFINICACHE_ACL_FILE";

/// The largest ACL file that a proxy accepts, in bytes.
const MAX_ACL_BYTES: u64 = 16 << 20;

/// How clients authenticate.
#[derive(Args, Clone, Debug, Default)]
pub struct AccessFiles {
    /// File with the password that clients must give, like requirepass in Redis; reloaded when it changes
    #[arg(long, env = PASSWORD_VARIABLE, value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// File with users and their rules, like aclfile in Redis; reloaded when it changes. Not with --password-file
    #[arg(long, env = ACL_VARIABLE, value_name = "FILE")]
    pub acl_file: Option<PathBuf>,
}

impl AccessFiles {
    /// Checks the file, and prints a warning if it lets clients in without a password.
    ///
    /// # Errors
    ///
    /// If both files are set, or the file is missing, empty or not a regular file.
    pub fn check(&self) -> Result<()> {
        let (flag, variable, file, checked) = match (&self.password_file, &self.acl_file) {
            (None, None) => return Ok(()),
            (Some(file), None) => (
                "--password-file",
                PASSWORD_VARIABLE,
                file,
                check_password(file),
            ),
            (None, Some(file)) => ("--acl-file", ACL_VARIABLE, file, check_users(file)),
            (Some(_), Some(_)) => bail!(
                "both --password-file ({PASSWORD_VARIABLE}) and --acl-file ({ACL_VARIABLE}) are set: \
                 put the password in the ACL file"
            ),
        };
        match checked.with_context(|| format!("{flag} {}", file.display())) {
            // In version 0.1 the variables went to the proxy unchecked, and it starts with an empty
            // ACL file as Redis does. It rejects a missing file or an empty password by itself.
            Err(error) if env::var_os(variable).is_some_and(|value| value == *file) => {
                exit::say(format_args!("warning: {error:#}"));
                Ok(())
            }
            checked => checked,
        }
    }

    /// Passes the file on to a proxy.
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

fn check_password(file: &Path) -> Result<()> {
    ensure_regular(file)?;
    let password = read_secret_file(file)?;
    ensure!(!password.trim_ascii().is_empty(), "the file is empty");
    Ok(())
}

fn check_users(file: &Path) -> Result<()> {
    ensure_regular(file)?;
    let mut text = Vec::new();
    File::open(file)?
        .take(MAX_ACL_BYTES)
        .read_to_end(&mut text)?;
    let text = String::from_utf8_lossy(&text);
    let lines = text.lines();
    let names: Vec<&str> = lines
        .filter_map(|it| it.split_whitespace().nth(1))
        .collect();
    ensure!(
        !names.is_empty(),
        "the file defines no users, so anyone could use the cache without a password"
    );
    if !names.contains(&"default") {
        exit::say(format_args!(
            "warning: {} does not define the user \"default\", so anyone can use the cache without \
             a password: add the line \"user default off\"",
            file.display()
        ));
    }
    Ok(())
}

fn ensure_regular(file: &Path) -> Result<()> {
    ensure!(
        fs::metadata(file)?.is_file(),
        "not a regular file: the proxies must be able to read it repeatedly"
    );
    Ok(())
}
