//! Finds out whether a cache keeps its content: failing origins and pins, lost values, disk errors, and too little room.

use infinicache_proxy::is_declared_pin;
use infinicache_remote::LeaderClient;
#[cfg(feature = "kubernetes")]
use infinicache_wire::cache_report::CacheReport;

use super::finding::{Finding, PIN_ADVICE};
use crate::human;

/// The most failing pins that get a finding each. A cache that is too small can have thousands.
const MAX_PINS: usize = 10;

/// How many times its capacity a cache must have fetched before its misses count. Filling it once proves nothing.
const TURNOVERS: u64 = 2;

/// The state of a cache's content. The counts restart with each leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// Why a part of this could not be asked, if so. That part is empty.
    failure: Option<String>,
    /// The pattern of keys and the error of each origin that fails.
    failing_origins: Vec<(String, String)>,
    /// The name and the error of each pin that is incomplete.
    failing_pins: Vec<(String, String)>,
    is_store_failing: bool,
    lost_objects: u64,
    /// The names of nodes.
    failing_disks: Vec<String>,
    /// The bytes of content that fit.
    capacity: u64,
    /// The bytes that clients have read of origins and mirrors.
    read_bytes: u64,
    /// The bytes that origins have sent.
    fetched_bytes: u64,
}

impl Content {
    /// Asks the Redis port.
    pub(super) async fn ask(leader: &LeaderClient) -> Self {
        let stats = leader.control().info("stats").await;
        let tiers = leader.control().info("tiers").await;
        let pins = leader.pins().await;
        let errors = [
            stats.as_ref().err(),
            tiers.as_ref().err(),
            pins.as_ref().err(),
        ];
        let failure = errors.into_iter().flatten().next().map(ToString::to_string);
        let info = stats.unwrap_or_default() + &tiers.unwrap_or_default();
        let pins = pins.unwrap_or_default();
        // The cache has given up the other pins, and has told those who asked for them.
        let wanted = pins
            .iter()
            .filter(|pin| pin.is_retried() || is_declared_pin(pin));
        let failures = wanted.filter_map(|pin| {
            let error = pin.state.error()?;
            Some((pin.name.clone(), error.to_owned()))
        });
        Self {
            failure,
            failing_pins: failures.collect(),
            ..Self::from_info(&info)
        }
    }

