//! Keeps the last good copies of the files that a proxy reloads, for the next proxy to start from.
//!
//! A running proxy ignores a file that has become invalid. A new process has nothing to fall back
//! on, so `infinicache up` saves each valid version with a [`LastGoodWriter`]. A proxy that is
//! given the directory treats its start as a reload: it begins with the copies, and then reads the
//! files.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;
use clap::Args;
use infinicache_cache::{Policies, TierOptions};
use infinicache_erasure::Code;
use infinicache_redis::{AccessOptions, TlsOptions};
use infinicache_s3::S3Options;
use infinicache_socket::tls::{ServerIdentity, TlsServer};
use infinicache_store::StoreMetrics;
use tracing::{info, warn};

const USERS: &str = "users";
const POLICIES: &str = "policies";
const S3_KEYS: &str = "s3-keys";

/// The copies of [`ServerIdentity::files`], in that order.
const TLS: [&str; 3] = ["certificate", "key", "client-ca"];

/// The maximum size of a copied file, in bytes. The proxy rejects larger files too.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The location of the last good copies.
#[derive(Args, Clone, Debug)]
pub struct LastGoodDir {
    /// Directory with the last good copies of the user, key, policy and TLS files; `up` maintains it
    #[arg(long, env = "INFINICACHE_LAST_GOOD_DIR", hide = true)]
    pub last_good_dir: Option<PathBuf>,
}

impl LastGoodDir {
    /// Loads the copies of the user file and the policy file, so that later loads with the same
    /// options can fall back on them. Clones of the options share that fallback.
    pub(crate) fn restore(&self, access: &AccessOptions, tiers: &TierOptions, code: Code) {
        // Errors are ignored: an invalid copy does not matter if the original is valid.
        if let Some(copy) = self.copy(USERS) {
            let mut access = access.clone();
            access.password_file = access.password_file.map(|_| copy.clone());
            access.acl_file = access.acl_file.map(|_| copy);
            let _ = access.load();
        }
        if let Some(copy) = self.copy(POLICIES) {
            let mut tiers = tiers.clone();
            tiers.policy_file = Some(copy);
            let _ = Policies::load(&tiers, code, &StoreMetrics::default());
        }
    }

    /// Returns the copy of the file with S3 access keys, if there is one.
    pub(crate) fn s3_keys(&self) -> Option<PathBuf> {
        self.copy(S3_KEYS)
    }

    /// Loads the TLS files, or their copies if the files are invalid. Returns `None` without TLS.
    pub(crate) fn tls(&self, options: &TlsOptions) -> anyhow::Result<Option<Arc<TlsServer>>> {
        options.load().or_else(|error| {
            let Some(identity) = options.identity()? else {
                return Err(error);
            };
            let copied = self.copied_identity(&identity).ok_or(error)?;
            let server = TlsServer::new(copied)?.reloading_from(identity);
            Ok(Some(Arc::new(server)))
        })
    }

    fn copied_identity(&self, identity: &ServerIdentity) -> Option<ServerIdentity> {
        let [certificates, key, client_ca] = TLS.map(|name| self.copy(name));
        let mut copied = identity.clone();
        (copied.certificates, copied.key) = (certificates?, key?);
        if let Some(clients) = &mut copied.clients {
            clients.file = client_ca?;
        }
        Some(copied)
    }

    fn copy(&self, name: &str) -> Option<PathBuf> {
        let copy = self.last_good_dir.as_ref()?.join(name);
        copy.exists().then_some(copy)
    }
}

/// The writer that keeps the copies up to date. Its methods block on disk I/O.
#[derive(Debug)]
pub struct LastGoodWriter {
    directory: PathBuf,
    access: AccessOptions,
    tiers: TierOptions,
    tls: TlsOptions,
    s3: S3Options,
    code: Code,
    groups: Vec<Group>,
    requires_password: bool,
}

