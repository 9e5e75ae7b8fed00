//! Concludes from the passes over a sample how fast it is, and what limits it.

use std::time::Duration;

use super::{finding::Finding, sample::Pass, usage::Usage};
use crate::human;

/// The share from which a CPU or a link counts as the limit.
const SATURATED: f64 = 0.85;

/// The factor by which two passes must differ for that to be more than noise.
const FASTER: f64 = 1.3;

/// The passes over one sample.
pub(super) struct Measured {
    /// The first read, which may have had to wait for the origin.
    pub(super) first: Pass,
    /// A later read.
    pub(super) cached: Pass,
    /// The same with more readers, if that one came from the nodes.
    pub(super) crowded: Option<Pass>,
    /// The time of a lookup.
    pub(super) round_trip: Duration,
    pub(super) has_large_files: bool,
    pub(super) are_nodes_unreachable: bool,
}

fn speed(pass: &Pass) -> String {
    format!("{}/s", human::bytes(pass.speed() as u64))
}

fn percent(share: f64) -> String {
    format!("{:.0}%", 100.0 * share)
}

fn route(pass: &Pass) -> String {
    let share = human::percent(pass.from_nodes, pass.bytes);
    format!("{share} straight from the nodes")
}

/// Returns the findings about the speed of `name`.
pub(super) fn findings(measured: &Measured, name: &str) -> Vec<Finding> {
    let Measured { first, cached, .. } = measured;
    let bytes = human::bytes(first.bytes);
    let mut found = format!("{bytes} at {}, {}", speed(first), route(first));
    let mut advice = String::new();
    if cached.is_direct() && !first.is_direct() && cached.speed() > FASTER * first.speed() {
        found += "; limited by fetching from the origin";
        advice = format!("to fetch it before it is needed, run `infinicache warm --pin {name}`");
    }
    vec![
        Finding {
            advice,
            ..Finding::good("first read", found)
        },
        Finding::good(
            "later reads",
            format!("{}, {}", speed(cached), route(cached)),
        ),
        limit(measured),
    ]
}

/// Returns the finding about what limits the speed of cached reads.
pub(super) fn limit(measured: &Measured) -> Finding {
    let cached = &measured.cached;
    let Usage {
        process,
        machine,
        link,
    } = cached.usage;
    let good = |found: String, advice: &str| Finding {
        advice: advice.to_owned(),
        ..Finding::good("limit", found)
    };
    let round_trip = format!("{:.1} ms", measured.round_trip.as_secs_f64() * 1e3);
    let more_readers = |crowded: &Pass| {
        let readers = (crowded.readers, cached.readers);
        format!(
            "{} readers instead of {} get {}",
            readers.0,
            readers.1,
            speed(crowded)
        )
    };
    match (&measured.crowded, link) {
        _ if measured.are_nodes_unreachable && !cached.is_direct() => Finding::doubtful(
            "limit",
            "this host cannot reach the nodes, so all bytes pass through one gateway",
            "allow connections to the nodes' direct ports: a forwarded port does not, `up` needs --bind, and a client with TLS needs --encrypt-links",
        ),
        (None, _) if !measured.has_large_files => good(
            format!(
                "the files are small, so each takes a request to the gateway, where a lookup takes {round_trip}"
            ),
            "read more files at a time, or pack them into larger ones",
        ),
        (None, _) => Finding::doubtful(
            "limit",
            format!(
                "the gateway, which sent {} of the bytes even when they were read again",
                human::percent(cached.bytes - cached.from_nodes, cached.bytes)
            ),
            "see in `infinicache cached` whether the cache keeps them; if not, check its capacity and quotas; with TLS, it needs --encrypt-links",
        ),
        (_, Some(link)) if link >= SATURATED => good(
            format!("this host's network link, which was {} full", percent(link)),
            "other hosts can read at the same time",
        ),
        _ if process >= SATURATED => good(
            format!("this process, whose threads were {} busy", percent(process)),
            "a loader with more cores, or several ranks, can read faster",
        ),
        _ if machine >= SATURATED => good(
            format!(
                "this machine's CPUs, which were {} busy; this process's threads were {} busy",
                percent(machine),
                percent(process)
            ),
            "give it more cores, or move the nodes and other programs elsewhere",
        ),
        (Some(crowded), _) if crowded.speed() > FASTER * cached.speed() => good(
            format!(
                "latency: {}, and a lookup takes {round_trip}",
                more_readers(crowded)
            ),
            "read more ranges at a time, or from closer to the nodes",
        ),
        (Some(crowded), _) => good(
            format!(
                "the nodes or the network to them: the CPUs here were {} busy, and {}",
                percent(machine),
                more_readers(crowded)
            ),
            "compare with more hosts at once (--hosts): if each keeps its speed, its own link is the limit; otherwise add nodes",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(megabytes: u64, process: f64, machine: f64, link: f64) -> Pass {
        Pass {
            readers: 8,
            bytes: megabytes << 20,
            from_nodes: megabytes << 20,
            time: Duration::from_secs(1),
            usage: Usage {
                process,
                machine,
                link: Some(link),
            },
        }
    }

    fn measured(cached: Pass, crowded_megabytes: u64) -> Measured {
        Measured {
            first: cached,
            cached,
            crowded: Some(pass(crowded_megabytes, 0.0, 0.0, 0.0)),
            round_trip: Duration::from_millis(1),
            has_large_files: true,
            are_nodes_unreachable: false,
        }
    }

    #[test]
    fn limit_is_what_was_saturated() {
        for (cached, crowded, expected) in [
            (pass(100, 0.3, 0.4, 0.95), 100, "this host's network link"),
            (pass(100, 0.9, 0.9, 0.1), 100, "this process"),
            (pass(100, 0.4, 1.0, 0.1), 200, "this machine's CPUs"),
            (pass(100, 0.1, 0.2, 0.1), 300, "latency"),
            (pass(100, 0.1, 0.2, 0.1), 110, "the nodes or the network"),
        ] {
            let found = limit(&measured(cached, crowded)).found;
            assert!(found.starts_with(expected), "{found}");
        }
    }

    #[test]
    fn origin_is_blamed_only_for_a_slower_uncached_read() {
        for (megabytes, from_nodes, expected) in
            [(10, 0, true), (10, 10 << 20, false), (95, 0, false)]
        {
            let first = Pass {
                from_nodes,
                ..pass(megabytes, 0.0, 0.0, 0.0)
            };
            let measured = Measured {
                first,
                ..measured(pass(100, 0.0, 0.0, 0.0), 100)
            };
            let found = &findings(&measured, "m")[0].found;
            assert_eq!(found.contains("origin"), expected, "{found}");
        }
    }
}
