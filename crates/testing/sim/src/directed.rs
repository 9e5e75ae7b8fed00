//! Directed scenarios: scripted histories that cause a violation if a protocol rule is disabled.
//!
//! Random scenarios find unanticipated bugs, but rarely produce one particular history. Here a
//! script chooses the commands and the protocol step at which each fault happens. The seed decides
//! everything else.
//!
//! - `stage`: helpers shared by the scripts. `any_client` sends a request by a random protocol.
//! - `random_settings`: the seed chooses the features and their sizes.
//! - `changes`: keys change across leader restarts.
//! - `departures`: chunks move because nodes leave or are lost.
//! - `preemption`: nodes leave, and no replacement can start.
//! - `moves`: a value moves between classes.
//! - `disks`: disks fill up, fail and hang at random.
//! - `crowded_repair`: nodes leave a cache that is full of values.
//! - `crowded_store`: values and pages compete for the backing store.
//! - `small_values`: small values crowd the memory and the disks.
//! - `direct_links`: a client's units race with the leader's messages.
//! - `gateway`: S3 requests, and the page requests of mirrors.
//! - `hosts`: nodes share hosts, which start late and die.
//! - `uploads`: multipart uploads and copies.
//! - `internal_objects`: values written in pieces, and flush markers.
//! - `key_leases`: a front reads without asking the leader.
//! - `origins`: the objects of an origin change.
//! - `write_back`: a bucket is written back to its origin.
//! - `transfers`: workers, group commits and unordered writes.
//! - `backlog_hosts`: the pool changes under a backlog that must survive a host.
//! - `backlog_leaders`: a new leader must learn what only its predecessor knew of a backlog.
//! - `silence`: nodes become unresponsive and return.
//! - `silent_target`: a node freezes while chunks are rebalanced to it.
//! - `store`: values are parked in the backing store and restored.
//! - `takeovers`: two proxies run concurrently without knowing of each other.
//! - `replicas`: several proxies run as replicas.
//! - `stale_members`: a leader continues without half of its members, and the next one finds those.
//! - `hibernation`: replicas scale their nodes to zero, and start again.
//! - `dead_host`: the leader's host dies under load.

mod any_client;
mod backlog_hosts;
mod backlog_leaders;
mod changes;
mod crowded_repair;
mod crowded_store;
mod dead_host;
mod departures;
mod direct_links;
mod disks;
mod gateway;
mod hibernation;
mod hosts;
mod internal_objects;
mod key_leases;
mod moves;
mod origins;
mod preemption;
mod random_settings;
mod replicas;
mod silence;
mod silent_target;
mod small_values;
mod stage;
mod stale_members;
mod store;
mod takeovers;
mod transfers;
mod uploads;
mod write_back;

use std::sync::Arc;

pub(crate) use self::{
    hosts::{Outcome, eventually, kill_host, report, send, set_pins},
    stage::{pause, run_while_sound},
};
use crate::{
    scenario::Directed,
    swarm::{Size, Swarm},
    world::World,
};

