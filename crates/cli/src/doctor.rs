//! The checks of `infinicache doctor`. Each gives a [`Finding`], and each finding that is not good comes with advice.
//! The doctor never prints a secret.
//!
//! [`as_client`] uses a cache as its clients do:
//!
//! - `client`: checks the ports, the nodes and the origins; `content`: pins, losses, disks and room;
//! - `reading`: finds a name's files, and reads them several times; `sample`: one timed pass;
//! - `usage`: measures the CPUs and the network; `limit`: concludes what limits the speed.
//!
//! With the feature `kubernetes`, `examine` collects `Facts` from the Kubernetes API. Each object may exist, be
//! missing, or be hidden from the caller. The checks are pure functions from facts to findings. `merge_findings`
//! combines identical findings about several subjects. Caches that the operator manages are checked by `caches`, which
//! relies on the status that the operator reports. `volumes` checks the CSI plug-in, and `admin_port` reads the
//! proxies' pages.
//!
//! `pilot` loads a model on several hosts at once. `pilot_job` starts its pods, and `pilot_host` runs in each.
//!
//! An [`Archive`] has the findings and the state behind them, for a bug report.

#[cfg(feature = "kubernetes")]
mod admin_port;
mod archive;
#[cfg(feature = "kubernetes")]
mod caches;
#[cfg(feature = "kubernetes")]
mod checks;
mod client;
mod content;
#[cfg(feature = "kubernetes")]
mod examine;
#[cfg(feature = "kubernetes")]
mod facts;
mod finding;
mod limit;
#[cfg(feature = "kubernetes")]
mod pilot;
mod pilot_host;
#[cfg(feature = "kubernetes")]
mod pilot_job;
mod reading;
#[cfg(feature = "kubernetes")]
mod request;
mod sample;
#[cfg(feature = "kubernetes")]
mod summary;
#[cfg(all(test, feature = "kubernetes"))]
mod tests;
mod usage;
#[cfg(feature = "kubernetes")]
mod volumes;
#[cfg(feature = "kubernetes")]
mod wake;

pub use archive::Archive;
pub use client::as_client;
pub use finding::{Finding, Level};
pub use pilot_host::serve_as_pilot_host;
#[cfg(feature = "kubernetes")]
pub use {
    caches::{CacheFacts, check_caches, examine_caches},
    checks::check,
    examine::{ExamineOptions, examine},
    facts::{Facts, FetchError, Fetched, WakeOutcome},
    pilot::{PilotOptions, pilot},
    pilot_job::Placement,
    summary::merge_findings,
};
