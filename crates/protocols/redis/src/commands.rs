//! Command handlers, grouped as in the Redis command reference.

pub(crate) mod bits;
pub(crate) mod connection;
pub(crate) mod keys;
pub(crate) mod pubsub;
pub(crate) mod scripting;
pub(crate) mod server;
pub(crate) mod strings;
pub(crate) mod transaction;
