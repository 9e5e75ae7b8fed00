//! A RESP client designed not to be the bottleneck.
//!
//! Large values are sent without copying. By default, replies are read into a fixed-size buffer,
//! verified there and discarded.

pub mod cluster;
pub mod connection;
pub mod slots;
