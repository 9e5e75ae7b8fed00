//! Loads users and passwords from `--password-file` or `--acl-file`.
//!
//! The file is reloaded when it changes. An invalid or empty file is an error at startup, because a
//! cache whose password is missing must not be left open. After startup, the last valid content
//! stays in effect.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use clap::Args;
use infinicache_daemon::{LastGood, follow};
use infinicache_host::text::secret;

use crate::acl::{accounts::Accounts, acl_file::AclFile, acl_text::AclText};

/// Authentication options: the password file or the ACL file.
#[derive(Args, Clone, Debug)]
pub struct AccessOptions {
    /// File with the password for Redis clients, like requirepass in Redis; reloaded when it
    /// changes
    #[arg(long, env = "INFINICACHE_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// File with users and their ACL rules, like aclfile in Redis; reloaded when it changes.
    /// Cannot be used with --password-file
    #[arg(long, env = "INFINICACHE_ACL_FILE", value_name = "FILE")]
    pub acl_file: Option<PathBuf>,

    #[arg(skip)]
    last_password: LastGood<Vec<u8>>,

    #[arg(skip)]
    last_users: LastGood<AclText>,
}

/// The loaded users, and the file to reload them from.
#[derive(Clone, Debug)]
pub struct Access {
    /// The user accounts. A reload updates them in place.
    pub accounts: Accounts,
    source: UserSource,
}

#[derive(Clone, Debug)]
enum UserSource {
    /// Only the `default` user exists, and it has no password.
    None,
    /// A file with the password of the `default` user.
    Password {
        file: PathBuf,
        last_good: LastGood<Vec<u8>>,
        applied: Arc<Vec<u8>>,
    },
    AclFile(AclFile),
}

impl AccessOptions {
    /// Creates options with the given files.
    pub fn new(password_file: Option<PathBuf>, acl_file: Option<PathBuf>) -> Self {
        Self {
            password_file,
            acl_file,
            last_password: LastGood::default(),
            last_users: LastGood::default(),
        }
    }

    /// Validates the file as it is now. Calls after the first apply the rules of a reload.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid, or if both files are set.
    pub fn check(&self) -> anyhow::Result<()> {
        self.load()?.refresh().map(drop)
    }

    /// Loads the users. If the file has become invalid since an earlier call, returns the last
    /// valid users.
    ///
    /// # Errors
    ///
    /// Fails if no valid content has ever been read from the file, or if both files are set.
    pub fn load(&self) -> anyhow::Result<Access> {
        let accounts = Accounts::default();
        let source = match (&self.password_file, &self.acl_file) {
            (None, None) => UserSource::None,
            (Some(file), None) => {
                let last_good = self.last_password.clone();
                let password = read_password(file, &last_good);
                let password = password.or_else(|error| last_good.fall_back(error))?;
                accounts.set_default_password(&password);
                UserSource::Password {
                    file: file.clone(),
                    last_good,
                    applied: password,
                }
            }
            (None, Some(path)) => {
                let last_good = self.last_users.clone();
                UserSource::AclFile(AclFile::open(path.clone(), last_good, &accounts)?)
            }
            (Some(_), Some(_)) => anyhow::bail!(
                "--password-file and --acl-file cannot both be set: put the password of the \
                 default user in the ACL file"
            ),
        };
        Ok(Access { accounts, source })
    }
}

impl Access {
    /// Returns the ACL file, if the users come from one.
    pub fn acl_file(&self) -> Option<AclFile> {
        match &self.source {
            UserSource::AclFile(file) => Some(file.clone()),
            _ => None,
        }
    }

    /// Keeps the users in sync with their file. Never returns.
    ///
    /// `on_result` is called after each reload attempt with whether it succeeded.
    pub async fn follow(mut self, on_result: impl Fn(bool)) {
        if matches!(self.source, UserSource::None) {
            return std::future::pending().await;
        }
        follow("users", move || self.refresh(), on_result).await;
    }

    /// Reloads the file and applies it. Returns whether it has changed.
    fn refresh(&mut self) -> anyhow::Result<bool> {
        match &mut self.source {
            UserSource::None => Ok(false),
            UserSource::Password {
                file,
                last_good,
                applied,
            } => {
                let password = read_password(file, last_good)?;
                let has_changed = password != *applied;
                if has_changed {
                    self.accounts.set_default_password(&password);
                    *applied = password;
                }
                Ok(has_changed)
            }
            UserSource::AclFile(file) => file.refresh(&self.accounts),
        }
    }
}

fn read_password(file: &Path, last_good: &LastGood<Vec<u8>>) -> anyhow::Result<Arc<Vec<u8>>> {
    let read = || {
        last_good.update(secret::decode(&secret::read_raw(file)?), |text, _| {
            let password = secret::password(text);
            ensure!(!password.is_empty(), "the file is empty");
            Ok(password.to_vec())
        })
    };
    read().with_context(|| format!("cannot use the password file {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_file_is_required_and_reloaded() {
        let name = format!("infinicache-password-{}", std::process::id());
        let file = std::env::temp_dir().join(name);
        let options = AccessOptions::new(Some(file.clone()), None);
        let _ = std::fs::remove_file(&file);
        assert!(options.load().is_err());
        std::fs::write(&file, "\n").unwrap();
        assert!(options.load().is_err());
        std::fs::write(&file, "hunter2\n").unwrap();
        let mut access = options.load().unwrap();
        let accounts = access.accounts.clone();
        let accepts = |password: &[u8]| accounts.authenticate(b"default", password).is_some();
        assert!(accepts(b"hunter2") && !accepts(b"") && !accepts(b"hunter3"));
        assert!(!access.refresh().unwrap());
        for invalid in ["", "\u{FEFF}\r\n", "\0\0\0\0", "hunt"] {
            std::fs::write(&file, invalid).unwrap();
            assert!(access.refresh().is_err() && options.check().is_err());
            let next_term = options.load().unwrap().accounts;
            assert_eq!(next_term.users(), accounts.users());
            assert!(accepts(b"hunter2"));
        }
        std::fs::write(&file, "\u{FEFF}hunter3\r\n").unwrap();
        assert!(access.refresh().unwrap() && accepts(b"hunter3") && !accepts(b"hunter2"));
        std::fs::remove_file(&file).unwrap();
        assert!(access.refresh().is_err() && accepts(b"hunter3") && !accepts(b""));
    }

    #[test]
    fn acl_file_must_exist_and_excludes_password_file() {
        let acl_file = Some(PathBuf::from("/nonexistent"));
        let options = |password_file| AccessOptions::new(password_file, acl_file.clone());
        let missing = options(None).load().unwrap_err().to_string();
        assert!(missing.starts_with("cannot read /nonexistent"), "{missing}");
        let conflict = options(Some("/dev/null".into()))
            .load()
            .unwrap_err()
            .to_string();
        assert!(conflict.contains("both"), "{conflict}");
    }
}
