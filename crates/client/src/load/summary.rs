//! Describes a load in one line: its size and speed, its sources, and what it mostly waited for.

use std::{collections::BTreeMap, fmt, time::Duration};

use infinicache_host::size::format_size;
use infinicache_wire::read_sources::{ReadSource, SourceBytes};

use super::scheduling::CpuTimes;

/// How many times longer than it has run a process must have queued for a CPU, for that to count as the cause. Its own
/// threads and nodes on the same host make it queue up to three times as long as it runs, on two cores.
const CPU_QUEUE_FACTOR: u32 = 4;

/// A node is slow if its replies take this many times as long as those of its class, and [`SLOW_NODE_MARGIN`] longer.
const SLOW_NODE_FACTOR: u32 = 4;
const SLOW_NODE_MARGIN: Duration = Duration::from_millis(20);

/// Something that a load waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// Listings, and requests that bring no content.
    Lookups,
    /// Writing, syncing and verifying local files.
    Files,
    /// A gateway that passes on what the client would have read from the nodes, or that names no source.
    Gateway,
    Source(ReadSource),
}

/// The requests to one or more nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Replies {
    pub(super) count: u32,
    pub(super) time: Duration,
}

/// The bytes and the waits of one load.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub(super) bytes: u64,
    /// Those of the bytes whose source is known.
    pub(super) sources: SourceBytes,
    pub(super) waits: BTreeMap<Cause, Duration>,
    /// By the class and the address of a node.
    pub(super) nodes: BTreeMap<(ReadSource, String), Replies>,
    /// True if any bytes passed through a gateway because the nodes could not be reached.
    pub(super) has_taken_detour: bool,
}

/// The result of a [measured](super::Meter) load. It displays as one line, whose wording may change.
#[derive(Clone, Debug)]
pub struct Summary {
    totals: Totals,
    time: Duration,
    cpu: CpuTimes,
}

impl Replies {
    fn mean(self) -> Duration {
        self.time / self.count.max(1)
    }
}

impl Summary {
    pub(super) fn new(totals: Totals, time: Duration, cpu: CpuTimes) -> Self {
        Self { totals, time, cpu }
    }

    /// Returns the bytes that were read, including the gaps between nearby ranges.
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Returns those of the bytes that were not cached when the load began.
    pub fn origin_bytes(&self) -> u64 {
        self.totals.sources[ReadSource::Origin]
    }

    /// Returns the time since the load began.
    pub fn time(&self) -> Duration {
        self.time
    }

    /// Returns the share of each source, such as `80% from memory, 20% from the origin`.
    fn sources(&self) -> String {
        let Totals { bytes, sources, .. } = &self.totals;
        let parts = [
            (sources[ReadSource::Memory], "memory"),
            (sources[ReadSource::Disk], "disks"),
            (sources[ReadSource::Store], "the backing store"),
            (sources[ReadSource::Origin], "the origin"),
            (bytes - sources.total(), "an older gateway"),
        ];
        let parts = parts.into_iter().filter(|(part, _)| *part > 0);
        let describe =
            |(part, name)| format!("{} from {name}", percent(part as f64, *bytes as f64));
        Vec::from_iter(parts.map(describe)).join(", ")
    }

    /// Returns what the load mostly waited for.
    fn main_wait(&self) -> String {
        let CpuTimes { running, queued } = self.cpu;
        // A process without a CPU is late to notice each reply, so its other waits mean nothing.
        if queued > CPU_QUEUE_FACTOR * running && queued > self.time / 2 {
            let share = percent(running.as_secs_f64(), (running + queued).as_secs_f64());
            return format!("a CPU on this host (the process got {share} of what it asked for)");
        }
        let waits = &self.totals.waits;
        let own = self.time.saturating_sub(waits.values().sum());
        let longest = waits.iter().max_by_key(|(_, time)| **time);
        let (name, time) = match longest.filter(|(_, time)| **time >= own) {
            Some((cause, time)) => (name_of(*cause), *time),
            None => ("the program's own work", own),
        };
        let share = percent(time.as_secs_f64(), self.time.as_secs_f64());
        let reply = match longest {
            Some((Cause::Source(class), time)) if *time >= own => self.typical_reply(*class, ""),
            _ => None,
        };
        let reply = reply.map(|time| format!(", {} for each reply", millis(time)));
        format!("{name} ({share} of the time{})", reply.unwrap_or_default())
    }

    /// Returns the median over the nodes of `class` of their time for a reply, without the node at `excluded`.
    fn typical_reply(&self, class: ReadSource, excluded: &str) -> Option<Duration> {
        let nodes = self.totals.nodes.iter();
        let others = nodes.filter(|((of, address), _)| *of == class && address != excluded);
        let mut means = Vec::from_iter(others.map(|(_, replies)| replies.mean()));
        means.sort_unstable();
        means.get(means.len().checked_sub(1)? / 2).copied()
    }

