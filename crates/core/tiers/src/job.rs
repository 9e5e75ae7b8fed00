//! Jobs: policies with an end, after Pocket (Klimovic et al., OSDI 2018).
//!
//! A job is a line where the other policies are, so it outlives any proxy. Its prefix has the time of its
//! start: the next job of that name never meets its values.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use infinicache_daemon::ByteSize;
use infinicache_wire::NodeClass;

use crate::policy::{self, CodeChoice, KeyPolicy};

const PREFIX: &str = "jobs/";

/// For how long the line of a job stays after its end, for proxies to hear of that.
const REMEMBERED: Duration = Duration::from_secs(600);

const LONGEST: Duration = Duration::from_secs(365 * 86_400);

/// What a job tells of itself.
#[derive(Clone, Copy, Debug)]
pub struct JobHints {
    /// Bytes of values that it has at most.
    pub capacity: Option<ByteSize>,
    /// What it waits for.
    pub bottleneck: Option<Bottleneck>,
    /// After how long it ends by itself.
    pub ttl: Duration,
}

/// What a job waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// Each request: it gets copies in memory, which one node answers for.
    Latency,
    /// Bytes: it gets the widest code, on disks if there are some.
    Throughput,
}

/// The policies of `text` with a new job, and without those that ended long ago; and its prefix.
///
/// # Errors
///
/// If such a job runs, or there can be none.
pub fn start(text: &str, name: &str, hints: JobHints, now: SystemTime) -> Result<(String, String)> {
    let is_plain = name
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
    ensure!(
        is_plain && (1..=64).contains(&name.len()),
        "a job's name is 1 to 64 of letters, digits and -_."
    );
    ensure!(
        (Duration::from_secs(1)..=LONGEST).contains(&hints.ttl),
        "a job lasts a second to a year"
    );
    ensure!(
        !policy::parse(text)?
            .iter()
            .any(|it| is_running(it, name, now)),
        "the job {name} runs already"
    );
    let ttl = Duration::from_secs(hints.ttl.as_secs());
    let job = KeyPolicy {
        prefix: format!(
            "{PREFIX}{name}/{}/",
            now.duration_since(UNIX_EPOCH)?.as_millis()
        ),
        // For values whose cache sleeps until the line is gone.
        ttl: Some(ttl),
        class: (hints.bottleneck == Some(Bottleneck::Throughput)).then_some(NodeClass::Disk),
        code: (hints.bottleneck == Some(Bottleneck::Latency)).then_some(CodeChoice::Copies),
        quota: hints.capacity,
        warm: hints.capacity,
        until: Some(whole_seconds(now) + ttl + Duration::from_secs(1)),
        ..KeyPolicy::default()
    };
    let is_forgotten =
        |it: KeyPolicy| it.prefix.starts_with(PREFIX) && it.has_ended(now - REMEMBERED);
    let kept = text
        .lines()
        .filter(|line| !KeyPolicy::parse(line).is_ok_and(is_forgotten));
    let text = kept
        .chain([&*job.to_string(), ""])
        .collect::<Vec<_>>()
        .join("\n");
    policy::parse(&text)?;
    Ok((text, job.prefix))
}

/// The policies of `text`, in which a job has ended now.
///
/// # Errors
///
/// If no such job runs.
pub fn end(text: &str, name: &str, now: SystemTime) -> Result<String> {
    ensure!(
        policy::parse(text)?
            .iter()
            .any(|it| is_running(it, name, now)),
        "no job {name} runs"
    );
    let until = Some(whole_seconds(now));
    let ended = |line: &str| match KeyPolicy::parse(line) {
        Ok(job) if is_running(&job, name, now) => {
            let (_, comment) = policy::split_comment(line);
            format!("{}{comment}\n", KeyPolicy { until, ..job })
        }
        _ => format!("{line}\n"),
    };
    Ok(text.lines().map(ended).collect())
}

fn is_running(policy: &KeyPolicy, name: &str, now: SystemTime) -> bool {
    policy.prefix.starts_with(&format!("{PREFIX}{name}/")) && policy.until > Some(now)
}

fn whole_seconds(time: SystemTime) -> SystemTime {
    UNIX_EPOCH
        + Duration::from_secs(
            time.duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs(),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "# by hand\njobs/sort/*   ttl=1m\n";
    const HINTS: JobHints = JobHints {
        capacity: Some(ByteSize(1 << 30)),
        bottleneck: Some(Bottleneck::Latency),
        ttl: Duration::from_secs(59),
    };

    fn at(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_job_is_one_line_and_leaves_the_others_as_they_are() {
        let (text, prefix) = start(OWN, "sort", HINTS, at(3600)).unwrap();
        let until = |time| {
            format!(
                "{OWN}{prefix}* ttl=59s code=copies quota=1GiB warm=1GiB until=1970-01-01T{time}Z\n"
            )
        };
        assert_eq!(text, until("01:01:00"));
        assert_eq!(end(&text, "sort", at(3605)).unwrap(), until("01:00:05"));
    }

    #[test]
    fn a_name_is_free_once_its_job_has_ended_and_the_line_goes_later() {
        let (text, first) = start("", "sort", HINTS, at(3600)).unwrap();
        let keeps_first = |seconds| {
            Some(
                start(&text, "sort", HINTS, at(seconds))
                    .ok()?
                    .0
                    .contains(&first),
            )
        };
        assert_eq!(
            [3659, 3660, 4260].map(keeps_first),
            [None, Some(true), Some(false)]
        );
        assert!(end(&text, "sor", at(3601)).is_err());
    }

    #[test]
    fn ending_a_job_keeps_its_comment() {
        let text = "jobs/sort/1/* Until=1970-01-01T04:00+02:00  # nightly\n";
        assert_eq!(
            end(text, "sort", at(3600)).unwrap(),
            "jobs/sort/1/* until=1970-01-01T01:00:00Z  # nightly\n"
        );
    }

    #[test]
    fn a_name_brings_no_settings_along() {
        for name in ["", "a/b", "a* ttl=1s\nb"] {
            assert!(start("", name, HINTS, at(3600)).is_err(), "{name}");
        }
    }
}