/// Files that are valid or invalid together.
#[derive(Debug)]
struct Group {
    kind: Kind,
    /// Each file, and the name of its copy.
    files: Vec<(PathBuf, &'static str)>,
    /// The last good contents.
    contents: Option<Vec<Vec<u8>>>,
    /// The most recently logged error.
    error: Option<String>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Users,
    Policies,
    Tls,
    S3Keys,
}

impl LastGoodWriter {
    /// Creates a writer for the files that the options name. `directory` must be readable only by
    /// its owner, because the copies include passwords and the private key.
    ///
    /// # Errors
    ///
    /// Fails if the TLS options are inconsistent.
    pub fn new(
        directory: PathBuf,
        access: AccessOptions,
        tiers: TierOptions,
        tls: TlsOptions,
        s3: S3Options,
        code: Code,
    ) -> anyhow::Result<Self> {
        let group = |kind, files: Vec<&PathBuf>, names: &[&'static str]| Group {
            kind,
            files: files.into_iter().cloned().zip(names.to_vec()).collect(),
            contents: None,
            error: None,
        };
        let identity = tls.identity()?;
        let tls_files = identity.iter().flat_map(ServerIdentity::files).collect();
        let mut groups = vec![
            group(Kind::Users, Vec::from_iter(user_file(&access)), &[USERS]),
            group(
                Kind::Policies,
                Vec::from_iter(&tiers.policy_file),
                &[POLICIES],
            ),
            group(Kind::Tls, tls_files, &TLS),
            group(Kind::S3Keys, Vec::from_iter(&s3.s3_keys_file), &[S3_KEYS]),
        ];
        groups.retain(|it| !it.files.is_empty());
        Ok(Self {
            directory,
            access,
            tiers,
            tls,
            s3,
            code,
            groups,
            requires_password: false,
        })
    }

    /// Returns whether clients must authenticate, according to the last good user file.
    pub fn requires_password(&self) -> bool {
        self.requires_password
    }

    /// Copies the files that have changed and are valid. Logs a warning about the others.
    pub fn update(&mut self) {
        let mut groups = std::mem::take(&mut self.groups);
        for group in &mut groups {
            let updated = self.update_group(group);
            // Write even after an error: a temporary file cleaner may have removed the copies.
            let written = group.write(&self.directory);
            let error = updated.and(written).err().map(|it| format!("{it:#}"));
            // Without an earlier version the proxy does not start, and reports the error itself.
            if error.is_some() && error != group.error && group.contents.is_some() {
                warn!(
                    event = "last_good_kept",
                    kind = ?group.kind,
                    error,
                    "changed file is invalid or cannot be copied; new proxies will start with its last good version"
                );
            }
            group.error = error;
        }
        self.groups = groups;
    }

    fn update_group(&mut self, group: &mut Group) -> anyhow::Result<()> {
        let contents = group.read()?;
        if group.contents.as_ref() == Some(&contents) {
            return Ok(());
        }
        self.validate(group.kind)?;
        // If the files changed again in the meantime, `contents` is not what was validated.
        if group.read()? == contents && group.contents.replace(contents).is_some() {
            info!(event = "last_good_updated", kind = ?group.kind, "updating the last good copy of a changed file");
        }
        Ok(())
    }

    /// Checks the files as a running proxy does when it reloads them.
    fn validate(&mut self, kind: Kind) -> anyhow::Result<()> {
        match kind {
            Kind::Users => {
                self.access.check()?;
                let access = self.access.load()?;
                self.requires_password = !access.accounts.default_account().needs_no_password();
            }
            Kind::Policies => {
                Policies::load(&self.tiers, self.code, &StoreMetrics::default())?.refresh()?;
            }
            Kind::Tls => drop(self.tls.load()?),
            Kind::S3Keys => self.s3.check_changed_keys()?,
        }
        Ok(())
    }
}

impl Group {
    fn read(&self) -> anyhow::Result<Vec<Vec<u8>>> {
        let files = self.files.iter().map(|(file, _)| file);
        files
            .map(|file| read(file).with_context(|| format!("cannot read {}", file.display())))
            .collect()
    }

    /// Replaces each copy that differs from the last good contents, atomically.
    fn write(&self, directory: &Path) -> anyhow::Result<()> {
        for ((_, name), contents) in self.files.iter().zip(self.contents.iter().flatten()) {
            let copy = directory.join(name);
            if read(&copy).ok().as_ref() != Some(contents) {
                let new = copy.with_extension("new");
                fs::write(&new, contents)
                    .and_then(|()| fs::rename(&new, &copy))
                    .with_context(|| format!("cannot write {}", copy.display()))?;
            }
        }
        Ok(())
    }
}

fn user_file(options: &AccessOptions) -> Option<&PathBuf> {
    options.acl_file.as_ref().or(options.password_file.as_ref())
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    // Reading a pipe would block, or take its contents away from the proxy.
    if !fs::metadata(file)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut contents = Vec::new();
    let mut limited = File::open(file)?.take(MAX_FILE_BYTES + 1);
    if limited.read_to_end(&mut contents)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("larger than 16 MiB"));
    }
    Ok(contents)
}
