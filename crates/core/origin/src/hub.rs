//! A repository of a Hugging Face hub as an origin.
//!
//! - `files`: reads;
//! - `tree`: listings;
//! - `documents`: the responses to both.

mod documents;
mod files;
pub(crate) mod name;
mod tree;

#[cfg(fuzzing)]
pub use self::documents::check_hub_input;
pub(crate) use self::{files::HubFiles, tree::HubTree};
