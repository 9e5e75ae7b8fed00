//! Reloads files when they change.
//!
//! Files are polled instead of watched, because Kubernetes updates a mounted Secret by swapping a
//! symlink in its path, which a watch on the file does not report.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::task;
use tokio::time;
use tracing::{info, warn};

/// The interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The number of [`Stale`] values in this process.
static STALE_FILES: AtomicUsize = AtomicUsize::new(0);

/// The error that keeps a file from being reloaded. It is counted while it exists.
struct Stale(String);

impl Stale {
    fn new(error: String) -> Self {
        STALE_FILES.fetch_add(1, Relaxed);
        Self(error)
    }
}

impl Drop for Stale {
    fn drop(&mut self) {
        STALE_FILES.fetch_sub(1, Relaxed);
    }
}

/// Returns whether any file that this process follows failed its last reload.
pub(crate) fn has_stale_files() -> bool {
    STALE_FILES.load(Relaxed) > 0
}

/// Calls `refresh` immediately and then every few seconds, forever.
///
/// `refresh` reloads the files and returns whether they changed. It may block. `what` describes
/// the files in logs, and `on_result` is called after each attempt with whether it succeeded.
///
/// An error changes nothing. It is logged once, and sets the metric `infinicache_files_stale`.
pub async fn follow(
    what: &'static str,
    mut refresh: impl FnMut() -> anyhow::Result<bool> + Send + 'static,
    on_result: impl Fn(bool),
) {
    let mut stale: Option<Stale> = None;
    loop {
        let refreshing = task::spawn_blocking(move || {
            let refreshed = refresh();
            (refresh, refreshed)
        });
        let refreshed;
        (refresh, refreshed) = match refreshing.await {
            Ok(refreshed) => refreshed,
            Err(error) => {
                return warn!(what, %error, "file reload task failed; changes will no longer be loaded");
            }
        };
        on_result(refreshed.is_ok());
        match refreshed {
            Ok(changed) => {
                stale = None;
                if changed {
                    info!(event = "file_reloaded", what, "reloaded the file");
                }
            }
            Err(error) => {
                let error = format!("{error:#}");
                if stale.as_ref().is_none_or(|it| it.0 != error) {
                    warn!(
                        event = "file_stale",
                        what, error, "cannot reload the file; keeping its last valid content"
                    );
                    stale = Some(Stale::new(error));
                }
            }
        }
        // Sleep last, so that a process that starts with stale files reports them immediately.
        time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failed_reload_is_retried() {
        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = attempts.clone();
        let refresh = move || match counted.fetch_add(1, Relaxed) {
            1 => Err(anyhow::anyhow!("broken")),
            _ => Ok(true),
        };
        let results = Mutex::new(Vec::new());
        let following = follow("numbers", refresh, |is_used| {
            results.lock().unwrap().push(is_used);
        });
        let three = async {
            while results.lock().unwrap().len() < 3 {
                time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = following => unreachable!("follow never returns"),
            () = three => {}
        }
        assert_eq!(results.lock().unwrap()[..3], [true, false, true]);
    }
}
