//! Benchmark reports.
//!
//! - [`document`]: the full results, as JSON;
//! - [`text`]: a summary for the terminal;
//! - [`page`]: the full results with plots, as a self-contained HTML page;
//! - `curves`: groups workloads into curves; [`plot`] and [`intervals`]: SVG rendering.

mod curves;
pub mod document;
mod escape;
pub mod intervals;
pub mod page;
pub mod plot;
pub mod text;
