//! Decides which instances are members of a pool, and which leader they follow.
//!
//! Everything here is a pure state machine: it takes events and the time, and returns decisions.
//!
//! Chunks live on members and outlive the proxy. The members store a numbered view that lists whose
//! chunks are valid, so that a new leader is not misled by nodes that missed changes. A leader
//! serves requests only while it holds a lease from a majority, so that two never serve together.
//!
//! - [`joint_view`]: the membership view, and how changes to it are committed;
//! - [`readmission`]: members that were removed temporarily, and how they rejoin;
//! - [`leader_lease`]: the leader's right to serve requests;
//! - [`quorum_timeout`]: how long to wait for members;
//! - [`finish_quorum`]: when a value is complete on all its members;
//! - [`delete_quorum`]: when a delete is durable;
//! - [`prepare`]: which view a new leader trusts, and when it has enough replies;
//! - [`label`]: the metadata stored with each chunk; [`list_label`]: the extents that it may list;
//! - [`recovered_state`]: rebuilding the set of objects from the members' inventories.

#![forbid(unsafe_code)]

mod epoch;
mod quorum;

pub mod delete_quorum;
pub mod finish_quorum;
pub mod joint_view;
pub mod label;
pub mod leader_lease;
pub mod list_label;
pub mod prepare;
pub mod quorum_timeout;
pub mod readmission;
pub mod recovered_state;
mod voters;

pub use self::{
    epoch::Epoch,
    quorum::{fence, majority, read_quorum, write_quorum},
};
