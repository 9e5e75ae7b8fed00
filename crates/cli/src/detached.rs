//! Runs `up` in the background, and stops it again.
//!
//! The cache's processes share a lock on its log, which is their standard error. So the lock shows whether they run,
//! and a process ID that was left behind is never signaled.

use std::{
    env,
    fs::{self, DirBuilder, File},
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::PathBuf,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::{
    cluster::HOW_TO_STOP,
    exit::{self, ExitReason},
    launcher, leash,
};

/// The Redis port of `up`, which names a detached cache.
pub const DEFAULT_PORT: u16 = 6378;

/// How long `down` waits. It exceeds the default timeouts of the final flush and backup.
const STOP_TIMEOUT: Duration = Duration::from_secs(1800);

/// How long `down` waits before it says why. Most caches stop sooner.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The text that follows the process ID once the cache is stopping. The `down` of 0.5 then cannot parse the ID, so it
/// sends no second signal either.
const STOPPING: &str = " stopping";

/// The files of this user's detached cache on one port.
pub struct Detached {
    port: u16,
    log: PathBuf,
    /// It has the process ID of `up`, which removes it unless it fails.
    pid_file: PathBuf,
}

impl Detached {
    /// Returns the files for `port`.
    ///
    /// # Errors
    ///
    /// If their directory cannot be created, or others can write to it.
    pub fn on(port: u16) -> Result<Self> {
        let user = geteuid().as_raw();
        let directory = env::temp_dir().join(format!("infinicache-up-{user}"));
        let shown = directory.display();
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory);
        let found = created.and_then(|()| fs::symlink_metadata(&directory));
        let found = found.with_context(|| format!("cannot create {shown}"))?;
        ensure!(
            found.is_dir() && found.uid() == user && found.mode() & 0o022 == 0,
            "{shown} is not a private directory: remove it, or set TMPDIR"
        );
        Ok(Self {
            port,
            log: directory.join(format!("{port}.log")),
            pid_file: directory.join(format!("{port}.pid")),
        })
    }

    /// Runs this command line again in the background, and returns when the cache is ready.
    ///
    /// # Errors
    ///
    /// If it ends before that, which it does at the latest when a proxy's start times out.
    pub fn start(&self) -> Result<()> {
        let down = match self.port {
            DEFAULT_PORT => "`infinicache down`".to_owned(),
            port => format!("`infinicache down --port {port}`"),
        };
        let log = File::options().create(true).append(true).open(&self.log)?;
        ensure!(
            log.try_lock().is_ok(),
            "a detached cache runs already: stop it with {down}"
        );
        // A cache that has failed leaves its process ID behind.
        let _ = fs::remove_file(&self.pid_file);
        log.set_len(0)?;
        let mut child = launcher::command(&launcher::this_program()?)
            .args(env::args_os().skip(1))
            .arg("--detached")
            .env_remove(leash::PARENT)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()?;
        fs::write(&self.pid_file, child.id().to_string())?;
        let mut greeting = String::new();
        for line in BufReader::new(child.stdout.take().context("no pipe")?).lines() {
            match line? {
                line if line == HOW_TO_STOP => {
                    self.show_log();
                    let log = self.log.display();
                    return exit::print(&format!(
                        "{greeting}Its log is {log}. Stop it with {down}.\n"
                    ));
                }
                line => greeting += &(line + "\n"),
            }
        }
        let status = child.wait()?.code().unwrap_or(1).max(1) as u8;
        self.show_log();
        let summary = "the cache did not start".into();
        Err(ExitReason::Incomplete { summary, status }.into())
    }

    /// Runs `cache` in the process that [`Self::start`] has started. It must call its argument when it begins to stop.
    ///
    /// # Errors
    ///
    /// If `cache` fails.
    pub fn run(&self, cache: impl FnOnce(&dyn Fn()) -> Result<()>) -> Result<()> {
        // Otherwise it would get the terminal's signals.
        rustix::process::setsid().context("cannot leave the terminal's session")?;
        // The stop may have another cause than `down`, such as `kill`.
        cache(&|| drop(self.begin_stop(|_| Ok(()))))?;
        let _ = fs::remove_file(&self.pid_file);
        Ok(())
    }

    /// Stops the cache unless it is stopping already, and shows its log until all its processes have ended.
    ///
    /// # Errors
    ///
    /// If none runs, or it does not stop cleanly.
    pub fn stop(&self) -> Result<()> {
        let summary = format!("no detached cache runs on port {}", self.port);
        let log = File::open(&self.log)
            .ok()
            .filter(|log| log.try_lock_shared().is_err());
        let mut log = log.ok_or(ExitReason::Missing(summary))?;
        log.seek(SeekFrom::End(0))?;
        let pid = self.begin_stop(|pid| Ok(kill_process(pid, Signal::TERM)?))?;
        let began = Instant::now();
        let mut has_explained = false;
        while log.try_lock_shared().is_err() {
            ensure!(
                began.elapsed() < STOP_TIMEOUT,
                "the cache is still stopping: run this command again to keep waiting"
            );
            if !has_explained && began.elapsed() >= EXPLAIN_AFTER {
                has_explained = true;
                exit::notice(format_args!(
                    "waiting for the cache to flush its writes and stop; Ctrl-C ends only this wait. To \
                     stop at once and lose unflushed writes, run `kill {}`",
                    pid.as_raw_nonzero()
                ));
            }
            show_rest(&mut log);
            thread::sleep(POLL_INTERVAL);
        }
        show_rest(&mut log);
        ensure!(!self.pid_file.exists(), "the cache did not stop cleanly");
        Ok(())
    }

    /// Calls `signal` and marks the cache as stopping, unless it has that mark. Returns the process ID of `up`.
    ///
    /// A second signal would make the cache give up its final flush, and lose acknowledged writes.
    fn begin_stop(&self, signal: impl FnOnce(Pid) -> Result<()>) -> Result<Pid> {
        const NO_PID: &str = "the cache is starting or has nearly stopped: try again";
        let file = File::options().read(true).append(true).open(&self.pid_file);
        let mut file = file.context(NO_PID)?;
        // Without the lock, two commands could both find no mark. Each holder makes only three system calls.
        file.lock()?;
        let text = io::read_to_string(&file)?;
        let number = text.strip_suffix(STOPPING).unwrap_or(&text);
        let pid = number.parse().ok().and_then(Pid::from_raw);
        let pid = pid.context(NO_PID)?;
        if !text.ends_with(STOPPING) {
            signal(pid)?;
            file.write_all(STOPPING.as_bytes())?;
        }
        Ok(pid)
    }

    /// Returns the whole lines among the last `bytes` of the log, which stays after the cache has stopped.
    ///
    /// # Errors
    ///
    /// If there is no log.
    pub fn end_of_log(&self, bytes: u64) -> Result<String> {
        let mut log = File::open(&self.log).context("only `up --detach` keeps a log")?;
        let start = log.metadata()?.len().saturating_sub(bytes);
        log.seek(SeekFrom::Start(start))?;
        let mut log = BufReader::new(log.take(bytes));
        if start > 0 {
            log.skip_until(b'\n')?;
        }
        let mut text = Vec::new();
        log.read_to_end(&mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Copies the whole log to standard error.
    fn show_log(&self) {
        if let Ok(mut log) = File::open(&self.log) {
            show_rest(&mut log);
        }
    }
}

/// Copies what follows the position of `log` to standard error.
fn show_rest(log: &mut File) {
    let _ = io::copy(log, &mut io::stderr());
}
