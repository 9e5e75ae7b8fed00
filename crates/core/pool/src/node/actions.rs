//! Dispatches the actions that lifecycles return.

use std::sync::Arc;

use super::lifecycle::LifecycleAction;
use crate::{
    health::{departures::Departures, ping::Pings, suspicion::Suspicion},
    wake::attempt::Wakes,
};

/// The components that perform lifecycle actions.
#[derive(Debug)]
pub(crate) struct Actions {
    pub(crate) wakes: Arc<Wakes>,
    pub(crate) pings: Arc<Pings>,
    pub(crate) suspicion: Arc<Suspicion>,
    pub(crate) departures: Arc<Departures>,
}

impl Actions {
    /// Performs an action for the node at `index`.
    pub(crate) fn act(&self, index: usize, action: LifecycleAction) {
        match action {
            LifecycleAction::Wake
            | LifecycleAction::KeepAwake
            | LifecycleAction::Resume
            | LifecycleAction::NeverDialled => self.wakes.perform(index, action),
            LifecycleAction::Ping(member) => self.pings.ping(index, member),
            LifecycleAction::Preflight(member, sent) => self.pings.preflight(index, member, sent),
            LifecycleAction::Suspect(member) => self.suspicion.suspect(member),
            LifecycleAction::Lost(member) => self.departures.lose(member),
            LifecycleAction::Evacuate(member) => self.departures.evacuate(member),
        }
    }
}
