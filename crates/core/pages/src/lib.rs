//! Reads an object page by page: from the nodes where a page is stored, and otherwise from the
//! object's origin or the backing store.
//!
//! ```text
//! reader ──▶ Directory::find ──▶ stored: read it from the nodes
//!                                missing: fetch it under a lease, serve it, store it
//!                                busy: another process is fetching it
//!                                relayed: the leader streams it
//! ```
//!
//! A process has one [`Pages`], whose readers share each fetch. A [`Directory`] connects it to the
//! leader, which may be in the same process or in another. This crate knows no client protocol, and
//! neither how an origin is reached nor how the leader decides.
//!
//! In reading order:
//!
//! - `directory`: the operations that a reader needs, and their errors;
//! - `reader`: reads a range, and reads ahead; `finder`: gets one page;
//! - `fetches`: the fetches in progress in this process;
//! - `flight`: the bytes of one page while it is fetched and stored;
//! - `memory`: shares buffer memory between origins;
//! - `runs`: detects requests that continue each other;
//! - `blocks`: cuts a body into blocks.
#![forbid(unsafe_code)]

mod blocks;
mod directory;
mod fetches;
mod finder;
mod flight;
mod memory;
mod reader;
mod runs;
#[cfg(test)]
mod tests;

pub use crate::{
    blocks::{Blocks, ChunkSource, StreamedPage},
    directory::{
        Body, Chunks, Directory, Lease, OpenRange, Origins, Page, PageError, PageQuery, from_nodes,
    },
    fetches::{Filling, HeldPages, LeaderPages, Pages},
};
