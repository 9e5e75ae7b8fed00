//! Jobs: policies with an end time, modeled on Pocket (Klimovic et al., OSDI 2018).
//!
//! A job is a line in the policy file, so it outlives any proxy. Its key prefix includes its start
//! time, so a later job with the same name never sees its values.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use infinicache_daemon::ByteSize;
use infinicache_host::text::settings::split_comment;
use infinicache_wire::NodeClass;

use crate::{
    settings::{CodeChoice, KeyPolicy},
    syntax,
};

const PREFIX: &str = "jobs/";

/// How long a job's line is kept after the job ends, so that all proxies see the end.
const RETENTION: Duration = Duration::from_secs(600);

const MAX_TTL: Duration = Duration::from_secs(365 * 86_400);

/// A job's description of its requirements.
#[derive(Clone, Copy, Debug)]
pub struct JobHints {
    /// The maximum total size of the job's values.
    pub capacity: Option<ByteSize>,
    /// The limiting factor of the job's performance.
    pub bottleneck: Option<Bottleneck>,
    /// The time after which the job ends automatically.
    pub ttl: Duration,
}

/// The limiting factor of a job's performance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    /// Request latency. Values are replicated in memory, so a read needs only one node.
    Latency,
    /// Bandwidth. Values use the widest code, on disk nodes if there are any.
    Throughput,
}

/// Adds a job to the policies in `text`, and removes jobs that ended long ago. Returns the new text
/// and the job's key prefix.
///
/// # Errors
///
/// Fails if a job with this name is running, or if the name, the hints or the policies are invalid.
pub fn start(text: &str, name: &str, hints: JobHints, now: SystemTime) -> Result<(String, String)> {
    let is_plain = name
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
    ensure!(
        is_plain && (1..=64).contains(&name.len()),
        "invalid job name {name:?}: expected 1 to 64 letters, digits, '-', '_' or '.'"
    );
    ensure!(
        (Duration::from_secs(1)..=MAX_TTL).contains(&hints.ttl),
        "a job's ttl must be between 1 second and 365 days"
    );
    ensure!(
        !syntax::parse(text)?
            .iter()
            .any(|it| is_running(it, name, now)),
        "job {name} is already running"
    );
    let ttl = Duration::from_secs(hints.ttl.as_secs());
    let job = KeyPolicy {
        prefix: format!(
            "{PREFIX}{name}/{}/",
            now.duration_since(UNIX_EPOCH)?.as_millis()
        ),
        // Expires the values even if the cache hibernates until after the line is removed.
        ttl: Some(ttl),
        class: (hints.bottleneck == Some(Bottleneck::Throughput)).then_some(NodeClass::Disk),
        code: (hints.bottleneck == Some(Bottleneck::Latency)).then_some(CodeChoice::Copies),
        quota: hints.capacity,
        warm: hints.capacity,
        until: Some(whole_seconds(now) + ttl + Duration::from_secs(1)),
        ..KeyPolicy::default()
    };
    let is_forgotten =
        |it: KeyPolicy| it.prefix.starts_with(PREFIX) && it.has_ended(now - RETENTION);
    let kept = text
        .lines()
        .filter(|line| !KeyPolicy::parse(line).is_ok_and(is_forgotten));
    let text = kept
        .chain([&*job.to_string(), ""])
        .collect::<Vec<_>>()
        .join("\n");
    syntax::parse(&text)?;
    Ok((text, job.prefix))
}

/// Returns the policies in `text` with the job `name` ended at `now`.
///
/// # Errors
///
/// Fails if no job with this name is running.
pub fn end(text: &str, name: &str, now: SystemTime) -> Result<String> {
    ensure!(
        syntax::parse(text)?
            .iter()
            .any(|it| is_running(it, name, now)),
        "job {name} is not running"
    );
    let until = Some(whole_seconds(now));
    let ended = |line: &str| match KeyPolicy::parse(line) {
        Ok(job) if is_running(&job, name, now) => {
            let (_, comment) = split_comment(line);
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
    fn job_is_one_line_and_preserves_the_others() {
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
    fn name_is_reusable_before_line_is_removed() {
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
    fn name_cannot_inject_settings() {
        for name in ["", "a/b", "a* ttl=1s\nb"] {
            assert!(start("", name, HINTS, at(3600)).is_err(), "{name}");
        }
    }
}
