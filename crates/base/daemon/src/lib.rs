//! Configuration, logging, metrics and signal handling shared by the long-running processes. This
//! crate makes no caching decisions.
//!
//! - [`variables`]: parsing of flags and environment variables;
//! - [`units`]: parsing of sizes, durations and dates;
//! - [`follow()`]: reloads files when they change; [`LastGood`]: their last valid content;
//! - [`secret`]: loads the pool's secret;
//! - [`telemetry`]: log setup; [`traces`]: OpenTelemetry export;
//! - [`signals`]: shutdown signals;
//! - [`memory`]: memory usage and limits;
//! - [`files`]: the open file limit;
//! - [`pages`]: the admin port's HTTP server and the status page;
//! - [`metrics`]: common labels, and registration; [`exposition`]: the metrics text format;
//!   [`deprecated`]: former metric names;
//! - [`process_metrics()`]: standard process metrics.
#![forbid(unsafe_code)]

mod chain;
pub mod deprecated;
pub mod exposition;
pub mod files;
mod follow;
mod last_good;
pub mod memory;
pub mod metrics;
mod moved_targets;
pub mod pages;
mod process_metrics;
pub mod processor;
pub mod secret;
pub mod signals;
pub mod telemetry;
pub mod traces;
pub mod units;
pub mod variables;

pub use chain::chain;
pub use follow::follow;
pub use last_good::LastGood;
pub use process_metrics::process_metrics;
pub use secret::{SecretSource, read_secret_file};
pub use units::{ByteSize, ParseUnitError, parse_duration};
