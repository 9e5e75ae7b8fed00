//! Finds the nodes that can take chunks or serve requests, and wakes them on demand.

use std::{sync::Arc, time::Instant};

use infinicache_engine::{LatencyTracker, MuxLink};
use infinicache_host::{boxed, clock};
use infinicache_platform::Site;
use infinicache_wire::{
    MemberId, NodeClass,
    control::{NodeState, NodeStatus},
};
use tokio::time;

use super::{
    actions::Actions,
    list::{NodeEntry, NodeList},
};
use crate::{member::Member, members::Members, membership::Membership};

/// A node that chunks can be placed on.
#[derive(Debug)]
pub struct Usable {
    /// Its index in the node list.
    pub node: usize,
    /// Its storage class.
    pub class: NodeClass,
    /// Its member, if that is awake, has responded recently and is in the view.
    pub member: Option<Arc<Member>>,
    /// Its capacity in bytes: as last reported, or else as configured. `None` if neither is known.
    pub capacity: Option<u64>,
    /// The capacity in bytes that it is configured with, if that is known.
    pub configured_capacity: Option<u64>,
    /// Its current or last known host and zone.
    pub site: Site,
    /// True if it is being woken.
    pub waking: bool,
    /// True if its wakes fail or its member is unresponsive, so that waiting for it is unwise.
    pub doubtful: bool,
    /// True if its pod has been told to stop, and no successor has joined yet.
    pub is_being_replaced: bool,
}

impl Usable {
    /// Returns whether its member is known to take no chunks.
    pub fn refuses_writes(&self) -> bool {
        self.member
            .as_ref()
            .is_some_and(|member| member.refuses_writes())
    }
}

/// The component that finds usable nodes.
#[derive(Debug)]
pub struct Availability {
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) actions: Arc<Actions>,
    pub(crate) latencies: Arc<LatencyTracker>,
}

impl Availability {
    /// Returns a member's link, if it is connected.
    ///
    /// Starts a preflight or a wake in the background if the member needs one.
    pub fn link(&self, id: MemberId) -> Option<MuxLink> {
        let member = self.members.get(id)?;
        self.rely_on(&member, clock::now()).map(|(link, _)| link)
    }

    /// Returns whether a member is connected, and is not overdue with its heartbeats.
    pub fn responds(&self, id: MemberId) -> bool {
        self.members.get(id).is_some_and(|member| {
            let limit = self.nodes.at(member.node).state().lifecycle.max_silence();
            member
                .link()
                .is_some_and(|it| clock::now() < it.mux().heard() + limit)
        })
    }

    /// Returns a member if it can take chunks immediately. Starts a preflight or a wake in the
    /// background if the member needs one.
    pub fn ready(&self, id: MemberId, now: Instant) -> Option<Arc<Member>> {
        let member = self.members.get(id).filter(|it| !it.must_evacuate())?;
        let (_, is_awake) = self.rely_on(&member, now)?;
        (is_awake && self.membership.is_in_view(&member)).then_some(member)
    }

    /// Records that a member is about to be used. Returns its link, and whether it is the active
    /// instance of a usable node and has responded recently.
    fn rely_on(&self, member: &Member, now: Instant) -> Option<(MuxLink, bool)> {
        let link = member.link()?;
        let node = self.nodes.at(member.node);
        let (action, is_awake) = {
            let mut state = node.state();
            let current = state.lifecycle.current_if(member.id);
            let is_current = current
                .map(|it| it.record_activity(link.mux().heard()))
                .is_some();
            let is_awake = state.lifecycle.active() == Some(member.id)
                && state.lifecycle.is_fresh(now)
                && state.is_usable(now);
            (is_current.then(|| state.lifecycle.relied_on(now)), is_awake)
        };
        if let Some(action) = action.flatten() {
            self.actions.act(member.node, action);
        }
        Some((link, is_awake))
    }

    /// Returns the member that has replaced `of`, if it can take chunks.
    pub fn successor(&self, of: &Member) -> Option<Arc<Member>> {
        let node = self.nodes.at(of.node);
        let mut state = node.state();
        let current = self.members.current_of(&mut state)?;
        let takes_chunks = state.lifecycle.active() == Some(current.id)
            && state.lifecycle.is_fresh(clock::now())
            && self.membership.is_in_view(&current)
            && !current.must_evacuate()
            && !current.refuses_writes();
        (takes_chunks && current.id != of.id && current.class == of.class).then_some(current)
    }

    /// Returns whether `member` has not been replaced yet, and nothing shows that its node cannot start again.
    pub fn awaits_successor(&self, member: &Member) -> bool {
        let is_viable = self.nodes.at(member.node).state().is_viable();
        is_viable && self.successor(member).is_none()
    }

    /// Returns whether the node of `member` is in the pool, and Kubernetes shows no reason why its pod cannot start.
    pub fn may_restart(&self, member: &Member) -> bool {
        let node = self.nodes.at(member.node);
        let state = node.state();
        state.listed && state.ready
    }