/// Returns the pool configuration for a directed scenario.
pub(crate) fn swarm(directed: Directed) -> Swarm {
    let small = |shape| Swarm::directed(shape, Size::Small);
    match directed {
        Directed::Changes => changes::swarm(),
        Directed::UnstoredView | Directed::Overtaken => Swarm::directed((4, 2, 1), Size::Medium),
        Directed::SecondAttempt
        | Directed::WithoutMembers
        | Directed::Seesaw
        | Directed::OneTooMany => small((3, 1, 1)),
        Directed::Substitutes
        | Directed::LateUnit
        | Directed::Uncommitted
        | Directed::UnheardLeader => Swarm::directed((5, 2, 2), Size::Large),
        Directed::Overwrite | Directed::Covered | Directed::InMinority | Directed::LateCommand => {
            Swarm::directed((5, 1, 1), Size::Medium)
        }
        Directed::AbandonedWrite => Swarm {
            node_memory: 4 << 20,
            ..small((3, 2, 1))
        },
        Directed::CommittedAgain => Swarm::directed((4, 1, 1), Size::Medium),
        Directed::HotReads => Swarm {
            has_hot_cache: true,
            ..Swarm::directed((4, 2, 1), Size::Medium)
        },
        Directed::Pieces | Directed::ChangingOrigin | Directed::BusyOrigin => small((5, 2, 1)),
        Directed::Multipart | Directed::SuppliedPages => Swarm::directed((5, 2, 1), Size::Medium),
        Directed::LostExtent => Swarm::directed((5, 2, 1), Size::Medium),
        Directed::ScaleToZero | Directed::ColdStart | Directed::SleepingTakeover => {
            small((3, 1, 2))
        }
        Directed::DeadHost | Directed::NoQuorum => Swarm::directed((6, 4, 2), Size::Large),
        Directed::SilentInRecovery => small((7, 1, 1)),
        Directed::ManySilent => small((7, 3, 1)),
        Directed::StaleHalf | Directed::LateWitness | Directed::EmptyStart => small((2, 1, 1)),
        Directed::StaleMajority | Directed::StaleMembers => Swarm {
            dead_after: "10s",
            // With a parity of 2, two members would be no quorum, and would wait for the witness.
            ..Swarm::directed((3, 2, 1), Size::Large)
        },
        Directed::SlowClock => Swarm {
            skew: 600_000,
            ..small((2, 1, 1))
        },
        Directed::SilentClass => Swarm {
            disks: 5,
            ..small((7, 1, 1))
        },
        Directed::ExpiryInRepair => Swarm {
            skew: 60_000,
            ..small((5, 1, 1))
        },
        Directed::FrozenProxy => Swarm {
            dead_after: "10s",
            ..Swarm::directed((4, 2, 1), Size::Medium)
        },
        Directed::UnheardView => Swarm {
            dead_after: "10s",
            ..small((5, 1, 1))
        },
        Directed::Isolated | Directed::Split => Swarm {
            dead_after: "10s",
            has_hot_cache: true,
            ..small((3, 1, 1))
        },
        Directed::LostHost
        | Directed::LargerHost
        | Directed::HostsRequired
        | Directed::AddedHosts
        | Directed::GrowthOnHosts
        | Directed::SlowStart => hosts::swarm(directed),
        Directed::HalfLeave | Directed::FullPoolLeaves => preemption::swarm(),
        Directed::NarrowUpload => Swarm {
            is_elastic: true,
            node_memory: 1 << 20,
            ..small((14, 10, 2))
        },
        Directed::WeakPromotion => moves::swarm(),
        Directed::LateOpening => store::swarm("never"),
        Directed::UnloggedChange
        | Directed::UnloggedBackup
        | Directed::ChangedInBackup
        | Directed::ChangedInRestore
        | Directed::FencedWriter
        | Directed::SweptInReplay
        | Directed::FullStore
        | Directed::ParkedExpiry => store::swarm("0s"),
        Directed::BacklogGrowth
        | Directed::BacklogDrain
        | Directed::BacklogPreemption
        | Directed::BacklogResize
        | Directed::BacklogRepair
        | Directed::BacklogDemotion
        | Directed::BacklogLoss => backlog_hosts::swarm(directed),
        Directed::BacklogMark => Swarm {
            drain: "60s",
            ..small((3, 1, 2))
        },
        Directed::CrowdedRepair => crowded_repair::swarm(),
        Directed::CrowdedStore => crowded_store::swarm(),
        Directed::SilentTarget => silent_target::swarm(),
        Directed::SmallValues => small_values::swarm(),
        Directed::FullDisks | Directed::DamagedDisks => crate::disk_plan::swarm(),
        _ if directed.writes_back() => write_back::swarm(directed),
        _ => small((5, 1, 1)),
    }
}

