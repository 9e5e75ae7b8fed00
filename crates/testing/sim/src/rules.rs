//! The rules that the protocol's guarantees depend on.
//!
//! Each rule has a [fail point](infinicache_host::fail_point) that disables it in the real code.
//! The tests check that disabling any one rule causes a violation in its scenario.

use crate::scenario::Directed;

/// A rule of the protocol.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The name of the rule's fail point.
    pub name: &'static str,
    /// The statement of the rule.
    pub says: &'static str,
    /// The scenario that quickly finds a violation if the rule is disabled.
    pub world: Directed,
}

const fn rule(name: &'static str, world: Directed, says: &'static str) -> Rule {
    Rule { name, says, world }
}

/// All protocol rules, sorted by name.
pub const RULES: &[Rule] = &[
    rule(
        "abandoned_commands_change_nothing",
        Directed::LateCommand,
        "a forwarded command begins a change only while its front has promised to wait for it",
    ),
    rule(
        "absent_key_is_cleared",
        Directed::RetriedChange,
        "a conditional delete of an absent key is acknowledged only once no removed value can be recovered",
    ),
    rule(
        "absent_members_are_doubtful",
        Directed::LostHost,
        "writes do not wait for the nodes that a new leader has recovered without",
    ),
    rule(
        "at_most_once",
        Directed::Unanswered,
        "after a failover, a command is replayed only if it is known not to have run",
    ),
    rule(
        "backlog_is_bounded",
        Directed::FullBacklog,
        "a write that would exceed the bound of its backlog waits",
    ),
    rule(
        "backlog_is_recovered",
        Directed::WriteBack,
        "a new leader flushes its predecessor's backlog",
    ),
    rule(
        "backlog_keeps_nodes",
        Directed::IdleBacklog,
        "a pool does not scale down while it has a recent backlog",
    ),
    rule(
        "backup_if_current",
        Directed::ChangedInBackup,
        "a backup is recorded only if its value is still the current value of the key",
    ),
    rule(
        "blob_deleted_before_reply",
        Directed::FullStore,
        "if the store is too full to log a withdrawal, the reply waits until the blob is deleted",
    ),
    rule(
        "blobs_outlive_records",
        Directed::UnloggedChange,
        "a blob is deleted only after its withdrawal is durable in the log",
    ),
    rule(
        "broken_link_is_no_exit",
        Directed::BrokenDrain,
        "a draining member whose link breaks may reconnect, although it has said goodbye",
    ),
    rule(
        "bypass_waits_for_backlog",
        Directed::WriteBack,
        "a write that goes through waits for the earlier writes of its bucket",
    ),
    rule(
        "bypass_waits_for_claims",
        Directed::LateWrite,
        "a write that goes through waits for the earlier claims on its key",
    ),
    rule(
        "changes_wait_for_key_leases",
        Directed::LeasedKey,
        "a change becomes visible only when no front can use a lease on its key",
    ),
    rule(
        "claims_are_recorded",
        Directed::LateWrite,
        "a write goes through only once the nodes have its claim, from which a new leader learns of it",
    ),
    rule(
        "commits_follow_disks",
        Directed::FullDisks,
        "a chunk counts for a commit only once all of its units are on the disk",
    ),
    rule(
        "completion_ends_upload",
        Directed::EndedUpload,
        "a new leader that recovers a completed object drops its upload and the parts",
    ),
    rule(
        "completion_waits_for_old_value",
        Directed::RetriedChange,
        "a completion that has failed counts as done only once the replaced object cannot be recovered",
    ),
    rule(
        "conditions_hold_at_commit",
        Directed::ConditionalWrites,
        "an S3 write is committed only if its If-Match or If-None-Match condition still holds",
    ),
    rule(
        "conflicts_are_read",
        Directed::FencedWriter,
        "a log writer whose batch number is taken reads that batch to check whether it is its own",
    ),
    rule(
        "copies_are_conditional",
        Directed::ReplacedSource,
        "the origin copies only the version of the source that the client has copied",
    ),
    rule(
        "copies_cost_no_backup",
        Directed::CrowdedStore,
        "the backup of a page displaces no value from the backing store",
    ),
    rule(
        "cover_of_one_version",
        Directed::CommittedAgain,
        "a write that commits on a second attempt never counts as overwriting the old value in place",
    ),
    rule(
        "covered_in_place",
        Directed::Covered,
        "a write overwrites a value in place only if each holder has the same chunk index of both",
    ),
    rule(
        "damage_drops_values",
        Directed::DamagedDisks,
        "an object with too few good chunks leaves the catalog, also if nobody reads it",
    ),
    rule(
        "decisions_are_recorded",
        Directed::GivenUpWrite,
        "the nodes record what was given up with a write before the flush passes that write",
    ),
    rule(
        "declared_pages_only",
        Directed::RefetchedPages,
        "a read of a mirror's verified pages fails at a page that has been fetched again",
    ),
    rule(
        "delete_quorum",
        Directed::Changes,
        "a delete, or an overwrite that is not in place, waits until the members can no longer recover the old value",
    ),
    rule(
        "delete_sent_once",
        Directed::InterruptedDelete,
        "the S3 gateway does not send a delete again that may have taken effect",
    ),
    rule(
        "disks_keep_margin",
        Directed::FullDisks,
        "a disk node does not write into the margin of its file system",
    ),
    rule(
        "distinct_epochs",
        Directed::Seesaw,
        "leaders choose distinct epochs, and nodes follow only one leader per epoch",
    ),
    rule(
        "distinct_indexes",
        Directed::Changes,
        "recovery counts only chunks with distinct indexes toward a value",
    ),
    rule(
        "doubtful_claims_are_kept",
        Directed::LateWrite,
        "a gateway keeps its claim on a key for as long as an unanswered request may reach the origin",
    ),
    rule(
        "doubtful_writes_are_compared",
        Directed::DoubtfulOverwrite,
        "a write without a reply counts as flushed only if the origin has its bytes",
    ),
    rule(
        "drain_keeps_protection",
        Directed::BacklogDrain,
        "an unflushed write is re-encoded if it is too wide for the nodes or hosts that stay",
    ),
    rule(
        "drains_evict_last",
        Directed::FullPoolLeaves,
        "an ordinary drain waits for replacements before it evicts one value for another",
    ),
    rule(
        "earlier_tombstones",
        Directed::Overwrite,
        "a change also waits until the earlier values of its key are deleted",
    ),
    rule(
        "emptied_before_joining",
        Directed::BackFromLoss,
        "a new member joins the view only after it has dropped the chunks that it held before",
    ),
    rule(
        "empty_start_ends_old_views",
        Directed::EmptyStart,
        "a leader that starts empty records at the witness that all earlier views are stale",
    ),
    rule(
        "loss_of_all_members_ends_old_views",
        Directed::StaleMembers,
        "a leader that presumes all members dead records at the witness that their views are stale",
    ),
    rule(
        "epoch_above_record",
        Directed::SlowClock,
        "a leader replaces a record at the witness only with a higher epoch",
    ),
    rule(
        "errors_wait_for_the_lease",
        Directed::InMinority,
        "a leader that cannot reach enough members waits one lease before it fails a change, in case it is the one that is partitioned",
    ),
    rule(
        "evidence_of_one_epoch",
        Directed::Overtaken,
        "a proxy that raises its epoch during recovery restarts the recovery",
    ),
    rule(
        "expired_value_is_cleared",
        Directed::UnstoredRemoval,
        "the delete of an expired value is acknowledged only once it cannot be recovered",
    ),
    rule(
        "expiry_acknowledged",
        Directed::Changes,
        "an expiry change waits until too few chunks have the old expiry to recover it",
    ),
    rule(
        "expiry_costs_no_kept_value",
        Directed::CrowdedStore,
        "a parked value that is never evicted stays, although the full store cannot log its new expiry",
    ),
    rule(
        "expiry_logged",
        Directed::ParkedExpiry,
        "an expiry change of a backed-up value is recorded in the log",
    ),
    rule(
        "expiry_sequence",
        Directed::Changes,
        "recovery uses the expiry change with the highest sequence number",
    ),
    rule(
        "far_members_learn",
        Directed::SilentClass,
        "members of far classes vote only if there are too few members in memory",
    ),
    rule(
        "fenced_keeps_its_view",
        Directed::Split,
        "a leader stops changing its view once a node reports that it follows a newer leader",
    ),
    rule(
        "fences_stay",
        Directed::FencedWriter,
        "log compaction never deletes the batch with which a leader opened the log",
    ),
    rule(
        "fills_are_ordered",
        Directed::BusyOrigin,
        "a fill asks the origin only after the key's previous fill has ended",
    ),
    rule(
        "fills_persist",
        Directed::BusyOrigin,
        "a read whose fill was revoked gets the result of its next one, even if that is revoked too",
    ),
    rule(
        "first_view_committed",
        Directed::UnheardView,
        "a new leader commits its own view before it frees chunks or serves requests",
    ),
    rule(
        "flush_in_order",
        Directed::WriteBack,
        "the origin shows a write only after those that were acknowledged before it began",
    ),
    rule(
        "flush_marker",
        Directed::Flush,
        "an asynchronous flush is recorded on the nodes before it is acknowledged",
    ),
    rule(
        "flush_marker_goes_last",
        Directed::Flush,
        "a flush marker is deleted only after all flushed values",
    ),
    rule(
        "flush_waits_for_claims",
        Directed::LateWrite,
        "a write is flushed only after the earlier claims on its key have ended",
    ),
    rule(
        "flush_waits_for_earlier_deletes",
        Directed::RetriedChange,
        "FLUSHDB is acknowledged only once the values of failed deletes cannot be recovered",
    ),
    rule(
        "flushes_are_conditional",
        Directed::LateFlush,
        "a flush replaces only the version that the leader has seen at the origin",
    ),
    rule(
        "flushes_are_retried",
        Directed::WriteBack,
        "an origin that fails or refuses a write loses nothing",
    ),
    rule(
        "freed_space_is_returned",
        Directed::FullDisks,
        "a disk node returns the space of freed chunks to its file system",
    ),
    rule(
        "freed_stays_freed",
        Directed::LateUnit,
        "a node rejects a client's unit that arrives after its chunk was freed",
    ),
    rule(
        "frees_are_repeated",
        Directed::LostFree,
        "a request to free a chunk is repeated until its member replies or is lost",
    ),
    rule(
        "full_disks_are_avoided",
        Directed::FullDisks,
        "a value whose chunk no disk takes is rewritten on fewer disks or in memory",
    ),
    rule(
        "full_store_keeps_pins",
        Directed::CrowdedStore,
        "a proxy that must free space to open the backing store does not delete the list of pins",
    ),
    rule(
        "full_successor_is_passed",
        Directed::BacklogResize,
        "a chunk that is never evicted goes to another node if the successor of its own has no room",
    ),
    rule(
        "given_up_is_removed",
        Directed::SecondAttempt,
        "a write that is aborted after a Finish was sent has a tombstone until its chunks are removed",
    ),
    rule(
        "hang_is_no_damage",
        Directed::FullDisks,
        "a unit that a hung disk does not return is not reported as missing",
    ),
    rule(
        "heads_wait_for_demotion",
        Directed::CrowdedRepair,
        "the head of an upload waits for cold values to move to disk before it evicts one",
    ),
    rule(
        "held_witness_is_watched",
        Directed::ColdStart,
        "a new replica gives a leader with members one lease to write to the witness",
    ),
    rule(
        "held_content_never_gives_way",
        Directed::HalfLeave,
        "a handover whose time has run out drops only what can be fetched again",
    ),
    rule(
        "highest_epoch",
        Directed::Seesaw,
        "nodes follow only the leader with the highest epoch",
    ),
    rule(
        "highest_version",
        Directed::Overwrite,
        "recovery chooses the highest recoverable version of each key",
    ),
    rule(
        "holders_in_force",
        Directed::UnstoredView,
        "a value becomes visible only when it is complete on members of the committed view",
    ),
    rule(
        "host_is_not_awaited",
        Directed::LostHost,
        "a new leader does not wait for the death of one host that the values were stored to survive",
    ),
    rule(
        "hot_cache_by_write",
        Directed::HotReads,
        "the hot cache serves only bytes of the write that the leader has just named",
    ),
    rule(
        "idle_moves_keep_values",
        Directed::RandomSettings,
        "a move that nothing forces evicts only what has another copy",
    ),
    rule(
        "interrupted_group_is_no_loss",
        Directed::InterruptedGroup,
        "an entry that is missing from the last group of commits is not taken for a lost write",
    ),
    rule(
        "irreplaceable_chunks_stay",
        Directed::BacklogPreemption,
        "unflushed writes are saved at any cost, and are never given up",
    ),
    rule(
        "journal_is_kept",
        Directed::WriteBack,
        "an unflushed write is never evicted",
    ),
    rule(
        "key_leases_end_before_resignation",
        Directed::LeasedInHandover,
        "a leader resigns only when no front can use its key leases",
    ),
    rule(
        "key_leases_end_with_the_leaders",
        Directed::LeasedInIsolation,
        "a front's session never outlasts the lease of its leader",
    ),
    rule(
        "key_leases_expire",
        Directed::LeasedKey,
        "a front uses its key leases only while its session is valid",
    ),
    rule(
        "lapsed_claims_are_checked",
        Directed::LapsedClaim,
        "a write that goes through fails if the backlog took a write of its key while its claim had lapsed",
    ),
    rule(
        "last_members_wait_for_mark",
        Directed::BacklogMark,
        "the last members exit only once the witness knows that they have no backlog",
    ),
    rule(
        "late_requests_settle",
        Directed::LateFlush,
        "after a request with an unknown outcome, the next change of its key waits",
    ),
    rule(
        "leader_decides_misses",
        Directed::DamagedDisks,
        "a reader that finds too few chunks has the leader read the value, and reports no miss of its own",
    ),
    rule(
        "leader_is_kept",
        Directed::OneTooMany,
        "a node that is in contact with a live leader does not follow another proxy",
    ),
    rule(
        "leader_outlasts_departures",
        Directed::ScaleToZero,
        "a leader keeps its role while its lease passes from departed members to the next view",
    ),
    rule(
        "leaderless_requests_fail",
        Directed::NoQuorum,
        "a replica's gateway gives up on a silent proxy after the failover wait without a leader",
    ),
    rule(
        "lease",
        Directed::Isolated,
        "a leader serves requests only while it holds a lease",
    ),
    rule(
        "lease_again",
        Directed::Isolated,
        "a leader checks its lease again before it acknowledges a change",
    ),
    rule(
        "lease_waited_out",
        Directed::Isolated,
        "a new leader waits for the previous leader's lease to expire",
    ),
    rule(
        "leftovers_get_tombstones",
        Directed::Overwrite,
        "obsolete values found in recovery get tombstones, so a delete of their key waits for them",
    ),
    rule(
        "lists_are_complete",
        Directed::LostExtent,
        "a list of extents is committed or recovered only if all of its extents exist",
    ),
    rule(
        "log_opened_by_leader",
        Directed::LateOpening,
        "a proxy writes no log records until it has held a lease after opening the log",
    ),
    rule(
        "loss_committed",
        Directed::UnstoredRemoval,
        "a member's chunks count as lost only after a view without it is committed",
    ),
    rule(
        "losses_hold_later_writes",
        Directed::LostBacklog,
        "a lost write is named, and later ones wait for an operator",
    ),
    rule(
        "mark_follows_view",
        Directed::BacklogMark,
        "the witness says that there may be a backlog only while a committed view could hold one",
    ),
    rule(
        "mark_precedes_acknowledgement",
        Directed::BacklogMark,
        "an unflushed write is acknowledged only once the witness says that there may be a backlog",
    ),
    rule(
        "memberless_for_a_lease_only",
        Directed::WithoutMembers,
        "a leader without members steps down if it was paused for a full lease",
    ),
    rule(
        "members_are_witnessed",
        Directed::UnwitnessedMembers,
        "the first members join the view only after the witness records that there are members",
    ),
    rule(
        "members_only",
        Directed::MissedDelete,
        "recovery counts only chunks on members of the view",
    ),
    rule(
        "members_that_values_need",
        Directed::NeededMember,
        "recovery waits longer for missing members if values cannot be recovered without them",
    ),
    rule(
        "min_view_of_witness",
        Directed::StaleHalf,
        "recovery ignores the views before the last one that the witness confirmed in place of a majority",
    ),
    rule(
        "missing_blobs_withdrawn",
        Directed::FullStore,
        "a leader that finds the store's reserve released drops the values whose blobs are missing",
    ),
    rule(
        "moves_keep_parity",
        Directed::WeakPromotion,
        "a move does not replace a value by a copy that survives fewer failures",
    ),
    rule(
        "moves_use_other_classes",
        Directed::CrowdedRepair,
        "a repair or a drain evicts no value while another class has room",
    ),
    rule(
        "no_key_lease_during_a_change",
        Directed::LeasedKey,
        "no lease is granted on a key that is locked",
    ),
    rule(
        "no_lease_after_losing_all",
        Directed::Isolated,
        "a leader whose members all became unresponsive serves no requests until a node follows it again",
    ),
    rule(
        "no_more_removed_than_parity",
        Directed::ManySilent,
        "no more unresponsive members are removed from the view than there are parity chunks",
    ),
    rule(
        "one_change_at_a_time",
        Directed::Changes,
        "a write's conditions are checked under a lock that excludes other changes to the key",
    ),
    rule(
        "one_chunk_a_node",
        Directed::Substitutes,
        "no two chunks of a write are placed on the same node",
    ),
    rule(
        "one_key_keeps_its_order",
        Directed::UnorderedWrites,
        "the changes of one key reach the origin in order, even if they are unordered",
    ),
    rule(
        "orphans",
        Directed::Moved,
        "chunks that were detached from an object are tracked until they are freed",
    ),
    rule(
        "own_pauses",
        Directed::FrozenProxy,
        "time for which the proxy itself was paused does not count toward members' timeouts",
    ),
    rule(
        "pages_of_one_version",
        Directed::ChangingOrigin,
        "a page is fetched only from the version of the object that its record names",
    ),
    rule(
        "parked_when_durable",
        Directed::UnloggedBackup,
        "a value is removed from the nodes only after its backup is durable in the log",
    ),
    rule(
        "past_expiry_clears_absent_key",
        Directed::RetriedChange,
        "a past expiry of an absent key is acknowledged only once no removed value can be recovered",
    ),
    rule(
        "pre_vote",
        Directed::UnheardLeader,
        "a proxy starts an election only if the members report that they have no live leader",
    ),
    rule(
        "pre_vote_at_witness",
        Directed::ColdStart,
        "a replica that has found no peer does not campaign while a leader writes to the witness",
    ),
    rule(
        "predecessors_may_reconnect",
        Directed::BrokenDrain,
        "a draining member whose link breaks may reconnect, although its successor has joined",
    ),
    rule(
        "preempted_chunks_are_dropped",
        Directed::FullPoolLeaves,
        "a preempted node does not wait with chunks that fit nowhere",
    ),
    rule(
        "promised_code_survives_host",
        Directed::BacklogGrowth,
        "the writes of a bucket that must survive a host get a code that does",
    ),
    rule(
        "protection_is_restored",
        Directed::BacklogRepair,
        "an unflushed write is spread over the remaining hosts after a repair",
    ),
    rule(
        "published_write_is_released",
        Directed::LostAfterFlush,
        "a write whose bytes are lost after its publication is read from the origin",
    ),
    rule(
        "queued_deletes_are_sent",
        Directed::QueuedDelete,
        "a member is removed for a delete only after that has been sent to it",
    ),
    rule(
        "read_errors_end",
        Directed::FullDisks,
        "read errors count as damage only if the disk has not worked in between",
    ),
    rule(
        "readmitted_after_removal",
        Directed::BackTooSoon,
        "a removed member is reconciled and readmitted only after its removal is committed",
    ),
    rule(
        "reads_are_revalidated",
        Directed::BusyOrigin,
        "a read gets only a version that the origin had at most revalidate-after earlier",
    ),
    rule(
        "reads_see_the_backlog",
        Directed::WriteBack,
        "a read gets the last unflushed write or delete of its key",
    ),
    rule(
        "reads_wait_for_the_log",
        Directed::UnloggedChange,
        "a change to a backed-up key is not visible until it is durable in the log",
    ),
    rule(
        "rebalancing_skips_silent",
        Directed::SilentTarget,
        "rebalancing starts no move from or to a member that has stopped responding",
    ),
    rule(
        "rebuilt_expiry",
        Directed::ExpiryInRepair,
        "a rebuilt chunk receives the latest expiry change before it counts toward its value",
    ),
    rule(
        "reconcile",
        Directed::MissedDelete,
        "a returning member is reconciled with the catalog before it rejoins",
    ),
    rule(
        "record_out_of_use",
        Directed::UnheardSuccessor,
        "without members, a proxy takes over only after the lease recorded in the witness expires",
    ),
    rule(
        "recovery_keeps_draining_members",
        Directed::BrokenDrainInRecovery,
        "a draining member whose link breaks may reconnect, although the catalog does not have its chunks yet",
    ),
    rule(
        "recovery_keeps_silent_members",
        Directed::SilentInRecovery,
        "an unresponsive member is not declared lost before the catalog shows which values need it",
    ),
    rule(
        "released_witness_is_taken",
        Directed::ColdStart,
        "a replica does not wait for its peers if the witness has neither a leader nor members",
    ),
    rule(
        "removal_committed",
        Directed::UnstoredRemoval,
        "a change stops waiting for a removed member only after the view without it is committed",
    ),
    rule(
        "repair_if_current",
        Directed::DeletedInRepair,
        "a repair checks that the value is still current before it completes a chunk",
    ),
    rule(
        "repeated_delete_waits_for_flush",
        Directed::RetriedDeleteAtOrigin,
        "a conditional delete waits for an earlier delete of its key that must go through",
    ),
    rule(
        "replay_confirmed",
        Directed::SweptInReplay,
        "a replay of the log is valid only if no checkpoint was written during it",
    ),
    rule(
        "resignation",
        Directed::Handover,
        "a leader that shuts down gracefully releases its lease",
    ),
    rule(
        "restore_if_current",
        Directed::ChangedInRestore,
        "a restore commits only if its value is still the current value of the key",
    ),
    rule(
        "rewrite_keeps_protection",
        Directed::BacklogDemotion,
        "no rewrite weakens the protection of an unflushed write",
    ),
    rule(
        "rewrites_take_turns",
        Directed::HalfLeave,
        "a rewrite evicts only if it still lacks room after the others have ended",
    ),
    rule(
        "risky_writes_go_through",
        Directed::BacklogOnHosts,
        "a write that would not survive a host is acknowledged only after its flush",
    ),
    rule(
        "shared_member_is_repaired",
        Directed::StrayChunk,
        "a new leader repairs a value that has two chunks on one member",
    ),
    rule(
        "short_parts_move",
        Directed::SmallValues,
        "the short last part of a large value moves to disk like the other parts",
    ),
    rule(
        "shrinking_evicts",
        Directed::BacklogResize,
        "a value that fits on no node is evicted if the successor of its own is smaller",
    ),
    rule(
        "silence_is_no_loss",
        Directed::ManySilent,
        "an unresponsive member is not declared lost while values cannot be recovered without it",
    ),
    rule(
        "silent_claims_settle",
        Directed::LateWrite,
        "the claim of a silent gateway lasts for as long as its request may reach the origin",
    ),
    rule(
        "silent_nodes_are_awaited",
        Directed::OnlyNewNodes,
        "a new leader that reaches only new nodes waits for the others until they are dead",
    ),
    rule(
        "silent_workers_are_replaced",
        Directed::FrozenWorker,
        "the leader repeats the transfers of a worker that stops reporting",
    ),
    rule(
        "sleeping_nodes_are_not_woken",
        Directed::SleepingTakeover,
        "the successor of a leader without members waits for the witness instead of waking nodes",
    ),
    rule(
        "small_values_displace_nothing",
        Directed::RandomSettings,
        "a small value takes only free space on disk",
    ),
    rule(
        "start_with_parity",
        Directed::SlowStart,
        "a write does not get less parity because nodes are still starting",
    ),
    rule(
        "stop_waits_for_flush",
        Directed::FullBacklog,
        "the last proxy flushes the backlog before it stops",
    ),
    rule(
        "stored_units_stay",
        Directed::WrongUnits,
        "a unit does not replace the one that a pending chunk has under its number",
    ),
    rule(
        "stranded_values_are_rewritten",
        Directed::HalfLeave,
        "values are re-encoded for the nodes that remain if no replacement can start",
    ),
    rule(
        "superseded_go_first",
        Directed::Covered,
        "a new link first resends the unacknowledged deletes of chunks that were overwritten in place",
    ),
    rule(
        "taken_space_costs_no_value",
        Directed::CrowdedRepair,
        "a repair evicts no value while other programs keep its class below its capacity",
    ),
    rule(
        "tickets_leave_room",
        Directed::AbandonedWrite,
        "units are sent before their reservation only to nodes that have room to spare",
    ),
    rule(
        "told_time",
        Directed::ExpiryInRepair,
        "a leader's clock never reads earlier than the time that a previous leader stored on the nodes",
    ),
    rule(
        "tombstones_stay_covered",
        Directed::Overwrite,
        "a value is not deleted, expired or evicted while earlier values of its key are still being deleted",
    ),
    rule(
        "units_are_verified",
        Directed::WrongUnits,
        "a node stores a unit only if it matches its checksum",
    ),
    rule(
        "unordered_follows_commit",
        Directed::UnorderedWrites,
        "an unordered write follows all earlier ones that are ordered",
    ),
    rule(
        "vanished_write_is_not_absent",
        Directed::LostAfterFlush,
        "a write whose head is gone does not appear deleted unless it is reported as lost",
    ),
    rule(
        "view_quorum",
        Directed::UnstoredView,
        "a view is committed only when a quorum has stored it",
    ),
    rule(
        "vote_outlasts_chunks",
        Directed::BacklogDrain,
        "a drained node exits only once a view without it is committed",
    ),
    rule(
        "voters_span_hosts",
        Directed::LargerHost,
        "a pool that must survive a host keeps a quorum of its voters on the other hosts",
    ),
    rule(
        "withdrawal_durable",
        Directed::UnloggedChange,
        "a delete or an overwrite waits until the withdrawal of the old value is durable in the log",
    ),
    rule(
        "witness_entered_late",
        Directed::WithoutWitness,
        "a leader that took over while the witness was unreachable later replaces its predecessor's record",
    ),
    rule(
        "witness_precedes_view",
        Directed::LateWitness,
        "a new leader registers at the witness before it sends a view, and waits for it if it has no majority",
    ),
    rule(
        "writes_are_adopted",
        Directed::Uncommitted,
        "a new leader commits the values that a front uploaded under the previous leader",
    ),
];
