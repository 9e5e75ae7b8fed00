//! A file-based witness for proxies on one machine.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::BoxFuture;
use infinicache_host::task;
use serde::{Deserialize, Serialize};

use super::record::{Record, Revision, Witness};

/// The lease duration. It is short because renewals are cheap.
const LEASE: Duration = Duration::from_secs(2);

/// A witness stored in a file, with writes serialized by a separate lock file.
#[derive(Clone, Debug)]
pub struct FileWitness {
    path: PathBuf,
}

/// The contents of the file.
#[derive(Serialize, Deserialize)]
struct Content {
    revision: u64,
    #[serde(flatten)]
    record: Record,
}

impl FileWitness {
    /// Creates a witness at `path`. The file need not exist yet, but its directory must.
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    fn path_with_suffix(&self, extension: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(extension);
        name.into()
    }

    fn swap(&self, expected: Option<&Revision>, record: Record) -> io::Result<Option<Revision>> {
        let lock = File::create(self.path_with_suffix(".lock"))?;
        // Blocking is fine: the lock is held only for the rest of this function.
        lock.lock()?;
        let current = load(&self.path)?;
        let found = current.as_ref().map(|it| revision(it.revision));
        if found.as_ref() != expected {
            return Ok(None);
        }
        let next = current.map_or(1, |it| it.revision + 1);
        let content = Content {
            revision: next,
            record,
        };
        // Readers do not lock, so replace the file atomically.
        let draft = self.path_with_suffix(".new");
        fs::write(&draft, serde_json::to_vec(&content)?)?;
        fs::rename(draft, &self.path)?;
        Ok(Some(revision(next)))
    }
}

fn load(path: &Path) -> io::Result<Option<Content>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn revision(number: u64) -> Revision {
    Revision(number.to_string())
}

impl Witness for FileWitness {
    fn read(&self) -> BoxFuture<'_, io::Result<Option<(Record, Revision)>>> {
        let path = self.path.clone();
        let reading = task::spawn_blocking(move || load(&path));
        Box::pin(async move {
            let content = reading.await.map_err(io::Error::other)??;
            Ok(content.map(|it| (it.record, revision(it.revision))))
        })
    }

    fn compare_and_swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> BoxFuture<'_, io::Result<Option<Revision>>> {
        let witness = self.clone();
        let writing = task::spawn_blocking(move || witness.swap(expected.as_ref(), record));
        Box::pin(async move { writing.await.map_err(io::Error::other)? })
    }

    fn lease(&self) -> Duration {
        LEASE
    }
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use infinicache_wire::RunId;

    use super::*;
    use crate::witness::record::Electorate;

    /// A witness in a temporary directory that is removed on drop.
    struct Temporary(FileWitness);

    impl Temporary {
        fn new(name: &str) -> Self {
            let directory = env::temp_dir().join(format!("witness-{name}-{}", process::id()));
            fs::create_dir(&directory).unwrap();
            Self(FileWitness::new(directory.join("leader")))
        }
    }

    impl Drop for Temporary {
        fn drop(&mut self) {
            let directory = self.0.path.parent().unwrap();
            fs::remove_dir_all(directory).unwrap();
        }
    }

    fn record(epoch: u64) -> Record {
        Record {
            epoch,
            run: RunId(u128::MAX - 1),
            electorate: Electorate::Nobody,
            lease_ms: 2_000,
            told_ms: 7,
            backlog: crate::witness::BacklogMark::Empty,
            min_view: infinicache_wire::ViewId { epoch, number: 3 },
        }
    }

    #[tokio::test]
    async fn swap_requires_current_revision() {
        let Temporary(witness) = &Temporary::new("swap");
        assert_eq!(witness.read().await.unwrap(), None);
        let first = witness.compare_and_swap(None, record(1)).await.unwrap();
        let first = first.expect("the first write succeeds");
        assert_eq!(
            witness.read().await.unwrap(),
            Some((record(1), first.clone()))
        );
        let late = witness.compare_and_swap(None, record(2)).await.unwrap();
        assert_eq!(late, None);
        let second = witness
            .compare_and_swap(Some(first.clone()), record(2))
            .await;
        assert!(second.unwrap().is_some());
        let again = witness.compare_and_swap(Some(first), record(3)).await;
        assert_eq!(again.unwrap(), None);
        assert_eq!(witness.read().await.unwrap().unwrap().0, record(2));
    }

    #[tokio::test]
    async fn exactly_one_concurrent_writer_wins() {
        let Temporary(witness) = &Temporary::new("race");
        let writes = (0..20).map(|epoch| witness.compare_and_swap(None, record(epoch)));
        let written = futures_util::future::join_all(writes).await;
        let written = written
            .into_iter()
            .filter(|it| it.as_ref().unwrap().is_some());
        assert_eq!(written.count(), 1);
    }

    #[tokio::test]
    async fn corrupt_file_is_an_error_and_is_preserved() {
        let Temporary(witness) = &Temporary::new("garbage");
        fs::write(&witness.path, "{").unwrap();
        assert!(witness.read().await.is_err());
        assert!(witness.compare_and_swap(None, record(1)).await.is_err());
        assert_eq!(fs::read(&witness.path).unwrap(), b"{");
    }
}
