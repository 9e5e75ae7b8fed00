//! Loads the pool's secret from a file or an environment variable.
//!
//! The file is [reloaded](follow), so the secret can be rotated without a restart.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use anyhow::{Context, bail};
use clap::Args;
use infinicache_host::{
    boxed,
    text::{
        ensure_complete,
        secret::{decode, password, read_raw},
    },
};
use infinicache_wire::Secret;

use crate::{follow::follow, last_good::LastGood};

/// The file name suffix of the previous secret.
const PREVIOUS: &str = "-previous";

/// The flags that specify the secret shared by proxies and nodes.
#[derive(Args, Clone, Debug)]
pub struct SecretSource {
    /// File containing the pool's shared secret. Reloaded when it changes; the secret in FILE-previous is also accepted
    #[arg(long, env = "INFINICACHE_SECRET_FILE", value_name = "FILE")]
    pub secret_file: Option<PathBuf>,

    /// The pool's shared secret. Prefer the environment variable, because other users can see command lines
    #[arg(long, env = "INFINICACHE_SECRET", hide_env_values = true)]
    pub secret: Option<SecretText>,

    #[arg(skip)]
    last_good: LastGood<SecretPair>,
}

/// The current secret and an optional second one that is also accepted. Both have a valid length.
struct SecretPair {
    current: Vec<u8>,
    previous: Option<Vec<u8>>,
}

impl SecretSource {
    /// Loads the secret from the configured source. If the file has become invalid since an earlier
    /// call, returns the last valid secret.
    ///
    /// # Errors
    ///
    /// Fails if neither or both sources are set, the file is unreadable, or the secret is too
    /// short.
    pub fn load(&self) -> anyhow::Result<Secret> {
        match (&self.secret_file, &self.secret) {
            (None, None) => bail!("no secret: set INFINICACHE_SECRET_FILE or INFINICACHE_SECRET"),
            (Some(_), Some(_)) => bail!(
                "both INFINICACHE_SECRET_FILE (--secret-file) and INFINICACHE_SECRET (--secret) are set; use only one"
            ),
            (None, Some(secret)) => Ok(Secret::new(secret.0.as_bytes())?),
            (Some(file), None) => {
                let pair = self.read(file);
                let pair = pair.or_else(|error| self.last_good.fall_back(error))?;
                let secret = Secret::new(&pair.current)?;
                secret.rotate(&pair.current, pair.previous.as_deref())?;
                Ok(secret)
            }
        }
    }

    /// Like [`Self::load`], but returns `None` if no source is set.
    ///
    /// # Errors
    ///
    /// Fails if both sources are set, the file is unreadable, or the secret is too short.
    pub fn load_if_any(&self) -> anyhow::Result<Option<Secret>> {
        let is_set = self.secret_file.is_some() || self.secret.is_some();
        is_set.then(|| self.load()).transpose()
    }

    /// Keeps a [loaded](Self::load) secret in sync with its files. Never returns.
    ///
    /// An unreadable or invalid file is logged once, and the secret stays unchanged.
    #[boxed]
    pub async fn follow(self, secret: Secret) {
        let Some(file) = self.secret_file.clone() else {
            return std::future::pending().await;
        };
        let refresh = move || self.refresh(&file, &secret);
        follow("the pool's secret", refresh, |_| ()).await;
    }

    /// Updates `secret` from its files. Returns whether it has changed.
    fn refresh(&self, file: &Path, secret: &Secret) -> anyhow::Result<bool> {
        let pair = self.read(file)?;
        Ok(secret.rotate(&pair.current, pair.previous.as_deref())?)
    }

