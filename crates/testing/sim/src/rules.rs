//! The rules that the protocol rests on, each of which has a [fail point](infinicache_host::fail_point)
//! where the programs follow it, and can be left out.

use crate::scenario::Directed;

/// A rule of the protocol.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// That of its fail point.
    pub name: &'static str,
    /// What it says.
    pub says: &'static str,
    /// The world in which it is soon missed.
    pub world: Directed,
}

const fn rule(name: &'static str, world: Directed, says: &'static str) -> Rule {
    Rule { name, says, world }
}

/// All of them.
pub const RULES: &[Rule] = &[
    rule(
        "at_most_once",
        Directed::Unanswered,
        "a command is run again only if it is known that it was not run",
    ),
    rule(
        "backup_if_current",
        Directed::ChangedInBackup,
        "a backup is recorded only while its value is current",
    ),
    rule(
        "blob_deleted_before_reply",
        Directed::FullStore,
        "if the log has no space for a withdrawal, the reply waits until the blob is deleted",
    ),
    rule(
        "blobs_outlive_records",
        Directed::UnloggedChange,
        "a blob is deleted once its withdrawal is durable, not before",
    ),
    rule(
        "conflicts_are_read",
        Directed::FencedWriter,
        "a writer whose number is taken reads whose batch has it",
    ),
    rule(
        "cover_of_one_version",
        Directed::CommittedAgain,
        "a write that was committed at a second attempt covers nothing",
    ),
    rule(
        "covered_in_place",
        Directed::Covered,
        "a value covers an earlier one only if each holder has the same chunk of both",
    ),
    rule(
        "delete_quorum",
        Directed::Changes,
        "a delete, and an overwrite that covers nothing, wait until the value is gone from all who count",
    ),
    rule(
        "distinct_epochs",
        Directed::Seesaw,
        "no two runs have the same epoch, or nodes follow one of them only",
    ),
    rule(
        "distinct_indexes",
        Directed::Changes,
        "chunks count by distinct index",
    ),
    rule(
        "earlier_tombstones",
        Directed::Overwrite,
        "a change waits for earlier values of its key too",
    ),
    rule(
        "emptied_before_joining",
        Directed::BackFromLoss,
        "an instance that is a new member counts once it has been emptied",
    ),
    rule(
        "errors_wait_for_the_lease",
        Directed::InMinority,
        "a leader to which too many members are silent fails a change only once it knows that it leads on",
    ),
    rule(
        "evidence_of_one_epoch",
        Directed::Overtaken,
        "a run that rises above another while it takes over begins anew",
    ),
    rule(
        "expiry_acknowledged",
        Directed::Changes,
        "a change of expiry waits until too few are left that have not heard of it",
    ),
    rule(
        "expiry_logged",
        Directed::ParkedExpiry,
        "a change of expiry is recorded in the log",
    ),
    rule(
        "expiry_sequence",
        Directed::Changes,
        "the later change of expiry counts",
    ),
    rule(
        "far_members_learn",
        Directed::SilentClass,
        "members of far classes vote only where too few are in memory",
    ),
    rule(
        "fenced_keeps_its_view",
        Directed::Split,
        "a run changes its view no more once a node says that it follows a later one",
    ),
    rule(
        "fences_stay",
        Directed::FencedWriter,
        "no sweep deletes a batch that opened the log",
    ),
    rule(
        "first_view_committed",
        Directed::UnheardView,
        "a new run has a view of its own committed before it frees or serves anything",
    ),
    rule(
        "flush_marker",
        Directed::Flush,
        "an asynchronous flush is recorded on the nodes before it is acknowledged",
    ),
    rule(
        "flush_marker_goes_last",
        Directed::Flush,
        "the record of a flush is deleted after its values",
    ),
    rule(
        "freed_stays_freed",
        Directed::LateUnit,
        "a node keeps no unit of a client that comes after its chunk was freed",
    ),
    rule(
        "given_up_is_removed",
        Directed::SecondAttempt,
        "a write that is given up after a Finish is on its way out until it is removed",
    ),
    rule(
        "highest_epoch",
        Directed::Seesaw,
        "nodes follow the highest epoch only",
    ),
    rule(
        "highest_version",
        Directed::Overwrite,
        "the highest version wins",
    ),
    rule(
        "holders_in_force",
        Directed::UnstoredView,
        "a value is complete on members that count before it is the value of its key",
    ),
    rule(
        "leader_is_kept",
        Directed::OneTooMany,
        "a node that hears from a run that leads does not turn to another",
    ),
    rule(
        "lease",
        Directed::Isolated,
        "a run answers only while it holds a lease",
    ),
    rule(
        "lease_again",
        Directed::Isolated,
        "the lease is looked at again before a change is acknowledged",
    ),
    rule(
        "lease_waited_out",
        Directed::Isolated,
        "a new run waits until the lease of the one before it has ended",
    ),
    rule(
        "leftovers_get_tombstones",
        Directed::Overwrite,
        "what a new run found and does not need is gone before its key is said to be empty",
    ),
    rule(
        "log_opened_by_leader",
        Directed::LateOpening,
        "a proxy records nothing unless it has held a lease since it opened the log",
    ),
    rule(
        "loss_committed",
        Directed::UnstoredRemoval,
        "what a member held is lost once a view without it is committed",
    ),
    rule(
        "memberless_for_a_lease_only",
        Directed::WithoutMembers,
        "a run without members goes if it was paused for a lease",
    ),
    rule(
        "members_are_witnessed",
        Directed::UnwitnessedMembers,
        "members count once the witness says that there are some, not before",
    ),
    rule(
        "members_only",
        Directed::MissedDelete,
        "only the chunks of members count",
    ),
    rule(
        "members_that_values_need",
        Directed::NeededMember,
        "a proxy that takes over waits longer for members that values cannot do without",
    ),
    rule(
        "missing_blobs_withdrawn",
        Directed::FullStore,
        "a proxy that finds the reserve released drops the values whose blobs are missing",
    ),
    rule(
        "no_lease_after_losing_all",
        Directed::Isolated,
        "a run that was left without members by silence does not answer before one follows it",
    ),
    rule(
        "no_more_removed_than_parity",
        Directed::ManySilent,
        "no more members are removed than the parity",
    ),
    rule(
        "one_change_at_a_time",
        Directed::Changes,
        "conditions are checked when nothing else changes the key",
    ),
    rule(
        "one_chunk_a_node",
        Directed::Substitutes,
        "no two chunks of a write are on the same node",
    ),
    rule(
        "orphans",
        Directed::Moved,
        "chunks that were taken off an object are remembered until they are freed",
    ),
    rule(
        "own_pauses",
        Directed::FrozenProxy,
        "members are not silent while the proxy itself is frozen",
    ),
    rule(
        "parked_when_durable",
        Directed::UnloggedBackup,
        "a value leaves the nodes once the log has it, not before",
    ),
    rule(
        "pre_vote",
        Directed::UnheardLeader,
        "a proxy tries to lead only if members say that they hear no leader",
    ),
    rule(
        "readmitted_after_removal",
        Directed::BackTooSoon,
        "a member that was removed is reconciled after that is committed, not before",
    ),
    rule(
        "reads_wait_for_the_log",
        Directed::UnloggedChange,
        "no client sees a change before the log has it",
    ),
    rule(
        "rebuilt_expiry",
        Directed::ExpiryInRepair,
        "the proxy sends a rebuilt chunk the change of expiry before it counts",
    ),
    rule(
        "reconcile",
        Directed::MissedDelete,
        "a member that returns is reconciled with the metadata",
    ),
    rule(
        "record_out_of_use",
        Directed::UnheardSuccessor,
        "without members a run leads once the lease of the one that the witness names has ended",
    ),
    rule(
        "removal_committed",
        Directed::UnstoredRemoval,
        "the proxy awaits a change of the view before it leaves out a removed member",
    ),
    rule(
        "repair_if_current",
        Directed::DeletedInRepair,
        "a repair looks whether the value is still current before it completes a chunk",
    ),
    rule(
        "replay_confirmed",
        Directed::SweptInReplay,
        "a replay counts only if no checkpoint was written meanwhile",
    ),
    rule(
        "resignation",
        Directed::Handover,
        "a leader that goes in order gives up its lease",
    ),
    rule(
        "restore_if_current",
        Directed::ChangedInRestore,
        "a restore commits only while its value is current",
    ),
    rule(
        "silence_is_no_loss",
        Directed::ManySilent,
        "a member that is silent is not lost by that alone",
    ),
    rule(
        "superseded_go_first",
        Directed::Covered,
        "a new link begins with the deletes of covered chunks that the last did not acknowledge",
    ),
    rule(
        "told_time",
        Directed::ExpiryInRepair,
        "a proxy's time is never below what an earlier one stored on nodes",
    ),
    rule(
        "tombstones_stay_covered",
        Directed::Overwrite,
        "a value does not go while earlier ones of its key are on their way out",
    ),
    rule(
        "view_quorum",
        Directed::UnstoredView,
        "a view is committed when a quorum has stored it, not the first member",
    ),
    rule(
        "withdrawal_durable",
        Directed::UnloggedChange,
        "a delete, and an overwrite, wait until the log has withdrawn the value",
    ),
    rule(
        "witness_entered_late",
        Directed::WithoutWitness,
        "a leader that took over without the witness replaces its predecessor's record later",
    ),
    rule(
        "writes_are_adopted",
        Directed::Uncommitted,
        "a proxy commits what a front has sent to the nodes for an earlier one",
    ),
];
