//! Runs a future in a dedicated runtime, so that all tasks that it spawns end with it.

use std::{io, pin::Pin};

/// A boxed future for [`isolated`].
pub type IsolatedWork<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs `work` in a new runtime whose threads are called `name`. The runtime shuts down when `work`
/// completes or the returned future is dropped.
///
/// # Errors
///
/// Fails if the runtime cannot be created or `work` panics.
pub async fn isolated<T: Send + 'static>(
    name: &'static str,
    work: IsolatedWork<T>,
) -> io::Result<T> {
    #[cfg(feature = "simulation")]
    if let Some(process) = crate::simulation::Process::current() {
        let part = KillOnDrop(process.subprocess(name));
        return part.0.spawn(work).await.map_err(io::Error::other);
    }
    threads::run(name, work).await
}

/// A guard that kills a simulated subprocess on drop.
#[cfg(feature = "simulation")]
struct KillOnDrop(crate::simulation::Process);

#[cfg(feature = "simulation")]
impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill();
    }
}

mod threads {
    use std::{io, thread};

    use tokio::sync::oneshot;

    use super::IsolatedWork;
    use crate::runtime;

    pub(super) async fn run<T: Send + 'static>(
        name: &'static str,
        work: IsolatedWork<T>,
    ) -> io::Result<T> {
        let runtime = runtime::builder().thread_name(name).build()?;
        let (done, output) = oneshot::channel();
        let (alive, abandoned) = oneshot::channel::<()>();
        thread::Builder::new().name(name.into()).spawn(move || {
            let output = runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = abandoned => None,
                    output = work => Some(output),
                }
            });
            // Drop the remaining tasks without waiting for them.
            runtime.shutdown_background();
            if let Some(output) = output {
                let _ = done.send(output);
            }
        })?;
        let output = output.await.map_err(io::Error::other);
        drop(alive);
        output
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Notify;

    use super::*;
    use crate::task;

    #[tokio::test]
    async fn spawned_tasks_end_with_the_work() {
        let held = Arc::new(Notify::new());
        let inside = held.clone();
        let work = async move {
            task::spawn(async move { inside.notified().await });
            7
        };
        assert_eq!(isolated("test", Box::pin(work)).await.unwrap(), 7);
        while Arc::strong_count(&held) > 1 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn dropping_the_future_cancels_the_work() {
        let held = Arc::new(Notify::new());
        let (inside, begun) = (held.clone(), Arc::new(Notify::new()));
        let beginning = begun.clone();
        let work = async move {
            beginning.notify_one();
            inside.notified().await;
        };
        tokio::select! {
            biased;
            _ = isolated("test", Box::pin(work)) => panic!("the work should never complete"),
            () = begun.notified() => {}
        }
        while Arc::strong_count(&held) > 1 {
            tokio::task::yield_now().await;
        }
    }
}