    /// Reads the secret and the previous one.
    ///
    /// The order matters: if both files change between the reads, the old secret is read twice,
    /// which is harmless.
    fn read(&self, file: &Path) -> anyhow::Result<Arc<SecretPair>> {
        let context = |file: &Path| format!("cannot use the secret file {}", file.display());
        let raw = read_raw(file).with_context(|| context(file))?;
        let current = decode_secret(&raw).with_context(|| context(file))?;
        let mut previous_file = file.as_os_str().to_owned();
        previous_file.push(PREVIOUS);
        let previous_file = PathBuf::from(previous_file);
        let previous = match read_raw(&previous_file) {
            // Version 0.1 uses the file's bytes undecoded. Accepting those too lets it share a pool
            // with this version during a rolling update.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Some(raw).filter(|raw| Secret::new(raw).is_ok())
            }
            read => {
                let raw = read.with_context(|| context(&previous_file))?;
                Some(decode_secret(&raw).with_context(|| context(&previous_file))?)
            }
        };
        // One text for both files, so that a change of either is detected.
        let text = format!("{current:?} {previous:?}\n").into_bytes();
        let updated = self.last_good.update(text, |_, last| {
            ensure_complete(&current, last.map_or(&[], |it| &it.current))?;
            Ok(SecretPair { current, previous })
        });
        updated.with_context(|| context(file))
    }
}

fn decode_secret(raw: &[u8]) -> anyhow::Result<Vec<u8>> {
    let secret = decode(raw);
    Secret::new(&secret)?;
    Ok(secret)
}

/// Reads a password file, and returns the password without byte order mark and line endings.
///
/// # Errors
///
/// If the file cannot be read or is too large.
pub fn read_secret_file(file: &Path) -> io::Result<Vec<u8>> {
    Ok(password(&decode(&read_raw(file)?)).to_vec())
}

/// A secret from a flag or variable. Parsing never fails, so no error message can contain it, and
/// `Debug` redacts it.
#[derive(Clone)]
pub struct SecretText(String);

impl FromStr for SecretText {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretText(..)")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Parser;
    use infinicache_wire::secret::WeakSecret;
    use tokio::time;

    use super::*;

    const SECRET: &str = "0123456789abcdef";

    #[derive(Debug, Parser)]
    struct Flags {
        #[command(flatten)]
        source: SecretSource,
    }

    fn source(flags: &[&str]) -> SecretSource {
        Flags::parse_from([&["test"], flags].concat()).source
    }

    #[test]
    fn exactly_one_source_is_required() {
        assert!(source(&["--secret", SECRET]).load().is_ok());
        assert!(source(&[]).load().is_err());
        assert!(
            source(&["--secret", SECRET, "--secret-file", "/dev/null"])
                .load()
                .is_err()
        );
        let error = source(&["--secret-file", "/dev/null"]).load().unwrap_err();
        assert_eq!(
            format!("{error:#}"),
            "cannot use the secret file /dev/null: secret is 0 bytes long, but must be at least 16"
        );
    }

    #[test]
    fn debug_output_redacts_secret() {
        assert!(!format!("{:?}", source(&["--secret", SECRET])).contains(SECRET));
    }

    /// A temporary directory that is removed on drop.
    struct Volume(PathBuf);

    impl Volume {
        /// Creates a volume that is updated by swapping a symlink, like a Kubernetes Secret.
        fn new(name: &str) -> Self {
            let id = std::process::id();
            let path = std::env::temp_dir().join(format!("infinicache-{name}-{id}"));
            std::fs::create_dir_all(&path).unwrap();
            Self(path)
        }

        fn publish(&self, generation: &str, files: &[(&str, &str)]) {
            let data = self.0.join(generation);
            std::fs::create_dir_all(&data).unwrap();
            for (name, text) in files {
                std::fs::write(data.join(name), text).unwrap();
                let _ = std::os::unix::fs::symlink(format!("data/{name}"), self.0.join(name));
            }
            let fresh = self.0.join("fresh");
            std::os::unix::fs::symlink(generation, &fresh).unwrap();
            std::fs::rename(fresh, self.0.join("data")).unwrap();
        }

        fn source(&self) -> SecretSource {
            let file = self.0.join("pool-secret");
            source(&["--secret-file", file.to_str().unwrap()])
        }
    }

