//! Where users and their passwords come from, as it is configured.
//!
//! Both files are reloaded. An unusable or empty one stops the start, because a cache whose password
//! is missing must not be open. After the start, the last valid content stays in effect.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use clap::Args;
use infinicache_daemon::{LastGood, follow};
use infinicache_host::text::secret;

use crate::acl::{accounts::Accounts, acl_file::AclFile, acl_text::AclText};

/// The flags that name what users are kept in.
#[derive(Args, Clone, Debug)]
pub struct AccessOptions {
    /// File with the password that Redis clients need, as of Redis's requirepass; read anew when it changes
    #[arg(long, env = "INFINICACHE_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// File with users, as of Redis's aclfile; read anew when it changes. Not with --password-file
    #[arg(long, env = "INFINICACHE_ACL_FILE", value_name = "FILE")]
    pub acl_file: Option<PathBuf>,

    #[arg(skip)]
    last_password: LastGood<Vec<u8>>,

    #[arg(skip)]
    last_users: LastGood<AclText>,
}

/// The users, and where they come from.
#[derive(Clone, Debug)]
pub struct Access {
    pub accounts: Accounts,
    source: UserSource,
}

#[derive(Clone, Debug)]
enum UserSource {
    /// There is one user, without a password.
    None,
    /// A file with the password of the one user.
    Password {
        file: PathBuf,
        last_good: LastGood<Vec<u8>>,
        applied: Arc<Vec<u8>>,
    },
    AclFile(AclFile),
}

impl AccessOptions {
    /// Creates the options for these files.
    pub fn new(password_file: Option<PathBuf>, acl_file: Option<PathBuf>) -> Self {
        Self {
            password_file,
            acl_file,
            last_password: LastGood::default(),
            last_users: LastGood::default(),
        }
    }

    /// Checks the file as it is now. Every check after the first is that of a reload.
    ///
    /// # Errors
    ///
    /// If the file is unusable, or both files are set.
    pub fn check(&self) -> anyhow::Result<()> {
        self.load()?.refresh().map(drop)
    }

    /// Reads the users. If the file has become unusable since an earlier call, returns the last
    /// valid users.
    ///
    /// # Errors
    ///
    /// If the file is unusable and has never been valid, or both files are set.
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
                "both a password file and an ACL file are set: the latter has the passwords of all \
                 users"
            ),
        };
        Ok(Access { accounts, source })
    }
}

impl Access {
    /// The file of the users, if they have one.
    pub fn acl_file(&self) -> Option<AclFile> {
        match &self.source {
            UserSource::AclFile(file) => Some(file.clone()),
            _ => None,
        }
    }

    /// Keeps the users as their file is, for ever. `told` hears each time whether they are.
    pub async fn follow(mut self, told: impl Fn(bool)) {
        if matches!(self.source, UserSource::None) {
            return std::future::pending().await;
        }
        follow("users", move || self.refresh(), told).await;
    }

    /// Takes over what is in the file; whether that is anything new.
    fn refresh(&mut self) -> anyhow::Result<bool> {
        match &mut self.source {
            UserSource::None => Ok(false),
            UserSource::Password {
                file,
                last_good,
                applied,
            } => {
                let password = read_password(file, last_good)?;
                let is_other = password != *applied;
                if is_other {
                    self.accounts.set_default_password(&password);
                    *applied = password;
                }
                Ok(is_other)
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
    fn a_password_is_followed_and_one_that_is_named_has_to_be_there() {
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
        let fits = |password: &[u8]| accounts.authenticate(b"default", password).is_some();
        assert!(fits(b"hunter2") && !fits(b"") && !fits(b"hunter3"));
        assert!(!access.refresh().unwrap());
        for unusable in ["", "\u{FEFF}\r\n", "\0\0\0\0", "hunt"] {
            std::fs::write(&file, unusable).unwrap();
            assert!(access.refresh().is_err() && options.check().is_err());
            let next_term = options.load().unwrap().accounts;
            assert_eq!(next_term.users(), accounts.users());
            assert!(fits(b"hunter2"));
        }
        std::fs::write(&file, "\u{FEFF}hunter3\r\n").unwrap();
        assert!(access.refresh().unwrap() && fits(b"hunter3") && !fits(b"hunter2"));
        std::fs::remove_file(&file).unwrap();
        assert!(access.refresh().is_err() && fits(b"hunter3") && !fits(b""));
    }

    #[test]
    fn a_file_of_users_that_is_named_has_to_be_there_and_alone() {
        let acl_file = Some(PathBuf::from("/nonexistent"));
        let options = |password_file| AccessOptions::new(password_file, acl_file.clone());
        let missing = options(None).load().unwrap_err().to_string();
        assert!(missing.starts_with("cannot read /nonexistent"), "{missing}");
        let two = options(Some("/dev/null".into()))
            .load()
            .unwrap_err()
            .to_string();
        assert!(two.contains("both"), "{two}");
    }
}
