//! Files that are followed: what they hold is taken over when it changes.
//!
//! They are read again and again rather than watched: Kubernetes changes the files of a Secret by
//! turning a symbolic link above them, of which a watch of the file itself hears nothing.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::task;
use tokio::time;
use tracing::{info, warn};

/// How often files are looked at.
const EVERY: Duration = Duration::from_secs(5);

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

/// Calls `refresh` now and every few seconds, for ever. It takes over what files hold, may wait for the
/// disk, and tells whether that was anything new; `what` is what they hold. `told` hears each time
/// whether they could be used.
///
/// An error changes nothing. It is logged once, and sets the metric `infinicache_files_stale`.
pub async fn follow(
    what: &'static str,
    mut refresh: impl FnMut() -> anyhow::Result<bool> + Send + 'static,
    told: impl Fn(bool),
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
            Err(error) => return warn!(what, %error, "files are not followed any more"),
        };
        told(refreshed.is_ok());
        match refreshed {
            Ok(is_other) => {
                stale = None;
                if is_other {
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
        // Last, so that a process that has started from last good copies reports it immediately.
        time::sleep(EVERY).await;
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
    async fn what_cannot_be_used_is_looked_at_again() {
        let looks = Arc::new(AtomicUsize::new(0));
        let counted = looks.clone();
        let refresh = move || match counted.fetch_add(1, Relaxed) {
            1 => Err(anyhow::anyhow!("broken")),
            _ => Ok(true),
        };
        let told = Mutex::new(Vec::new());
        let following = follow("numbers", refresh, |is_used| {
            told.lock().unwrap().push(is_used);
        });
        let three = async {
            while told.lock().unwrap().len() < 3 {
                time::sleep(EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = following => unreachable!("it has no end"),
            () = three => {}
        }
        assert_eq!(told.lock().unwrap()[..3], [true, false, true]);
    }
}
