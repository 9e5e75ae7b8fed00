//! The sources of `--preload` and `--preload-pinned`, and their progress in this term.

use std::{collections::BTreeMap, sync::Arc};

use infinicache_cache::TierOptions;
use infinicache_origin::redact_url;
use infinicache_wire::{
    cache_report::{PreloadReport, TransferReport},
    pins::{MAX_PINS, Pin},
};
use parking_lot::Mutex;

/// The `request` of a declared pin. It is not a field of its own, because earlier releases drop
/// unknown fields when they rewrite the list.
const DECLARED: u64 = u64::MAX;

/// Returns whether `pin` exists only because of `--preload-pinned`. A client that pins the same name
/// makes it its own.
pub fn is_declared_pin(pin: &Pin) -> bool {
    pin.request == DECLARED
}

/// The configured sources. Clones share their progress.
#[derive(Clone)]
pub(crate) struct Preloads {
    pub(super) platform: String,
    reports: Arc<Mutex<Vec<PreloadReport>>>,
    /// The errors of the pins that have no report, because clients have added them.
    pin_failures: Arc<Mutex<BTreeMap<String, String>>>,
    pin_progress: Arc<Mutex<Vec<TransferReport>>>,
}

/// A handle to the report of one source. It does nothing for a pin that is not configured.
pub(super) struct Progress<'a>(&'a Preloads, Option<usize>);

impl Preloads {
    pub(crate) fn new(options: &TierOptions) -> Self {
        let mut reports = Vec::new();
        for (sources, pinned) in [(&options.preload_pinned, true), (&options.preload, false)] {
            for source in sources.iter().flat_map(|it| it.split(['\r', '\n'])) {
                let report = PreloadReport {
                    source: source.to_owned(),
                    pinned,
                    ..PreloadReport::default()
                };
                if !source.trim().is_empty() && !reports.contains(&report) {
                    reports.push(report);
                }
            }
        }
        Self {
            platform: options.preload_platform.clone(),
            reports: Arc::new(reports.into()),
            pin_failures: Arc::default(),
            pin_progress: Arc::default(),
        }
    }

    pub(crate) fn report(&self) -> Vec<PreloadReport> {
        self.reports.lock().clone()
    }

    pub(crate) fn pin_failures(&self) -> BTreeMap<String, String> {
        self.pin_failures.lock().clone()
    }

    /// Returns the bytes that each pin and each other source has and lacks.
    pub(crate) fn progress(&self) -> Vec<TransferReport> {
        let unpinned = self.report().into_iter().filter(|report| !report.pinned);
        let unpinned = unpinned.map(|report| {
            transfer(
                "preload",
                &report.source,
                report.loaded_bytes,
                report.total_bytes,
            )
        });
        unpinned.chain(self.pin_progress.lock().clone()).collect()
    }

    /// Takes the progress of all pins, and the errors of the clients' ones, from the current list.
    pub(super) fn record_pins(&self, pins: &[Pin]) {
        let failures = pins
            .iter()
            .filter(|pin| pin.is_accepted && !self.of_pin(&pin.name).is_configured())
            .filter_map(|pin| Some((pin.name.clone(), pin.state.error()?.to_owned())));
        *self.pin_failures.lock() = failures.collect();
        let accepted = pins.iter().filter(|pin| pin.is_accepted);
        *self.pin_progress.lock() = accepted
            .map(|pin| transfer("pin", &pin.name, pin.cached_bytes, pin.bytes))
            .collect();
    }

