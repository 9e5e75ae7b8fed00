//! Command-line options of the Redis port: [`access`] for users and passwords, and [`tls`].

pub(crate) mod access;
pub(crate) mod tls;