/// Runs the script of a directed scenario.
pub(crate) async fn play(directed: Directed, world: &Arc<World>) {
    match directed {
        Directed::Changes => changes::changes(world).await,
        Directed::Overwrite => changes::overwrite(world).await,
        Directed::Covered => changes::covered(world).await,
        Directed::CommittedAgain => changes::committed_again(world).await,
        Directed::SecondAttempt => changes::second_attempt(world).await,
        Directed::UnstoredView => changes::unstored_view(world).await,
        Directed::DeletedInRepair => departures::deleted_in_repair(world).await,
        Directed::ExpiryInRepair => departures::expiry_in_repair(world).await,
        Directed::Moved => departures::moved(world).await,
        Directed::BrokenDrain => departures::broken_drain(world).await,
        Directed::BrokenDrainInRecovery => departures::broken_drain_in_recovery(world).await,
        Directed::StrayChunk => departures::stray_chunk(world).await,
        Directed::LostFree => hosts::play(world, direct_links::lost_free(world.clone())).await,
        Directed::QueuedDelete => changes::queued_delete(world).await,
        Directed::Substitutes => departures::substitutes(world).await,
        Directed::AbandonedWrite => direct_links::abandoned_write(world).await,
        Directed::LateUnit => direct_links::late_unit(world).await,
        Directed::WrongUnits => hosts::play(world, direct_links::wrong_units(world.clone())).await,
        Directed::MissedDelete => silence::missed_delete(world).await,
        Directed::UnstoredRemoval => silence::unstored_removal(world).await,
        Directed::BackFromLoss => silence::back_from_loss(world).await,
        Directed::BackTooSoon => silence::back_too_soon(world).await,
        Directed::ManySilent => silence::many_silent(world).await,
        Directed::SilentInRecovery => silence::silent_in_recovery(world).await,
        Directed::SilentClass => silence::silent_class(world).await,
        Directed::LostHost => hosts::play(world, hosts::lost_host(world.clone())).await,
        Directed::LargerHost => hosts::play(world, hosts::larger_host(world.clone())).await,
        Directed::HostsRequired => hosts::play(world, hosts::required_later(world.clone())).await,
        Directed::AddedHosts => hosts::play(world, hosts::added_hosts(world.clone())).await,
        Directed::GrowthOnHosts => hosts::play(world, hosts::growth(world.clone())).await,
        Directed::SlowStart => hosts::play(world, hosts::slow_start(world.clone())).await,
        Directed::FrozenProxy => silence::frozen_proxy(world).await,
        Directed::WithoutMembers => takeovers::without_members(world).await,
        Directed::Isolated => takeovers::isolated(world).await,
        Directed::Overtaken => takeovers::overtaken(world).await,
        Directed::Seesaw => takeovers::seesaw(world).await,
        Directed::OneTooMany => takeovers::one_too_many(world).await,
        Directed::OnlyNewNodes => takeovers::only_new_nodes(world).await,
        Directed::Split => takeovers::split(world).await,
        Directed::UnheardView => takeovers::unheard_view(world).await,
        Directed::UnheardSuccessor => replicas::unheard_successor(world).await,
        Directed::UnwitnessedMembers => replicas::unwitnessed_members(world).await,
        Directed::NeededMember => replicas::needed_member(world).await,
        Directed::StaleHalf => stale_members::stale_half(world).await,
        Directed::LateWitness => stale_members::late_witness(world).await,
        Directed::StaleMajority => stale_members::stale_majority(world).await,
        Directed::StaleMembers => stale_members::all_stale(world).await,
        Directed::SlowClock => stale_members::slow_clock(world).await,
        Directed::EmptyStart => stale_members::empty_start(world).await,
        Directed::Handover => replicas::handover(world).await,
        Directed::UnheardLeader => replicas::unheard_leader(world).await,
        Directed::CutOffFollower => replicas::cut_off_follower(world).await,
        Directed::LateCommand => replicas::late_command(world).await,
        Directed::InMinority => replicas::in_minority(world).await,
        Directed::HotReads => replicas::hot_reads(world).await,
        Directed::LeasedKey => key_leases::changes(world).await,
        Directed::LeasedInHandover => key_leases::handover(world).await,
        Directed::LeasedInIsolation => key_leases::isolation(world).await,
        Directed::Unanswered => replicas::unanswered(world).await,
        Directed::Uncommitted => replicas::uncommitted(world).await,
        Directed::WithoutWitness => replicas::without_witness(world).await,
        Directed::ScaleToZero => hibernation::scale_to_zero(world).await,
        Directed::ColdStart => hibernation::cold_start(world).await,
        Directed::SleepingTakeover => hibernation::sleeping_takeover(world).await,
        Directed::DeadHost => dead_host::with_quorum(world).await,
        Directed::NoQuorum => dead_host::without_quorum(world).await,
        Directed::UnloggedChange => store::unlogged_change(world).await,
        Directed::UnloggedBackup => store::unlogged_backup(world).await,
        Directed::ChangedInBackup => store::changed_in_backup(world).await,
        Directed::ChangedInRestore => store::changed_in_restore(world).await,
        Directed::FencedWriter => store::fenced_writer(world).await,
        Directed::SweptInReplay => store::swept_in_replay(world).await,
        Directed::LateOpening => store::late_opening(world).await,
        Directed::ParkedExpiry => store::parked_expiry(world).await,
        Directed::Pieces => internal_objects::pieces(world).await,
        Directed::ChangingOrigin => origins::changing(world).await,
        Directed::BusyOrigin => origins::busy(world).await,
        Directed::WriteBack => hosts::play(world, write_back::faults(world.clone())).await,
        Directed::LateFlush => hosts::play(world, write_back::late_request(world.clone())).await,
        Directed::DoubtfulOverwrite => {
            hosts::play(world, write_back::doubtful_overwrite(world.clone())).await;
        }
        Directed::RetriedDeleteAtOrigin => {
            hosts::play(world, write_back::retried_delete(world.clone())).await;
        }
        Directed::ReplacedSource => {
            hosts::play(world, write_back::replaced_source(world.clone())).await;
        }
        Directed::UnorderedWrites => hosts::play(world, transfers::unordered(world.clone())).await,
        Directed::InterruptedGroup => {
            hosts::play(world, transfers::interrupted_group(world.clone())).await;
        }
        Directed::FrozenWorker => hosts::play(world, transfers::frozen_worker(world.clone())).await,
        Directed::GivenUpWrite => hosts::play(world, write_back::given_up(world.clone())).await,
        Directed::LostBacklog => hosts::play(world, write_back::loss(world.clone())).await,
        Directed::LostAfterFlush => {
            hosts::play(world, write_back::loss_after_flush(world.clone())).await;
        }
        Directed::FullBacklog => hosts::play(world, write_back::bound(world.clone())).await,
        Directed::IdleBacklog => hosts::play(world, write_back::idle(world.clone())).await,
        Directed::BacklogGrowth => hosts::play(world, backlog_hosts::growth(world.clone())).await,
        Directed::BacklogDrain => hosts::play(world, backlog_hosts::drain(world.clone())).await,
        Directed::BacklogPreemption => {
            hosts::play(world, backlog_hosts::preemption(world.clone())).await;
        }
        Directed::HalfLeave => hosts::play(world, preemption::half(world.clone())).await,
        Directed::FullPoolLeaves => hosts::play(world, preemption::full(world.clone())).await,
        Directed::BacklogResize => hosts::play(world, backlog_hosts::resize(world.clone())).await,
        Directed::BacklogRepair => hosts::play(world, backlog_hosts::repair(world.clone())).await,
        Directed::BacklogDemotion => {
            hosts::play(world, backlog_hosts::demotion(world.clone())).await;
        }
        Directed::BacklogLoss => hosts::play(world, backlog_hosts::loss(world.clone())).await,
        Directed::BacklogMark => hosts::play(world, backlog_leaders::mark(world.clone())).await,
        Directed::LapsedClaim => hosts::play(world, backlog_leaders::claim(world.clone())).await,
        Directed::LateWrite => hosts::play(world, backlog_leaders::late_write(world.clone())).await,
        Directed::BacklogOnHosts => hosts::play(world, write_back::lost_host(world.clone())).await,
        Directed::FullDisks | Directed::DamagedDisks => disks::play(world).await,
        Directed::CrowdedRepair => hosts::play(world, crowded_repair::run(world.clone())).await,
        Directed::CrowdedStore => hosts::play(world, crowded_store::run(world.clone())).await,
        Directed::SilentTarget => hosts::play(world, silent_target::run(world.clone())).await,
        Directed::SmallValues => hosts::play(world, small_values::run(world.clone())).await,
        Directed::RandomSettings => random_settings::play(world).await,
        Directed::WeakPromotion => hosts::play(world, moves::weak_promotion(world.clone())).await,
        Directed::Flush => internal_objects::flush(world).await,
        Directed::FullStore => store::full_store(world).await,
        Directed::ConditionalWrites => gateway::conditional_writes(world).await,
        Directed::InterruptedDelete => gateway::interrupted_delete(world).await,
        Directed::RetriedChange => gateway::retried_change(world).await,
        Directed::Multipart => uploads::multipart(world).await,
        Directed::EndedUpload => uploads::ended_upload(world).await,
        Directed::NarrowUpload => uploads::narrow_upload(world).await,
        Directed::LostExtent => uploads::lost_extent(world).await,
        Directed::SuppliedPages => gateway::supplied_pages(world).await,
        Directed::RefetchedPages => gateway::refetched_pages(world).await,
    }
}
