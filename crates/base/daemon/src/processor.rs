//! How much of the processors the process has used.

use std::time::Duration;

/// Time on processors, of all threads together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessorTime {
    /// In the program.
    pub user: Duration,
    /// In the system, for the program.
    pub system: Duration,
}

/// What this process has used; nothing where the system does not tell.
pub fn used() -> ProcessorTime {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    parse(&stat, rustix::param::clock_ticks_per_second()).unwrap_or_default()
}

/// Reads the 14th and the 15th field of `stat`. The second is a name, which may have spaces.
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
    fn the_times_are_found_behind_any_name() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 31 0 0 20 0 4 0 99";
        let expected = ProcessorTime {
            user: Duration::from_millis(2_500),
            system: Duration::from_millis(310),
        };
        assert_eq!(parse(stat, 100), Some(expected));
        assert_eq!(parse("", 100), None);
    }
}