    /// Returns the nodes that chunks can be placed on.
    pub fn usable(&self) -> Vec<Usable> {
        let mut usable = self.usable_or_refusing();
        // Codes then narrow to the other disks, and writes overflow to the next class if too few are left. Nor does
        // a write evict anything for room that it would not get.
        usable.retain(|node| !node.refuses_writes());
        usable
    }

    /// Like [`Self::usable_in`], but includes the members whose disks refuse writes. They still hold their chunks.
    ///
    /// It leaves out the nodes that have long failed to wake, although each retry makes them usable for a while.
    pub fn providing_room(&self, class: NodeClass) -> Vec<Usable> {
        let now = clock::now();
        let is_dead = |node: &Usable| {
            let entry = self.nodes.at(node.node);
            let lifecycle = &entry.state().lifecycle;
            lifecycle.active().is_none() && lifecycle.keeps_failing(now)
        };
        let mut nodes = self.usable_or_refusing();
        nodes.retain(|node| node.class == class && !is_dead(node));
        nodes
    }

    fn usable_or_refusing(&self) -> Vec<Usable> {
        let now = clock::now();
        let usable = |(index, node): (usize, &Arc<NodeEntry>)| {
            let mut state = node.state();
            let member = self.members.current_of(&mut state);
            let class = member.as_ref().map_or(state.class, |it| it.class);
            let is_awake = state.lifecycle.active().is_some() && state.lifecycle.is_fresh(now);
            let capacity = state.capacity(member.as_deref());
            let active = member.filter(|member| is_awake && self.membership.is_in_view(member));
            state.is_usable(now).then_some(Usable {
                node: index,
                class,
                member: active,
                capacity,
                configured_capacity: state.configured_capacity,
                site: state.site.clone(),
                waking: state.lifecycle.state() == NodeState::Waking,
                doubtful: state.lifecycle.is_doubtful(now),
                is_being_replaced: state.lifecycle.is_being_replaced(),
            })
        };
        let nodes = self.nodes.all();
        nodes.iter().enumerate().filter_map(usable).collect()
    }

    /// Returns the nodes of `class` that chunks can be placed on.
    pub fn usable_in(&self, class: NodeClass) -> Vec<Usable> {
        let mut usable = self.usable();
        usable.retain(|it| it.class == class);
        usable
    }

    /// Wakes a node if necessary, and waits until its member is responsive and in the view. Returns
    /// `None` if the node cannot be used, or at `deadline`.
    #[boxed]
    pub async fn ensure(&self, index: usize, deadline: Instant) -> Option<Arc<Member>> {
        let node = self.nodes.at(index);
        let mut changed = node.changed.subscribe();
        loop {
            changed.mark_unchanged();
            let (ready, action) = {
                let mut state = node.state();
                let member = self.members.current_of(&mut state);
                let now = clock::now();
                if state.lifecycle.active().is_some() {
                    let is_fresh = state.lifecycle.is_fresh(now);
                    let ready =
                        member.filter(|member| is_fresh && self.membership.is_in_view(member));
                    (ready, state.lifecycle.relied_on(now))
                } else if state.is_usable(now) {
                    (None, state.lifecycle.wanted(now))
                } else {
                    return None;
                }
            };
            if let Some(action) = action {
                self.actions.act(index, action);
            }
            if ready.is_some() {
                return ready;
            }
            time::timeout_at(deadline.into(), changed.changed())
                .await
                .ok()?
                .ok()?;
        }
    }

    /// Returns the status of each node, for reports.
    pub fn status(&self) -> Vec<NodeStatus> {
        let now = clock::now();
        let view = |node: &Arc<NodeEntry>| {
            let mut state = node.state();
            if !state.is_reported() {
                return None;
            }
            let member = self.members.current_of(&mut state);
            let member = member.as_deref();
            let is_silent = state.lifecycle.active().is_some() && !state.lifecycle.is_fresh(now);
            let current = state.lifecycle.current();
            let site = member.map_or_else(Site::default, Member::site);
            Some(NodeStatus {
                name: node.name.to_string(),
                class: member.map_or(state.class, |it| it.class),
                state: state.lifecycle.state(),
                member: member.map(|member| member.id),
                instance: member.map(|member| member.instance),
                host: site.host,
                zone: site.zone,
                capacity: state.capacity(member).unwrap_or(0),
                used: member.map_or(0, |it| it.memory.used()),
                chunks: member.map_or(0, |it| it.memory.chunks()),
                max_chunks: member.and_then(|it| it.memory.max_chunks()),
                heard_ms: current
                    .map(|it| now.saturating_duration_since(it.last_seen).as_millis() as u64),
                slow: is_silent
                    || member.is_some_and(|member| self.latencies.is_slow(member.id, now)),
                resting: current.is_some_and(|it| it.resting),
                wake_failure: state.lifecycle.backoff().failure(),
            })
        };
        self.nodes.all().iter().filter_map(view).collect()
    }
}
