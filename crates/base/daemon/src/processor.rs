//! The process's CPU usage.

use std::time::Duration;

/// CPU time, summed over all threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessorTime {
    /// Time spent in user mode.
    pub user: Duration,
    /// Time spent in kernel mode.
    pub system: Duration,
}

/// Returns the CPU time that this process has used, or zero if unavailable.
pub fn used() -> ProcessorTime {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    parse(&stat, rustix::param::clock_ticks_per_second()).unwrap_or_default()
}

/// Parses fields 14 and 15 of `stat`. Field 2 is the program name, which may contain spaces.
fn parse(stat: &str, ticks_per_second: u64) -> Option<ProcessorTime> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let mut time = || {
        let ticks: u64 = fields.next()?.parse().ok()?;
        Some(Duration::from_millis(ticks * 1_000 / ticks_per_second))
    };
    Some(ProcessorTime {
        user: time()?,
        system: time()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_parse_after_any_program_name() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 31 0 0 20 0 4 0 99";
        let expected = ProcessorTime {
            user: Duration::from_millis(2_500),
            system: Duration::from_millis(310),
        };
        assert_eq!(parse(stat, 100), Some(expected));
        assert_eq!(parse("", 100), None);
    }
}
