//! What the long-running processes have in common: how they are configured, and
//! how they log. It knows nothing of what they do.
//!
//! - [`units`]: the grammar of sizes, durations and dates;
//! - [`follow`]: files that are read again when they change; [`LastGood`]: their last valid content;
//! - [`secret`]: where the pool's secret comes from;
//! - [`telemetry`]: what logs look like and where they go; [`traces`]: the same of spans;
//! - [`signals`]: what asks a process to stop;
//! - [`memory`]: how much memory the process has;
//! - [`files`]: how many files it may have open;
//! - [`exposition`]: what its metrics look like; [`deprecated`]: their former names;
//! - [`process_metrics`]: those of any process.
#![forbid(unsafe_code)]

mod chain;
pub mod deprecated;
pub mod exposition;
pub mod files;
mod follow;
mod last_good;
pub mod memory;
pub mod metrics;
pub mod pages;
mod process_metrics;
pub mod processor;
pub mod secret;
pub mod signals;
pub mod telemetry;
pub mod traces;
pub mod units;

pub use chain::chain;
pub use follow::follow;
pub use last_good::LastGood;
pub use process_metrics::process_metrics;
pub use secret::{SecretSource, read_secret_file};
pub use units::{ByteSize, ParseUnitError, parse_duration};
