//! Parses sizes, durations and dates in flags, variables, files and the `Cache` resource.
//!
//! `docs/reference/configuration.md` describes the syntax. Every form that a release accepted keeps its
//! meaning.

mod date;
mod decimal;
mod duration;
mod error;
mod size;

pub use date::{format_date, parse_date};
pub use duration::{MAX_DURATION, format_duration, parse_duration};
pub use error::ParseUnitError;
pub use infinicache_host::size::format_size;
pub use size::{AmbiguousSize, ByteSize};

#[cfg(test)]
mod tests;