    /// Returns the progress of the pin called `name`.
    pub(super) fn of_pin(&self, name: &str) -> Progress<'_> {
        let reports = self.reports.lock();
        Progress(
            self,
            reports.iter().position(|it| it.pinned && it.source == name),
        )
    }

    /// Returns the sources whose reports match.
    pub(super) fn select(
        &self,
        is_wanted: impl Fn(&PreloadReport) -> bool,
    ) -> Vec<(String, Progress<'_>)> {
        let reports = self.reports.lock();
        let wanted = reports.iter().enumerate().filter(|it| is_wanted(it.1));
        wanted
            .map(|(at, it)| (it.source.clone(), Progress(self, Some(at))))
            .collect()
    }

    /// Makes the declared pins match the configuration, and returns whether any was added.
    pub(super) fn declare(&self, pins: &mut Vec<Pin>) -> bool {
        let is_current =
            |it: &Pin| self.of_pin(&it.name).is_configured() && it.platform == self.platform;
        pins.retain(|it| !is_declared_pin(it) || is_current(it));
        let before = pins.len();
        for (name, progress) in self.select(|it| it.pinned) {
            if pins.iter().any(|it| it.name == name) {
                continue;
            }
            progress.reset();
            if pins.len() >= MAX_PINS {
                progress.finish(Some(format!("a cache can have at most {MAX_PINS} pins")));
                continue;
            }
            pins.push(Pin {
                name,
                platform: self.platform.clone(),
                request: DECLARED,
                ..Pin::default()
            });
        }
        pins.len() > before
    }
}

fn transfer(kind: &str, source: &str, done_bytes: u64, total: u64) -> TransferReport {
    TransferReport {
        name: format!("{kind} {}", redact_url(source)),
        done_bytes,
        left_bytes: total.saturating_sub(done_bytes),
        bytes_per_second: 0,
    }
}

impl Progress<'_> {
    pub(super) fn is_configured(&self) -> bool {
        self.1.is_some()
    }

    /// Records that `loaded` of `total` bytes are cached.
    pub(super) fn update(&self, loaded: u64, total: u64) {
        self.change(|it| {
            // An attempt that gets further has overcome the previous failure.
            if it.total_bytes == total && loaded > it.loaded_bytes {
                it.failure = None;
            }
            it.loaded_bytes = loaded;
            it.total_bytes = total;
            it.complete &= loaded == total;
        });
    }

    /// Records the result of an attempt.
    pub(super) fn finish(&self, failure: Option<String>) {
        self.change(|it| {
            it.complete = failure.is_none();
            it.failure = failure;
            if it.complete {
                it.loaded_bytes = it.total_bytes;
            }
        });
    }

    fn reset(&self) {
        self.change(|it| {
            it.complete = false;
            it.loaded_bytes = 0;
        });
    }

    fn change(&self, change: impl FnOnce(&mut PreloadReport)) {
        if let Some(at) = self.1 {
            change(&mut self.0.reports.lock()[at]);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn preloads(pinned: &str) -> Preloads {
        let flags = ["proxy", "--preload=once/", "--preload-pinned", pinned];
        let flags = TierOptions::augment_args(Command::new("proxy")).get_matches_from(flags);
        Preloads::new(&TierOptions::from_arg_matches(&flags).unwrap())
    }

    fn pin_of_client(name: impl ToString) -> Pin {
        Pin {
            name: name.to_string(),
            ..Pin::default()
        }
    }

    #[test]
    fn each_line_is_reported_once_from_the_start() {
        let reports = preloads("a/ #1\r\n \nonce/\na/ #1\n").report();
        let reports = Vec::from_iter(
            reports
                .iter()
                .map(|it| (&*it.source, it.pinned, it.complete)),
        );
        assert_eq!(
            reports,
            [
                ("a/ #1", true, false),
                ("once/", true, false),
                ("once/", false, false)
            ]
        );
    }

    #[test]
    fn only_declared_pins_are_released() {
        let own = ["own/", "both/"].map(pin_of_client);
        let mut pins = own.to_vec();
        assert!(preloads("both/\nnew/").declare(&mut pins));
        assert!(!preloads("both/\nnew/").declare(&mut pins));
        assert_eq!(pins.len(), 3);
        preloads("").declare(&mut pins);
        assert_eq!(pins, own);
    }

    #[test]
    fn source_beyond_the_limit_on_pins_fails_alone() {
        let mut pins = Vec::from_iter((1..MAX_PINS).map(pin_of_client));
        let preloads = preloads("a/\nb/");
        preloads.declare(&mut pins);
        assert_eq!(pins.len(), MAX_PINS);
        let failed = preloads.select(|it| it.failure.is_some());
        assert_eq!(Vec::from_iter(failed.iter().map(|it| &it.0)), ["b/"]);
    }
}
