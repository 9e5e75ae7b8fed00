//! TODO

pub(crate) mod leader_record;
pub(crate) mod lease;
pub(crate) mod pre_vote;
pub(crate) mod prepare_phase;
pub(crate) mod resignation;
pub(crate) mod step_down;
