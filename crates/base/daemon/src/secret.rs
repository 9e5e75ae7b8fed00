//! Where the pool's secret comes from: a file, or a variable.
//!
//! A file is [followed](follow), so that a process takes up a rotated secret without a restart.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use anyhow::{Context, bail};
use clap::Args;
use infinicache_host::text::{
    ensure_complete,
    secret::{decode, password, read_raw},
};
use infinicache_wire::Secret;

use crate::{follow::follow, last_good::LastGood};

/// What the name of the file with the previous secret ends with.
const PREVIOUS: &str = "-previous";

/// The flags that name the secret which proxy and nodes share.
#[derive(Args, Clone, Debug)]
pub struct SecretSource {
    /// File with the secret that the pool shares; it is read anew when it changes, and what is in FILE-previous is accepted too
    #[arg(long, env = "INFINICACHE_SECRET_FILE", value_name = "FILE")]
    pub secret_file: Option<PathBuf>,

    /// The secret itself. Best set by its variable, since command lines are not private
    #[arg(long, env = "INFINICACHE_SECRET", hide_env_values = true)]
    pub secret: Option<SecretText>,

    #[arg(skip)]
    last_good: LastGood<SecretPair>,
}

/// A secret, and another that is accepted too. Both are long enough.
struct SecretPair {
    current: Vec<u8>,
    previous: Option<Vec<u8>>,
}

