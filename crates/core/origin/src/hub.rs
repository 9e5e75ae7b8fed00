//! A repository of a Hugging Face hub as an origin.
//!
//! - `files`: reads;
//! - `tree`: listings;
//! - `errors`: the advice for an operator when either fails.

mod errors;
mod files;
mod tree;

pub(crate) use self::{files::HubFiles, tree::HubTree};
