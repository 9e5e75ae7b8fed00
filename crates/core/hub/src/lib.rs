//! The rules of a Hugging Face hub, for the mirror, origins, `warm` and the library.
//!
//! Each of those has its own connections, retries and credentials, and offers them as a [`Transport`]. What is
//! requested, and what a response means, is decided only here. Downloads follow [`infinicache_web::link`].
//!
//! - `name`: `hf://` names, and the paths of their requests;
//! - `documents`: descriptions of revisions and files, and listings; `refusal`: the hub's errors;
//! - `client`: finds a revision's commit and its files;
//! - `waiting`: waits for the end of a rate limit;
//! - [`login`]: the user's token, and the routes that issue one.
#![forbid(unsafe_code)]

mod client;
mod documents;
pub mod login;
mod name;
mod refusal;
mod waiting;

#[cfg(fuzzing)]
pub use crate::documents::check_hub_input;
pub use crate::{
    client::{HubError, Response, Transport, commit, describe, files, list, revision},
    documents::{Entry, EntryKind, FileInfo, Revision, is_commit, is_hash},
    name::{
        PUBLIC_HUB, PUBLIC_HUB_DOWNLOADS, Repository, TREE_QUERY, file_target, is_relative_path,
    },
    refusal::{ErrorCode, Refusal},
    waiting::{MAX_RATE_LIMIT_WAIT, RateLimitWait, WaitObserver},
};
