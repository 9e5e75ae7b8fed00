//! Spawns tasks that belong to the current process.
//!
//! A simulation runs many processes in one runtime, and must be able to freeze or kill the tasks of
//! each. Every task must therefore be spawned here, or wrapped in [`scoped`] if other code spawns
//! it.
//!
//! Both box the future, because tokio generates 7 KiB of code for each type that it spawns.

use std::num::NonZero;

use futures_util::{FutureExt, future::BoxFuture};
use tokio::task::JoinHandle;

/// Spawns a task in the current process, like [`tokio::spawn`].
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    #[cfg(feature = "simulation")]
    return crate::simulation::spawn(future.boxed());
    #[cfg(not(feature = "simulation"))]
    tokio::spawn(future.boxed())
}

/// Binds `future` to the current process, regardless of where it is polled.
pub fn scoped<F: Future + Send + 'static>(future: F) -> BoxFuture<'static, F::Output> {
    #[cfg(feature = "simulation")]
    let future = crate::simulation::Scoped::new(future);
    future.boxed()
}

/// Like [`tokio::task::spawn_blocking`]. A simulation has one thread, and runs it as a normal task.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return spawn(async move { work() });
    }
    tokio::task::spawn_blocking(work)
}

/// Returns the number of available cores, or `None` in a simulation, where no extra threads may be
/// started.
pub fn cores() -> Option<NonZero<usize>> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        return None;
    }
    Some(std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN))
}
