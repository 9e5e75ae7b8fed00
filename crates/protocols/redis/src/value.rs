//! Reads and writes values as streams, so that a large value is never buffered in full.
//!
//! [`read`] reads a value, and [`body`] receives one from a client. [`derived`] stores a computed
//! value, and [`splice`] builds one from parts of another.

pub(crate) mod body;
pub(crate) mod derived;
pub(crate) mod read;
pub(crate) mod splice;
