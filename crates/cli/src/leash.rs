//! Makes a child process die when its parent does.
//!
//! `up` normally stops its children itself. This module covers SIGKILL, an abort and the OOM
//! killer. On Linux, the kernel sends SIGKILL to the child when the parent dies, which also ends a
//! stopped process. Elsewhere, a thread checks the parent's PID once a second.
//!
//! To Linux, the parent is the *thread* that spawned the child. Children must therefore be spawned
//! from a thread that lives as long as the process: `up` runs everything on its main thread.

use std::{env, process};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, getppid};

/// The variable with the parent's PID. A child that has it dies with its parent.
pub const PARENT: &str = "INFINICACHE_PARENT";

/// Returns the variable that a parent sets for its children, as a name and a value.
pub fn parent() -> (&'static str, String) {
    (PARENT, process::id().to_string())
}

/// Makes this process die with its parent, if [`PARENT`] is set.
///
/// # Errors
///
/// If the variable is invalid, the parent has already exited, or the system call fails.
pub fn die_with_parent() -> Result<()> {
    let Some(parent) = env::var_os(PARENT) else {
        return Ok(());
    };
    let parent = parent
        .to_str()
        .and_then(|pid| Pid::from_raw(pid.parse().ok()?))
        .with_context(|| format!("{PARENT} is not a valid process ID: {parent:?}"))?;
    die_with(parent)?;
    // No signal is sent if the parent died before the call above.
    if getppid() != Some(parent) {
        bail!("the parent process {parent:?} has already exited");
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn die_with(_parent: Pid) -> Result<()> {
    use rustix::process::{Signal, set_parent_process_death_signal};
    set_parent_process_death_signal(Some(Signal::KILL))
        .context("cannot set the parent-death signal")
}

#[cfg(not(target_os = "linux"))]
fn die_with(parent: Pid) -> Result<()> {
    use std::{thread, time::Duration};
    thread::Builder::new()
        .name("leash".into())
        .spawn(move || {
            while getppid() == Some(parent) {
                thread::sleep(Duration::from_secs(1));
            }
            process::exit(1);
        })
        .context("cannot start the thread that watches the parent process")?;
    Ok(())
}
