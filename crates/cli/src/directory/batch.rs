//! Runs file transfers concurrently, and reports each one that fails.
//!
//! Small files are transferred in groups, which share their round trips. A file that fails in its group is
//! transferred again alone, which has the retries and the error messages.

use std::{cell::RefCell, mem, time::Duration};

use anyhow::{Error, Result};
use clap::{Args, builder::TypedValueParser};
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_client::{Error as ClientError, ErrorKind};
use infinicache_host::backoff::Backoff;
use tokio::{sync::Semaphore, time::Instant};

use crate::{
    exit::{self, ExitReason},
    human,
    progress::Progress,
};

/// After this many consecutive failures of the cache itself, the remaining files are not tried:
/// each could take the whole timeout.
const MAX_CONSECUTIVE_FAILURES: usize = 8;

/// How long a file is retried after its first failure: longer than a failover or a proxy's restart.
const RETRY_FOR: Duration = Duration::from_secs(15);

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The size of the largest file that joins a group, in bytes. Larger ones are streamed.
const SMALL_FILE_BYTES: u64 = 1 << 20;

/// The most bytes in a group. The default `--jobs` then have as much in flight as one batch of the library.
pub const GROUP_BYTES: u64 = 2 << 20;

/// The most files in a group, whose round trips are negligible by then.
const GROUP_FILES: usize = 128;

/// The `--jobs` flag.
#[derive(Args, Clone, Copy, Debug)]
pub struct Concurrency {
    /// Number of files of a directory to transfer in parallel
    #[arg(
        long,
        short,
        default_value = "8",
        value_name = "N",
        value_parser = clap::value_parser!(u8).range(1..=64).map(usize::from)
    )]
    pub jobs: usize,
}

/// The state of a directory transfer.
pub struct Batch<'a> {
    progress: &'a Progress,
    total: usize,
    succeeded: usize,
    failed: usize,
    /// The failures of the cache itself since the last success.
    consecutive: usize,
    /// The exit status that all failures share, or 1 if they differ.
    status: Option<u8>,
}

impl<'a> Batch<'a> {
    /// Starts counting `total` files.
    pub fn new(total: usize, progress: &'a Progress) -> Self {
        progress.set_files(0, total);
        Self {
            progress,
            total,
            succeeded: 0,
            failed: 0,
            consecutive: 0,
            status: None,
        }
    }

    /// Reports that one file failed.
    pub fn fail(&mut self, error: &Error) {
        self.progress.notice(format_args!("{error:#}"));
        self.failed += 1;
        let status = exit::status(error);
        let is_shared = self.status.is_none_or(|earlier| earlier == status);
        self.status = Some(if is_shared { status } else { 1 });
    }

    /// Runs `transfers`, at most `concurrency` at a time.
    ///
    /// # Errors
    ///
    /// [`ExitReason::Incomplete`] if any file failed.
    ///
    /// # Cancellation
    ///
    /// The transfers are not spawned, so dropping this future drops them immediately. That is what
    /// removes their temporary files before the process exits on Ctrl-C.
    pub async fn run(
        mut self,
        concurrency: Concurrency,
        transfers: impl Iterator<Item = impl Future<Output = Result<()>>>,
    ) -> Result<()> {
        let mut results = stream::iter(transfers).buffer_unordered(concurrency.jobs);
        while let Some(result) = results.next().await
            && self.record(result).is_ok()
        {}
        self.finish()
    }

    /// Like [`Self::run`], but passes groups of small `files` to `together`, which returns those that it has not
    /// transferred. These go to `alone`, as do large files and those without a `size`.
    ///
    /// # Errors
    ///
    /// As for [`Self::run`].
    pub async fn run_grouped<'f, F>(
        self,
        concurrency: Concurrency,
        files: impl IntoIterator<Item = &'f F>,
        size: impl Fn(&F) -> Option<u64>,
        together: impl AsyncFn(Vec<&'f F>) -> Vec<&'f F>,
        alone: impl AsyncFn(&'f F) -> Result<()>,
    ) -> Result<()>
    where
        F: 'f,
    {
        let batch = RefCell::new(self);
        // Each group may leave many files, and `--jobs` limits their sum.
        let permits = Semaphore::new(concurrency.jobs);
        let run_file = async |file| {
            let _permit = permits.acquire().await;
            let result = alone(file).await;
            batch.borrow_mut().record(result)
        };
        let run_group = async |mut group: Vec<&'f F>| {
            let count = group.len();
            if count > 1 {
                group = together(group).await;
                batch.borrow_mut().succeed(count - group.len());
            }
            let rest = stream::iter(group).map(Ok);
            rest.try_for_each_concurrent(None, &run_file).await
        };
        let groups = stream::iter(groups(files, size)).map(Ok);
        // The summary counts the abandoned files.
        let _ = groups
            .try_for_each_concurrent(concurrency.jobs, &run_group)
            .await;
        batch.into_inner().finish()
    }

    fn succeed(&mut self, files: usize) {
        if files > 0 {
            self.succeeded += files;
            self.consecutive = 0;
            self.progress.set_files(self.succeeded, self.total);
        }
    }

    fn record(&mut self, result: Result<()>) -> Result<(), Abandoned> {
        match result {
            Ok(()) => self.succeed(1),
            Err(error) => {
                self.consecutive += usize::from(is_cache_failure(&error));
                self.fail(&error);
            }
        }
        if self.consecutive >= MAX_CONSECUTIVE_FAILURES {
            return Err(Abandoned);
        }
        Ok(())
    }

