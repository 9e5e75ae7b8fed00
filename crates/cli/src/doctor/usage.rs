//! Measures how busy this process, its machine and its network links are. Without `/proc`, all seem idle.

use std::{fs, thread, time::Duration};

use tokio::runtime::Handle;

/// The unit of CPU time in `/proc`, which Linux fixes at 100 for all programs.
const TICKS_PER_SECOND: f64 = 100.0;

/// Shares of what was available, from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// The CPU time of this process, relative to its threads.
    pub(super) process: f64,
    /// The CPU time of the machine or the container, whichever is busier.
    pub(super) machine: f64,
    /// The incoming traffic of the busiest link, if any has a known speed.
    pub(super) link: Option<f64>,
}

/// The kernel's counters at one moment.
pub(super) struct Counters {
    process_seconds: f64,
    container_seconds: f64,
    busy_ticks: f64,
    all_ticks: f64,
    /// For each link, its name and the seconds that its received bytes take at its speed.
    links: Vec<(String, f64)>,
}

fn file(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn number(text: &str) -> f64 {
    text.trim().parse().unwrap_or(0.0)
}

impl Counters {
    pub(super) fn read() -> Self {
        // The command's name may contain spaces. The user and system times are the 12th and 13th fields after it.
        let process = file("/proc/self/stat");
        let fields = process.rsplit(')').next().unwrap_or_default();
        let process_ticks: f64 = fields.split_whitespace().skip(11).take(2).map(number).sum();
        // These are user, nice, system, idle, iowait, irq, softirq and steal.
        let machine = file("/proc/stat");
        let ticks = Vec::from_iter(machine.split_whitespace().skip(1).take(8).map(number));
        let all_ticks: f64 = ticks.iter().sum();
        let container = file("/sys/fs/cgroup/cpu.stat");
        let micros = container
            .lines()
            .find_map(|line| line.strip_prefix("usage_usec"));
        Self {
            process_seconds: process_ticks / TICKS_PER_SECOND,
            container_seconds: micros.map_or(0.0, number) / 1e6,
            busy_ticks: all_ticks - ticks.iter().skip(3).take(2).sum::<f64>(),
            all_ticks,
            links: links(),
        }
    }

    /// Returns the usage since these counters were read, which is `time` ago. It needs a runtime.
    pub(super) fn usage_since(&self, time: Duration) -> Usage {
        let now = Self::read();
        let seconds = time.as_secs_f64();
        let threads = Handle::current().metrics().num_workers() as f64;
        let cores = thread::available_parallelism().map_or(1, usize::from) as f64;
        let machine =
            (now.busy_ticks - self.busy_ticks) / (now.all_ticks - self.all_ticks).max(1.0);
        let container = (now.container_seconds - self.container_seconds) / seconds / cores;
        let links = now.links.iter().filter_map(|(name, after)| {
            let (_, before) = self.links.iter().find(|(earlier, _)| earlier == name)?;
            Some((after - before) / seconds)
        });
        Usage {
            process: ((now.process_seconds - self.process_seconds) / seconds / threads).min(1.0),
            machine: machine.max(container).min(1.0),
            // A virtual link states a speed that does not limit it.
            link: links.filter(|share| *share <= 1.05).reduce(f64::max),
        }
    }
}

fn links() -> Vec<(String, f64)> {
    let link = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let megabits = number(&file(&format!("/sys/class/net/{name}/speed")));
        let bytes = number(&file(&format!("/sys/class/net/{name}/statistics/rx_bytes")));
        (megabits > 0.0).then(|| (name, bytes * 8.0 / (megabits * 1e6)))
    };
    let entries = fs::read_dir("/sys/class/net").into_iter().flatten();
    entries.flatten().filter_map(link).collect()
}
