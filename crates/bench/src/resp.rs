//! A RESP client designed not to be the bottleneck.
//!
//! Large values are sent without copying. Replies are read into a fixed-size buffer, verified there
//! and discarded.

pub mod connection;