    /// Describes the node that is furthest behind its class, if any is slow.
    fn slow_node(&self) -> Option<String> {
        let nodes = self.totals.nodes.iter();
        let compared = nodes.filter_map(|((class, address), replies)| {
            let typical = self.typical_reply(*class, address)?;
            let mean = replies.mean();
            // One late reply may have been the one that had to connect.
            let is_slow = replies.count > 1
                && mean >= SLOW_NODE_FACTOR * typical
                && mean >= typical + SLOW_NODE_MARGIN;
            is_slow.then_some((mean.saturating_sub(typical), typical, *class, address))
        });
        let (excess, typical, class, address) = compared.max()?;
        Some(format!(
            "the {} node at {} is slow ({} for each reply, the others {})",
            class.name(),
            address.escape_debug(),
            millis(typical + excess),
            millis(typical)
        ))
    }
}

fn name_of(cause: Cause) -> &'static str {
    match cause {
        Cause::Lookups => "listings and lookups",
        Cause::Files => "the local files",
        Cause::Gateway => "the gateway",
        Cause::Source(ReadSource::Memory) => "the transfer from memory",
        Cause::Source(ReadSource::Disk) => "the cache's disks",
        Cause::Source(ReadSource::Store) => "the backing store",
        Cause::Source(ReadSource::Origin) => "the origin",
    }
}

fn percent(part: f64, whole: f64) -> String {
    let share = 100.0 * part / whole.max(part).max(f64::MIN_POSITIVE);
    if share < 0.5 {
        "<1%".into()
    } else {
        format!("{:.0}%", share.round())
    }
}

fn millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.time.as_secs_f64();
        write!(f, "{} in {seconds:.2} s", format_size(self.bytes()))?;
        if self.bytes() > 0 {
            let rate = self.bytes() as f64 / seconds.max(1e-3);
            write!(f, ", {}/s; {}", format_size(rate as u64), self.sources())?;
        }
        write!(f, "; waited mostly for {}", self.main_wait())?;
        if self.totals.has_taken_detour {
            f.write_str("; this host cannot connect to the nodes")?;
        }
        match self.slow_node() {
            Some(text) => write!(f, "; {text}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// Returns a load of 1 GiB from memory in a second, from three nodes.
    fn healthy() -> Summary {
        let replies = Replies {
            count: 100,
            time: 200 * MILLI,
        };
        let node = |address: &str| ((ReadSource::Memory, address.to_owned()), replies);
        let totals = Totals {
            bytes: 1 << 30,
            sources: SourceBytes::of(ReadSource::Memory, 1 << 30),
            waits: [(Cause::Source(ReadSource::Memory), 600 * MILLI)].into(),
            nodes: ["a:1", "b:1", "c:1"].map(node).into(),
            has_taken_detour: false,
        };
        let cpu = CpuTimes {
            running: 900 * MILLI,
            queued: 900 * MILLI,
        };
        Summary::new(totals, 1000 * MILLI, cpu)
    }

    #[test]
    fn healthy_load_names_no_fault() {
        assert_eq!(
            healthy().to_string(),
            "1.0 GiB in 1.00 s, 1.0 GiB/s; 100% from memory; waited mostly for the transfer from memory \
             (60% of the time, 2.0 ms for each reply)"
        );
        let nothing = Summary::new(Totals::default(), Duration::ZERO, CpuTimes::default());
        assert!(nothing.to_string().starts_with("0 B in 0.00 s; waited"));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_measurement_gives_one_line(nodes in vec((0..4_usize, ".{0,3}", 0..3_u32, 0..200_u32), 0..6), times: [u16; 4]) {
            let [time, wait, running, queued] = times.map(|millis| MILLI * millis.into());
            let mut totals = healthy().totals;
            totals.waits.insert(Cause::Source(ReadSource::Disk), wait);
            for (class, address, count, millis) in nodes {
                let replies = Replies { count, time: MILLI * millis };
                totals.nodes.insert((ReadSource::ALL[class], address), replies);
            }
            let line = Summary::new(totals, time, CpuTimes { running, queued }).to_string();
            prop_assert!(!line.contains(char::is_control) && !line.contains("NaN"), "{}", line);
        }
    }

    #[test]
    fn each_fault_is_named() {
        let line = |plant: fn(&mut Summary)| {
            let mut summary = healthy();
            plant(&mut summary);
            summary.to_string()
        };
        let slow_origin = line(|summary| {
            summary.totals.sources = summary.totals.sources.with_origin(1 << 28);
            summary.totals.waits = [(Cause::Source(ReadSource::Origin), 900 * MILLI)].into();
        });
        let slow_node = line(|summary| {
            let mut nodes = summary.totals.nodes.values_mut();
            nodes.next().unwrap().time *= 50;
        });
        for (line, expected) in [
            (
                slow_origin,
                "75% from memory, 25% from the origin; waited mostly for the origin (90% of the time)",
            ),
            (
                slow_node,
                "node at a:1 is slow (100.0 ms for each reply, the others 2.0 ms)",
            ),
            (
                line(|summary| summary.cpu.running = 100 * MILLI),
                "a CPU on this host (the process got 10%",
            ),
            (
                line(|summary| summary.time *= 2),
                "the program's own work (70% of the time)",
            ),
            (
                line(|summary| summary.totals.has_taken_detour = true),
                "cannot connect to the nodes",
            ),
            (
                line(|summary| summary.totals.bytes *= 2),
                "50% from an older gateway",
            ),
        ] {
            assert!(line.contains(expected), "{line}");
        }
    }
}