    fn from_info(info: &str) -> Self {
        let field = |name: &str| {
            let mut lines = info.lines();
            lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        };
        let number = |name: &str| field(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let total = |name| number(&format!("origin_{name}")) + number(&format!("mirror_{name}"));
        let disks = field("failing_disks").into_iter();
        let failing_origin = |line: &str| {
            let (_, fields) = line.strip_prefix("origin_failure")?.split_once(":keys=")?;
            let (keys, error) = fields.split_once(",error=")?;
            Some((keys.replace("%2C", ","), error.replace("%2C", ",")))
        };
        Self {
            failure: None,
            failing_origins: info.lines().filter_map(failing_origin).collect(),
            failing_pins: Vec::new(),
            is_store_failing: field("store_status") == Some("err"),
            lost_objects: number("lost_keys"),
            failing_disks: (disks.flat_map(|names| names.split(',')))
                .map(str::to_owned)
                .collect(),
            capacity: number("max_content_bytes"),
            read_bytes: total("hit_bytes") + total("miss_bytes"),
            fetched_bytes: total("fetched_bytes"),
        }
    }

    #[cfg(feature = "kubernetes")]
    pub(super) fn from_report(report: &CacheReport) -> Self {
        let origins = report.upstream_totals().unwrap_or_default();
        let pinned = report.preload.iter().filter(|preload| preload.pinned);
        let declared = pinned.filter_map(|it| Some((it.source.clone(), it.failure.clone()?)));
        Self {
            failing_pins: declared.chain(report.pin_failures.clone()).collect(),
            lost_objects: report.lost_objects,
            failing_disks: report.failing_disks.clone(),
            capacity: report.pinnable_bytes.unwrap_or(0),
            read_bytes: origins.read_bytes(),
            fetched_bytes: origins.fetched_bytes,
            // The checks of a cluster have their own findings for origins and the store.
            ..Self::default()
        }
    }

    /// Returns a finding for each problem of the cache that is called `subject`.
    pub(super) fn findings(&self, subject: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Some(error) = &self.failure {
            let advice =
                "pins, losses and disk errors are visible only to a user with all keys and INFO";
            findings.push(Finding::unknown(
                &format!("content of {subject}"),
                error,
                advice,
            ));
        }
        for (keys, error) in &self.failing_origins {
            findings.push(Finding::failing_origin(keys, error));
        }
        if self.is_store_failing {
            findings.push(Finding::bad(
                &format!("backing store of {subject}"),
                "its requests fail, so parked values cannot be read, and backed-up ones cannot be changed",
                "see the error on the status page, and do not restart the proxies until the store is back",
            ));
        }
        for (name, error) in self.failing_pins.iter().take(MAX_PINS) {
            let subject = format!("pin {} of {subject}", name.escape_debug());
            let error = error.replace(char::is_control, " ");
            findings.push(Finding::bad(&subject, error, PIN_ADVICE));
        }
        if self.failing_pins.len() > MAX_PINS {
            let found = format!("{} pins fail in all", self.failing_pins.len());
            findings.push(Finding::bad(
                &format!("pins of {subject}"),
                found,
                PIN_ADVICE,
            ));
        }
        if !self.failing_disks.is_empty() {
            findings.push(Finding::bad(
                &format!("disks of {subject}"),
                format!(
                    "errors in the last 10 minutes on {}",
                    self.failing_disks.join(", ")
                ),
                "check the disk and its file system, and replace the host if the errors continue",
            ));
        }
        // Not `bad`: the count stays until the next leader, however long ago the loss was.
        if self.lost_objects > 0 {
            findings.push(Finding::doubtful(
                &format!("losses of {subject}"),
                format!("lost values or pages since the leader took over: {}", self.lost_objects),
                "more nodes failed than the parity allows; content with an origin is fetched again, but \
                 you must write other values again",
            ));
        }
        if self.is_too_small() {
            let found = format!(
                "origins have sent {} for reads of {}, and the cache holds only {}",
                human::bytes(self.fetched_bytes),
                human::bytes(self.read_bytes),
                human::bytes(self.capacity),
            );
            let advice = "if the same models are loaded again, they no longer are in the cache by then: \
                raise its capacity, add disks, or pin those that matter most";
            findings.push(Finding::doubtful(
                &format!("size of {subject}"),
                found,
                advice,
            ));
        }
        findings
    }

    /// Returns whether most of what clients read comes from origins, although the cache has filled.
    fn is_too_small(&self) -> bool {
        // Preloads fetch without any read.
        let missed = self.fetched_bytes.min(self.read_bytes);
        self.capacity > 0 && missed / TURNOVERS >= self.capacity && missed > self.read_bytes / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subjects(info: &str) -> Vec<String> {
        let findings = Content::from_info(info).findings("c");
        findings
            .into_iter()
            .map(|finding| finding.subject)
            .collect()
    }

    #[test]
    fn losses_and_disk_errors_are_found() {
        assert_eq!(subjects("lost_keys:0\r\n"), [""; 0]);
        assert_eq!(
            subjects("lost_keys:2\r\nfailing_disks:disk-0,disk-3\r\n"),
            ["disks of c", "losses of c"]
        );
    }

    #[test]
    fn failing_store_is_found() {
        assert_eq!(subjects("store_status:ok\r\n"), [""; 0]);
        assert_eq!(subjects("store_status:err\r\n"), ["backing store of c"]);
    }

    #[test]
    fn content_that_cannot_be_seen_is_not_healthy() {
        let content = Content {
            failure: Some("NOPERM".into()),
            ..Content::default()
        };
        assert_eq!(
            content.findings("c")[0].level,
            crate::doctor::Level::Unknown
        );
    }

    #[test]
    fn cache_is_too_small_only_if_reads_miss_after_it_has_filled() {
        for (hit, miss, fetched, is_too_small) in [
            (0, 90, 90, false),
            (0, 300, 300, true),
            (900, 300, 300, false),
            (10, 0, 300, false),
        ] {
            for source in ["origin", "mirror"] {
                let info = format!(
                    "max_content_bytes:100\r\n{source}_hit_bytes:{hit}\r\n{source}_miss_bytes:{miss}\r\n\
                     {source}_fetched_bytes:{fetched}\r\n"
                );
                assert_eq!(subjects(&info) == ["size of c"], is_too_small, "{info}");
            }
        }
    }

    #[test]
    fn many_failing_pins_are_counted() {
        let content = Content {
            failing_pins: vec![("a\n".into(), "no room".into()); 1000],
            ..Content::default()
        };
        let findings = content.findings("c");
        assert_eq!(findings[0].subject, "pin a\\n of c");
        assert_eq!(findings[MAX_PINS].found, "1000 pins fail in all");
    }
}
