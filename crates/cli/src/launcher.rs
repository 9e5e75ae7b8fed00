//! Starts, signals and stops child processes.

use std::{
    env,
    ffi::OsString,
    fmt, fs, io,
    path::{Path, PathBuf},
    process::{self, ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    process::{Child, Command},
    time,
};

use crate::leash;

/// On Linux, the file that this process was started from, even if a rebuild has replaced it since.
/// Starting children from it prevents a mix of two builds.
const SELF_EXE: &str = "/proc/self/exe";

/// Returns a path from which this program can be started again.
///
/// # Errors
///
/// If the path of the executable cannot be determined.
pub fn this_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") {
        return Ok(SELF_EXE.into());
    }
    env::current_exe()
}

/// Returns a command that starts `program`. For [`this_program`], the child gets our `argv[0]`.
pub fn command(program: &Path) -> process::Command {
    use std::os::unix::process::CommandExt;

    let mut command = process::Command::new(program);
    if program == SELF_EXE {
        command.arg0(our_name());
    }
    command
}

/// Sets the process name to that of the program. A process started from [`this_program`] is
/// otherwise called `exe` in `ps` and `pkill`.
pub fn set_process_name() {
    if let Some(name) = Path::new(&our_name()).file_name()
        && cfg!(target_os = "linux")
    {
        // The name is only cosmetic, so a failure is ignored.
        let _ = fs::write("/proc/self/comm", name.as_encoded_bytes());
    }
}

fn our_name() -> OsString {
    let name = env::args_os().next();
    name.unwrap_or_else(|| env!("CARGO_PKG_NAME").into())
}

/// A program to start, with its arguments and changes to the inherited environment.
#[derive(Clone)]
pub struct Launcher {
    /// The program.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Variables that are added to the inherited ones, or override them.
    pub env: Vec<(String, OsString)>,
    /// Inherited variables to remove.
    pub without: Vec<&'static str>,
}

impl fmt::Debug for Launcher {
    /// Omits the environment, which contains secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Launcher")
            .field("program", &self.program)
            .field("args", &self.args)
            .finish_non_exhaustive()
    }
}

impl Launcher {
    /// Creates a launcher for the subcommand `name` of this program.
    ///
    /// # Errors
    ///
    /// If the path of the executable cannot be determined.
    pub fn subcommand(name: &str) -> io::Result<Self> {
        Ok(Self {
            program: this_program()?,
            args: vec![name.into()],
            env: Vec::new(),
            without: Vec::new(),
        })
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: impl Into<String>, value: impl ToString) -> Self {
        self.env.push((name.into(), value.to_string().into()));
        self
    }

    /// Removes an inherited environment variable.
    #[must_use]
    pub fn without(mut self, name: &'static str) -> Self {
        self.without.push(name);
        self
    }

    /// Starts a child that dies with this process (see [`leash`]).
    ///
    /// The child has its own process group, so that Ctrl-C reaches only the parent, which controls
    /// the shutdown order. Its standard output is discarded. Dropping the handle kills it.
    ///
    /// # Errors
    ///
    /// If it cannot be started.
    pub fn spawn(&self) -> io::Result<Child> {
        self.spawn_with(Stdio::null())
    }

    /// Like [`Self::spawn`], with this standard input.
    ///
    /// # Errors
    ///
    /// If it cannot be started.
    pub fn spawn_with(&self, stdin: Stdio) -> io::Result<Child> {
        let mut command = Command::from(command(&self.program));
        for name in &self.without {
            command.env_remove(name);
        }
        command
            .args(&self.args)
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .envs([leash::parent()])
            .stdin(stdin)
            .stdout(Stdio::null())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
    }
}

/// Sends a signal to a child, unless it has been reaped.
///
/// The PID cannot be reused before then, so the signal never reaches another process.
pub fn send(child: &Child, signal: Signal) {
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    if let Some(pid) = pid {
        // This fails only if the child has just exited.
        let _ = kill_process(pid, signal);
    }
}

/// Sends SIGTERM to `child`, then SIGKILL after `grace`, and waits for it to exit.
///
/// # Errors
///
/// If waiting for the child fails.
pub async fn stop(child: &mut Child, grace: Duration) -> io::Result<ExitStatus> {
    send(child, Signal::TERM);
    match time::timeout(grace, child.wait()).await {
        Ok(status) => status,
        Err(_) => {
            send(child, Signal::KILL);
            child.wait().await
        }
    }
}
