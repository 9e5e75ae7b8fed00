//! Acquires, holds and releases leadership of the pool.
//!
//! A candidate runs a `pre_vote`, and learns the previous leader's view in the `prepare_phase`. As
//! the leader it serves requests under a `lease`, and keeps its `leader_record` at the witness up
//! to date. Its term ends by `resignation`, or by a forced `step_down`.

pub(crate) mod leader_record;
pub(crate) mod lease;
pub(crate) mod pre_vote;
pub(crate) mod prepare_phase;
pub(crate) mod resignation;
pub(crate) mod step_down;
