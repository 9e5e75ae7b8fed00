//! Shows a progress bar on the terminal for transfers that take noticeable time.

use std::{
    fmt::{Display, Write},
    io::{self, IsTerminal},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use indicatif::{HumanDuration, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use infinicache_client::load::Measurement;
use tokio::io::AsyncRead;
use tokio_util::io::InspectReader;

use crate::{exit, human};

/// The delay before the bar appears, so that quick transfers show none.
const SHOW_AFTER: Duration = Duration::from_millis(400);

/// The smallest load whose line goes to a log. A loop that keeps a directory current stays silent.
const MIN_LOGGED_BYTES: u64 = 1 << 20;

/// The interval at which the bar is redrawn even without progress.
const TICK: Duration = Duration::from_millis(200);

/// The template for a known size: bytes transferred, total, rate and remaining time. The name gets the
/// columns that are left, and the prefix counts files.
const BAR: &str = "{wide_msg}{prefix} [{bar:12}] {binary_bytes}/{binary_total_bytes}  \
                   {binary_bytes_per_sec}  {time_left}";

/// The template for an unknown size: bytes transferred and rate.
const SPINNER: &str = "{wide_msg}{prefix} {spinner} {binary_bytes}  {binary_bytes_per_sec}";

/// The progress of one transfer.
pub struct Progress {
    bar: ProgressBar,
    begun: Instant,
    is_quiet: bool,
    /// Dropping this keeps the bar from appearing. `None` if the bar is disabled.
    appearing: Option<mpsc::SyncSender<()>>,
}

impl Progress {
    /// Starts tracking a transfer of `size` bytes. The bar is shown if standard error is a
    /// terminal and `is_quiet` is not set.
    pub fn new(label: String, size: Option<u64>, is_quiet: bool) -> Self {
        let bar = ProgressBar::with_draw_target(size, ProgressDrawTarget::hidden());
        bar.set_style(style(size));
        bar.set_message(label);
        let is_visible = !is_quiet && io::stderr().is_terminal();
        let appearing = is_visible.then(|| show_later(bar.clone()));
        Self {
            bar,
            begun: Instant::now(),
            is_quiet,
            appearing,
        }
    }

    /// Records that `bytes` more bytes were transferred.
    pub fn advance(&self, bytes: usize) {
        self.bar.inc(bytes as u64);
    }

    /// Records that `done` of `total` bytes were transferred.
    pub fn set(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
    }

    /// Returns the number of bytes that were transferred.
    pub fn position(&self) -> u64 {
        self.bar.position()
    }

    /// Shows how many files of a directory are done.
    pub fn set_files(&self, done: usize, total: usize) {
        let total = human::count(total, "file");
        self.bar.set_prefix(format!(" ({done}/{total})"));
    }

    /// Reduces the total by `bytes` that will not be transferred.
    pub fn exclude(&self, bytes: u64) {
        self.bar.dec_length(bytes);
    }

    /// Writes a line to standard error without garbling the bar.
    pub fn notice(&self, line: impl Display) {
        self.bar.suspend(|| exit::notice(line));
    }

    /// Wraps `reader` so that reading from it advances the progress.
    pub fn wrap_reader(&self, reader: impl AsyncRead + Unpin) -> impl AsyncRead + Unpin {
        InspectReader::new(reader, move |bytes: &[u8]| self.advance(bytes.len()))
    }

    /// Removes the bar, and prints what `load` has measured. Unlike the bar, that line also goes to a log, unless the
    /// load is small or `is_to_stdout`. A script may send both streams to the same place.
    pub fn finish_load(self, load: &Measurement, is_to_stdout: bool) {
        self.bar.finish_and_clear();
        let summary = load.summary();
        let is_logged = !self.is_quiet && !is_to_stdout && summary.bytes() >= MIN_LOGGED_BYTES;
        if self.appearing.is_some() || is_logged {
            exit::notice(format_args!("{}: {summary}", self.bar.message()));
        }
    }

    /// Removes the bar and, if it was enabled, prints a summary of the transfer.
    pub fn finish(mut self) {
        let seen = self.appearing.take();
        self.bar.finish_and_clear();
        if seen.is_some() {
            exit::notice(summary(
                &(self.bar.message() + &self.bar.prefix()),
                self.bar.position(),
                self.begun.elapsed(),
            ));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        drop(self.appearing.take());
        self.bar.finish_and_clear();
    }
}

/// Shows `bar` unless the result is dropped first. It takes a thread, because a command may run several runtimes.
fn show_later(bar: ProgressBar) -> mpsc::SyncSender<()> {
    let (sender, receiver) = mpsc::sync_channel(0);
    thread::spawn(move || {
        if receiver.recv_timeout(SHOW_AFTER) == Err(RecvTimeoutError::Timeout) {
            bar.set_draw_target(ProgressDrawTarget::stderr());
            bar.enable_steady_tick(TICK);
        }
    });
    sender
}

/// Writes nothing while the rate is zero, for which indicatif would show `0s`.
fn time_left(state: &ProgressState, output: &mut dyn Write) {
    if state.per_sec() >= 1.0 {
        let _ = write!(output, "{:#}", HumanDuration(state.eta()));
    }
}

fn style(size: Option<u64>) -> ProgressStyle {
    let style = ProgressStyle::with_template(if size.is_some() { BAR } else { SPINNER });
    style
        .expect("the progress templates are valid")
        .with_key("time_left", time_left)
        .progress_chars("=> ")
}

fn summary(label: &str, bytes: u64, took: Duration) -> String {
    let rate = bytes as f64 / took.as_secs_f64().max(1e-3);
    let (bytes, rate) = (human::bytes(bytes), human::bytes(rate as u64));
    format!("{label}: {bytes} in {:.2} s, {rate}/s", took.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn templates_are_valid() {
        style(None);
        style(Some(1));
    }

    #[test]
    fn summary_shows_bytes_time_and_rate() {
        let line = summary("put \"x\"", 3 << 30, Duration::from_millis(1500));
        assert_eq!(line, "put \"x\": 3.00 GiB in 1.50 s, 2.00 GiB/s");
        assert_eq!(summary("x", 0, Duration::ZERO), "x: 0 B in 0.00 s, 0 B/s");
    }

    #[tokio::test]
    async fn wrapped_reader_advances_progress() {
        let progress = Progress::new(String::new(), None, true);
        let mut read = Vec::new();
        progress
            .wrap_reader(&[7; 100][..])
            .read_to_end(&mut read)
            .await
            .unwrap();
        assert_eq!(read, [7; 100]);
        assert_eq!(progress.bar.position(), 100);
    }
}
