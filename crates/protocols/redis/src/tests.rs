//! Tests that send commands over a socket to a server with a real cache and node.

mod access;
mod administration;
mod against_redis;
mod dump_restore;
mod fronts;
mod harness;
mod hidden;
mod limits;
mod native_pipelines;
mod page;
mod pipelines;
mod push;
mod real_redis;
mod replies;
mod revocation;
mod streams;
mod tenants;
mod tls;
mod transactions;
mod unread;

pub(crate) use harness::{Peer, Running, bulk, request};