impl SecretSource {
    /// Returns the secret, from the one place that names it. If the file has become unusable since
    /// an earlier call, returns the last valid secret.
    ///
    /// # Errors
    ///
    /// If no place or both name one, if the file cannot be read, or the secret is too short.
    pub fn load(&self) -> anyhow::Result<Secret> {
        match (&self.secret_file, &self.secret) {
            (None, None) => bail!("no secret: set INFINICACHE_SECRET_FILE or INFINICACHE_SECRET"),
            (Some(_), Some(_)) => bail!("both a secret file and a secret are set, one expected"),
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

    /// The same, if any place names one.
    ///
    /// # Errors
    ///
    /// As of [`Self::load`].
    pub fn load_if_any(&self) -> anyhow::Result<Option<Secret>> {
        let is_named = self.secret_file.is_some() || self.secret.is_some();
        is_named.then(|| self.load()).transpose()
    }

    /// Keeps a secret that was [loaded](Self::load) as its files are, for ever.
    ///
    /// What cannot be read or used is logged once, and changes nothing.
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
    /// In this order: if both change in between, the old one is read twice, which does no harm.
    fn read(&self, file: &Path) -> anyhow::Result<Arc<SecretPair>> {
        let context = |file: &Path| format!("cannot use the secret file {}", file.display());
        let raw = read_raw(file).with_context(|| context(file))?;
        let current = decode_secret(&raw).with_context(|| context(file))?;
        let mut beside = file.as_os_str().to_owned();
        beside.push(PREVIOUS);
        let beside = PathBuf::from(beside);
        let previous = match read_raw(&beside) {
            // Version 0.1 uses the file's bytes undecoded. Accepting those too lets it share a pool
            // with this version during a rolling update.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Some(raw).filter(|raw| Secret::new(raw).is_ok())
            }
            read => {
                let raw = read.with_context(|| context(&beside))?;
                Some(decode_secret(&raw).with_context(|| context(&beside))?)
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

/// A secret as it was typed: parsed without a check, so that no error message repeats it, and never printed.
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
    fn exactly_one_place_names_the_secret() {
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
            "cannot use the secret file /dev/null: secret of 0 bytes, at least 16 needed"
        );
    }

    #[test]
    fn the_secret_is_never_printed() {
        assert!(!format!("{:?}", source(&["--secret", SECRET])).contains(SECRET));
    }

    /// A directory that is gone when this is.
    struct Volume(PathBuf);

    impl Volume {
        /// The files of a Secret as Kubernetes mounts them, below a link that it turns.
        fn new(name: &str) -> Self {
            let id = std::process::id();
            let path = std::env::temp_dir().join(format!("infinicache-{name}-{id}"));
            std::fs::create_dir_all(&path).unwrap();
            Self(path)
        }

        fn turn(&self, generation: &str, files: &[(&str, &str)]) {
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

    fn believes(secret: &Secret, other: &str) -> bool {
        let proof = Secret::new(other.as_bytes()).unwrap().prove("p", &[]);
        secret.verify("p", &[], &proof)
    }

    #[test]
    fn a_secret_follows_the_files_of_a_mounted_volume() {
        let volume = Volume::new("rotation");
        volume.turn("one", &[("pool-secret", SECRET)]);
        let source = volume.source();
        let (file, secret) = (source.secret_file.clone().unwrap(), source.load().unwrap());
        assert!(!source.refresh(&file, &secret).unwrap());

        volume.turn(
            "two",
            &[("pool-secret", NEXT), ("pool-secret-previous", SECRET)],
        );
        assert!(source.refresh(&file, &secret).unwrap());
        assert!(believes(&secret, NEXT) && believes(&secret, SECRET));
        assert!(
            believes(&source.load().unwrap(), SECRET),
            "a process that starts now"
        );

        volume.turn("three", &[("pool-secret", NEXT)]);
        assert!(source.refresh(&file, &secret).unwrap());
        assert!(believes(&secret, NEXT) && !believes(&secret, SECRET));
    }

    #[test]
    fn files_that_cannot_be_used_change_nothing() {
        let volume = Volume::new("unusable");
        volume.turn("one", &[("pool-secret", SECRET)]);
        let source = volume.source();
        let (file, secret) = (source.secret_file.clone().unwrap(), source.load().unwrap());
        volume.turn("two", &[("pool-secret", "short")]);
        let error = source.refresh(&file, &secret).unwrap_err();
        assert!(error.is::<WeakSecret>(), "{error:#}");
        volume.turn("three", &[("pool-secret", &"x".repeat(1 << 20))]);
        assert!(source.refresh(&file, &secret).is_err());
        std::fs::remove_file(volume.0.join("data")).unwrap();
        assert!(source.refresh(&file, &secret).is_err());
        assert!(believes(&secret, SECRET));
        assert!(believes(&source.load().unwrap(), SECRET), "a later term");
    }

    #[test]
    fn a_truncated_secret_is_rejected() {
        let volume = Volume::new("truncated");
        volume.turn("one", &[("pool-secret", &format!("{SECRET}{NEXT}\n"))]);
        let source = volume.source();
        let (file, secret) = (source.secret_file.clone().unwrap(), source.load().unwrap());
        volume.turn("two", &[("pool-secret", SECRET)]);
        assert!(source.refresh(&file, &secret).is_err());
        assert!(!believes(&secret, SECRET));
    }

    #[test]
    fn a_secret_is_decoded_and_still_accepted_by_version_0_1() {
        let volume = Volume::new("decoded");
        let saved = format!("\u{FEFF}{SECRET}\r\n{NEXT}\r\n");
        volume.turn("one", &[("pool-secret", &saved)]);
        let secret = volume.source().load().unwrap();
        for other in [&format!("{SECRET}\n{NEXT}"), &saved] {
            assert!(believes(&secret, other));
            let other = Secret::new(other.as_bytes()).unwrap();
            assert!(other.verify("p", &[], &secret.prove("p", &[])));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_follows_the_file_notices_a_rotation() {
        let volume = Volume::new("following");
        volume.turn("one", &[("pool-secret", SECRET)]);
        let source = volume.source();
        let secret = source.load().unwrap();
        let following = tokio::spawn(source.follow(secret.clone()));
        volume.turn("two", &[("pool-secret", NEXT)]);
        let noticed = async {
            while !believes(&secret, NEXT) {
                time::sleep(Duration::from_secs(1)).await;
            }
        };
        // Of a paused clock: an hour of it is a moment.
        time::timeout(Duration::from_hours(1), noticed)
            .await
            .unwrap();
        following.abort();
    }
}