    fn finish(self) -> Result<()> {
        let Some(status) = self.status else {
            return Ok(());
        };
        let mut summary = format!(
            "{} of {} failed",
            self.failed,
            human::count(self.total, "file")
        );
        let abandoned = self.total - self.succeeded - self.failed;
        if abandoned > 0 {
            summary = format!("{summary}; did not transfer the remaining {abandoned}");
        }
        Err(ExitReason::Incomplete { summary, status }.into())
    }
}

/// The decision not to try the remaining files.
struct Abandoned;

/// Divides `files` into groups. One that is large or has no `size` is a group by itself.
fn groups<'f, F>(
    files: impl IntoIterator<Item = &'f F>,
    size: impl Fn(&F) -> Option<u64>,
) -> Vec<Vec<&'f F>> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut bytes = 0;
    for file in files {
        let Some(size) = size(file).filter(|size| *size <= SMALL_FILE_BYTES) else {
            groups.push(vec![file]);
            continue;
        };
        if group.len() == GROUP_FILES || bytes + size > GROUP_BYTES {
            groups.push(mem::take(&mut group));
            bytes = 0;
        }
        group.push(file);
        bytes += size;
    }
    groups.push(group);
    groups
}

/// Runs `attempt`, and repeats it for a while if the cache is unreachable, is full of clients or times out.
///
/// # Errors
///
/// The error of the last attempt.
pub async fn with_retries<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let mut deadline = None;
    let mut backoff = BACKOFF;
    loop {
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + RETRY_FOR);
        let is_retryable = error.downcast_ref().is_some_and(ClientError::is_retryable)
            || match error.downcast_ref() {
                Some(infinicache_engine::Error::Unreachable(_)) => true,
                // A large save can take all of the leader's connections for a few seconds.
                Some(infinicache_engine::Error::Connection { source, .. }) => {
                    source.kind() == std::io::ErrorKind::ResourceBusy
                }
                _ => false,
            };
        if !is_retryable || Instant::now() >= deadline {
            return Err(error);
        }
        backoff.sleep().await;
    }
}

/// Returns whether `error` is likely to affect the other files too.
fn is_cache_failure(error: &Error) -> bool {
    let error = error.downcast_ref::<ClientError>();
    error.is_some_and(|it| it.is_retryable() || it.kind() == ErrorKind::Unauthorized)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use anyhow::anyhow;
    use tokio::task::yield_now;

    use super::*;

    async fn run(count: usize, transfer: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        let progress = Progress::new(String::new(), None, true);
        let transfers = (0..count).map(|number| transfer(number));
        let concurrency = Concurrency { jobs: 3 };
        Batch::new(count, &progress)
            .run(concurrency, transfers)
            .await
    }

    #[tokio::test]
    async fn full_leader_is_tried_again() {
        let is_full = Cell::new(true);
        let attempt = async || {
            anyhow::ensure!(
                !is_full.replace(false),
                infinicache_engine::Error::Connection {
                    address: String::new(),
                    source: std::io::ErrorKind::ResourceBusy.into(),
                    is_sent: false,
                }
            );
            Ok(())
        };
        with_retries(attempt).await.unwrap();
    }

    #[tokio::test]
    async fn concurrency_reaches_but_never_exceeds_limit() {
        let (running, peak) = (Cell::new(0), Cell::new(0));
        let transfer = async |_| {
            running.set(running.get() + 1);
            peak.set(peak.get().max(running.get()));
            yield_now().await;
            running.set(running.get() - 1);
            Ok(())
        };
        run(20, transfer).await.unwrap();
        assert_eq!(peak.get(), 3);
    }

    #[test]
    fn groups_are_bounded_and_leave_out_large_files() {
        let lengths = |sizes: &[Option<u64>]| {
            Vec::from_iter(groups(sizes, |size| *size).iter().map(Vec::len))
        };
        assert_eq!(lengths(&[Some(0); GROUP_FILES + 2]), [GROUP_FILES, 2]);
        assert_eq!(lengths(&[Some(GROUP_BYTES / 4); 7]), [4, 3]);
        let large = Some(SMALL_FILE_BYTES + 1);
        assert_eq!(lengths(&[Some(1), large, None, Some(1)]), [1, 1, 2]);
    }

    #[tokio::test]
    async fn files_that_groups_leave_are_transferred_alone_within_the_limit() {
        let files = Vec::from_iter(0..1000_usize);
        let (running, peak) = (Cell::new(0), Cell::new(0));
        let alone = async |_| {
            running.set(running.get() + 1);
            peak.set(peak.get().max(running.get()));
            yield_now().await;
            running.set(running.get() - 1);
            Err(anyhow!("disk full"))
        };
        let progress = Progress::new(String::new(), None, true);
        let running = Batch::new(files.len(), &progress).run_grouped(
            Concurrency { jobs: 3 },
            &files,
            |_| Some(1),
            async |group| group.into_iter().filter(|it| **it % 50 == 0).collect(),
            alone,
        );
        let error = running.await.unwrap_err();
        assert_eq!(error.to_string(), "20 of 1000 files failed");
        assert_eq!(peak.get(), 3);
    }

    #[tokio::test]
    async fn exit_status_is_shared_by_failures_or_1() {
        let transfer = async |number| match number {
            0 | 1 => Err(ExitReason::NoSuchKey.into()),
            2 => Ok(()),
            _ => Err(anyhow!("disk full")),
        };
        let error = run(3, transfer).await.unwrap_err();
        assert_eq!(error.to_string(), "2 of 3 files failed");
        assert_eq!(exit::status(&error), 3);
        assert_eq!(exit::status(&run(4, transfer).await.unwrap_err()), 1);
    }
}
