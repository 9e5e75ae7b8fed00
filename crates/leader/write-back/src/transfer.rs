//! Sends one entry to the origin. Its parts go early, and the request that publishes it in its turn.
//!
//! - `state`: what the steps share; `attempt`: runs them until the entry is published;
//! - `content`: reads the bytes; `progress`: counts each only once;
//! - `sources`: finds the bytes that the origin can copy itself;
//! - `parts`: the multipart upload;
//! - `publish`, `conditions`: the request that makes the entry visible, and its condition;
//! - `confirm`: finds out whether such a request took effect although it failed.

mod attempt;
pub(crate) mod conditions;
pub(crate) mod confirm;
mod content;
mod parts;
mod progress;
mod publish;
mod sources;
pub(crate) mod state;
