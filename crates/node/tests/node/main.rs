//! Tests a node over real sockets.

mod direct;
mod encryption;
mod link;
mod sessions;
mod shutdown;
mod support;
mod wake;
