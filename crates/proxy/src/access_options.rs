//! Where users and their passwords come from, as it is configured.
//!
//! Both files are read again and again. One that cannot be read stops the start: a cache whose
//! password is missing must not be open. Once the proxy runs, what was good stays until there is
//! something better.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use infinicache_daemon::{follow, read_secret_file};
use infinicache_host::watch;

use crate::command::access::{accounts::Accounts, acl_file::AclFile};

/// The flags that name what users are kept in.
#[derive(Args, Clone, Debug)]
pub struct AccessOptions {
    /// File with the password that Redis clients need, as of Redis's requirepass; read anew when it changes
    #[arg(long, env = "INFINICACHE_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// File with users, as of Redis's aclfile; read anew when it changes. Not with --password-file
    #[arg(long, env = "INFINICACHE_ACL_FILE", value_name = "FILE")]
    pub acl_file: Option<PathBuf>,

    /// The users that were loaded last. Clones of the options share them.
    #[arg(skip)]
    last: Arc<watch::Sender<Option<Access>>>,
}

/// The users, and where they come from.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) accounts: Accounts,
    source: UserSource,
}

#[derive(Clone, Debug)]
enum UserSource {
    /// There is one user, without a password.
    None,
    /// A file with the password of the one user, and what it was last.
    Password(PathBuf, Vec<u8>),
    AclFile(AclFile),
}

impl AccessOptions {
    /// Creates the options for these files.
    pub fn new(password_file: Option<PathBuf>, acl_file: Option<PathBuf>) -> Self {
        Self {
            password_file,
            acl_file,
            last: Arc::default(),
        }
    }

    /// Checks the file as it is now.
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
    pub(crate) fn load(&self) -> anyhow::Result<Access> {
        let access = self.read().or_else(|error| {
            let file = self.acl_file.clone().or(self.password_file.clone());
            let (last, file) = self.last.borrow().zip(file).ok_or(error)?;
            anyhow::Ok(last.reloading_from(file))
        })?;
        self.last.send_replace(Some(access.clone()));
        Ok(access)
    }

    fn read(&self) -> anyhow::Result<Access> {
        let accounts = Accounts::default();
        let source = match (&self.password_file, &self.acl_file) {
            (None, None) => UserSource::None,
            (Some(file), None) => {
                let password = read_password(file)?;
                accounts.set_default_password(&password);
                UserSource::Password(file.clone(), password)
            }
            (None, Some(path)) => {
                let file = AclFile::new(path.clone());
                file.load(&accounts).map_err(|error| anyhow!(error))?;
                UserSource::AclFile(file)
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
    pub(crate) fn acl_file(&self) -> Option<AclFile> {
        match &self.source {
            UserSource::AclFile(file) => Some(file.clone()),
            _ => None,
        }
    }

    /// Keeps the users as their file is, for ever. `told` hears each time whether they are.
    pub(crate) async fn follow(mut self, told: impl Fn(bool)) {
        if matches!(self.source, UserSource::None) {
            return std::future::pending().await;
        }
        follow("users", move || self.refresh(), told).await;
    }

    /// Keeps the current users, and reloads them from `path` from now on.
    fn reloading_from(mut self, path: PathBuf) -> Self {
        match &mut self.source {
            UserSource::None => {}
            UserSource::Password(file, _) => *file = path,
            UserSource::AclFile(file) => *file = AclFile::new(path),
        }
        self
    }

    /// Takes over what is in the file; whether that is anything new.
    fn refresh(&mut self) -> anyhow::Result<bool> {
        match &mut self.source {
            UserSource::None => Ok(false),
            UserSource::Password(file, last) => {
                let password = read_password(file)?;
                let is_other = password != *last;
                if is_other {
                    self.accounts.set_default_password(&password);
                    *last = password;
                }
                Ok(is_other)
            }
            UserSource::AclFile(file) => {
                let refreshed = file.refresh(&self.accounts);
                refreshed.map_err(|error| anyhow!(error))
            }
        }
    }
}

fn read_password(file: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = read_secret_file(file);
    let mut bytes =
        bytes.with_context(|| format!("cannot read the password file {}", file.display()))?;
    bytes.truncate(bytes.trim_ascii_end().len());
    ensure!(!bytes.is_empty(), "the password file is empty");
    Ok(bytes)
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
        std::fs::write(&file, "hunter3").unwrap();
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