    impl Drop for Volume {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    const NEXT: &str = "fedcba9876543210";

    fn accepts(secret: &Secret, other: &str) -> bool {
        let proof = Secret::new(other.as_bytes()).unwrap().prove("p", &[]);
        secret.verify("p", &[], &proof)
    }

    #[test]
    fn secret_is_reloaded_from_mounted_volume() {
        let volume = Volume::new("rotation");
        volume.publish("one", &[("pool-secret", SECRET)]);
        let source = volume.source();
        let (file, secret) = (source.secret_file.clone().unwrap(), source.load().unwrap());
        assert!(!source.refresh(&file, &secret).unwrap());

        volume.publish(
            "two",
            &[("pool-secret", NEXT), ("pool-secret-previous", SECRET)],
        );
        assert!(source.refresh(&file, &secret).unwrap());
        assert!(accepts(&secret, NEXT) && accepts(&secret, SECRET));
        assert!(
            accepts(&source.load().unwrap(), SECRET),
            "a newly started process should accept the previous secret"
        );

        volume.publish("three", &[("pool-secret", NEXT)]);
        assert!(source.refresh(&file, &secret).unwrap());
        assert!(accepts(&secret, NEXT) && !accepts(&secret, SECRET));
    }

    #[test]
    fn invalid_files_keep_the_secret() {
        let volume = Volume::new("unusable");
        volume.publish("one", &[("pool-secret", SECRET)]);
        let source = volume.source();
        let (file, secret) = (source.secret_file.clone().unwrap(), source.load().unwrap());
        volume.publish("two", &[("pool-secret", "short")]);
        let error = source.refresh(&file, &secret).unwrap_err();
        assert!(error.is::<WeakSecret>(), "{error:#}");
        volume.publish("three", &[("pool-secret", &"x".repeat(1 << 20))]);
        assert!(source.refresh(&file, &secret).is_err());
        std::fs::remove_file(volume.0.join("data")).unwrap();
        assert!(source.refresh(&file, &secret).is_err());
        assert!(accepts(&secret, SECRET));
        assert!(
            accepts(&source.load().unwrap(), SECRET),
            "a later load should return the last valid secret"
        );
    }

    #[test]
    fn truncated_secret_is_rejected() {
        let volume = Volume::new("truncated");
        volume.publish("one", &[("pool-secret", &format!("{SECRET}{NEXT}\n"))]);
        let source = volume.source();
        let (file, secret) = (source.secret_file.clone().unwrap(), source.load().unwrap());
        volume.publish("two", &[("pool-secret", SECRET)]);
        assert!(source.refresh(&file, &secret).is_err());
        assert!(!accepts(&secret, SECRET));
    }

    #[test]
    fn decoded_secret_is_compatible_with_0_1() {
        let volume = Volume::new("decoded");
        let saved = format!("\u{FEFF}{SECRET}\r\n{NEXT}\r\n");
        volume.publish("one", &[("pool-secret", &saved)]);
        let secret = volume.source().load().unwrap();
        for other in [&format!("{SECRET}\n{NEXT}"), &saved] {
            assert!(accepts(&secret, other));
            let other = Secret::new(other.as_bytes()).unwrap();
            assert!(other.verify("p", &[], &secret.prove("p", &[])));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn follow_picks_up_a_rotation() {
        let volume = Volume::new("following");
        volume.publish("one", &[("pool-secret", SECRET)]);
        let source = volume.source();
        let secret = source.load().unwrap();
        let following = tokio::spawn(source.follow(secret.clone()));
        volume.publish("two", &[("pool-secret", NEXT)]);
        let noticed = async {
            while !accepts(&secret, NEXT) {
                time::sleep(Duration::from_secs(1)).await;
            }
        };
        // The clock is paused, so this hour takes no real time.
        time::timeout(Duration::from_hours(1), noticed)
            .await
            .unwrap();
        following.abort();
    }
}
