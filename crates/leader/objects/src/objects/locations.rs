//! Says where the chunks of objects are and should be, and records their moves.

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_erasure::Code;
use infinicache_host::boxed;
use infinicache_keys::role::ObjectKey;
use infinicache_pool::Member;
use infinicache_wire::NodeClass;

use super::{Objects, copies::is_expendable, placement::Survive};
use crate::{
    capacity::Share,
    hosts::protection::Protection,
    object::{ChunkReclaimer, Object},
};

impl Objects {
    /// Derives the role of a stored key.
    pub fn classify<'a>(&self, key: &'a [u8]) -> ObjectKey<'a> {
        self.shared.metadata.classify(key)
    }

    /// Returns the classes that can hold values, fastest first: memory, and those with enough nodes
    /// for full parity.
    pub fn classes(&self) -> Vec<NodeClass> {
        self.shared.writes.placement.classes()
    }

    /// Returns the classes to try for `key`, in order: the preferred one, the slower ones, then the
    /// faster ones.
    pub fn classes_for(&self, key: &[u8]) -> Vec<NodeClass> {
        self.shared.writes.placement.classes_for(key)
    }

    /// Returns the code for a value of `key` in a pool of full width.
    pub fn full_code(&self, key: ObjectKey<'_>, size: Option<u64>) -> Code {
        self.shared.writes.placement.full_code(key, size)
    }

    /// Returns the code for a value of `key`, narrowed to the available nodes and hosts of `class`.
    pub fn code_for(
        &self,
        key: ObjectKey<'_>,
        class: NodeClass,
        size: Option<u64>,
    ) -> Result<Code, Error> {
        self.shared.writes.placement.code_for(key, class, size)
    }

    /// Returns whether at least `nodes` nodes of `class` have `bytes` free.
    pub fn has_free_space(&self, class: NodeClass, nodes: usize, bytes: u64) -> bool {
        self.shared
            .writes
            .placement
            .has_free_space(class, nodes, bytes)
    }

    /// Finds `width` members on nodes other than `holders` and `avoided`, waking nodes if necessary.
    /// The holders count toward the spread over hosts and zones.
    #[boxed]
    pub async fn place(
        &self,
        class: NodeClass,
        width: usize,
        parity: usize,
        holders: &[usize],
        avoided: &[usize],
    ) -> Result<Vec<Arc<Member>>, Error> {
        self.shared
            .writes
            .placement
            .place(class, width, parity, holders, avoided)
            .await
    }

    /// Picks one of the `members` that match `is_wanted`, for a chunk of a value whose other chunks
    /// are on `others`. Returns `None` if that would worsen the spread over hosts and zones.
    pub fn choose<'a>(
        &self,
        members: &[&'a Arc<Member>],
        is_wanted: impl Fn(&Member) -> bool,
        others: &[Arc<Member>],
        parity: usize,
    ) -> Option<&'a Arc<Member>> {
        self.shared
            .writes
            .placement
            .choose(members, is_wanted, others, parity)
    }

    /// Wakes enough nodes for `bytes` of values like `key`. Returns how many of them are awake.
    pub async fn warm(&self, key: &[u8], bytes: u64) -> Result<usize, Error> {
        self.shared.writes.placement.warm(key, bytes).await
    }

    /// Returns what the value of a stored key must survive.
    pub fn must_survive(&self, key: ObjectKey<'_>) -> Survive {
        self.shared.writes.placement.must_survive(key)
    }

    /// Returns the protection that `object` must keep because a journal lists it, if any.
    pub fn promise(&self, object: &Object) -> Option<Protection> {
        self.shared.writes.placement.promise(object)
    }

    /// Returns the best protection that a rewrite in `class` may give.
    pub fn attainable(&self, class: NodeClass) -> Protection {
        self.shared.writes.placement.attainable(class)
    }

    /// Returns the number of nodes of `class` that work, or are expected to wake.
    pub fn healthy_nodes(&self, class: NodeClass) -> usize {
        self.shared.writes.placement.healthy_nodes(class)
    }

    /// Returns the class of the members that hold `object`, or memory if none does.
    pub fn class_of(&self, object: &Object) -> NodeClass {
        self.shared.holders.class_of(object)
    }

    /// Returns whether `object` has less parity than the pool's code, and should get more.
    pub fn has_reduced_parity(&self, object: &Object) -> bool {
        self.shared.holders.has_reduced_parity(object)
    }

    /// Returns how many host failures `object` survives, or `None` if its loss would not matter.
    /// Chunks on unknown hosts count as lost.
    pub fn host_losses(&self, object: &Object) -> Option<usize> {
        self.shared.holders.host_losses(object)
    }

    /// Returns whether an owner promises any protection to the writers of a stored key.
    pub fn has_promise(&self, key: &[u8]) -> bool {
        self.shared
            .metadata
            .owners
            .promise(self.classify(key))
            .is_some()
    }

    /// Returns whether `object` is a small page that is fetched again instead of being repaired.
    pub fn is_expendable(&self, object: &Object) -> bool {
        is_expendable(&self.shared.metadata, object)
    }

    /// Reserves `bytes` on each member if all have that much free. Returns whether it did.
    pub fn reserve_free(&self, members: &[Arc<Member>], bytes: u64) -> bool {
        self.shared
            .writes
            .reservations
            .reserve_unused(members, bytes)
    }

    /// Reserves space for chunks of an existing object, evicting others if necessary.
    #[boxed]
    pub async fn reserve_for_object(&self, object: &Object, shares: &[Share]) -> Result<(), Error> {
        self.shared
            .writes
            .reservations
            .reserve_for_object(object, shares)
            .await
    }

    /// Registers a chunk that was sent to `target`, or frees it if it is incomplete or no longer
    /// needed. Returns whether it was registered.
    #[boxed]
    pub async fn register_or_free(
        &self,
        object: &Arc<Object>,
        index: usize,
        target: &Member,
        is_complete: bool,
    ) -> bool {
        target.memory.count_chunk(true);
        let registered = is_complete
            && self
                .shared
                .holders
                .install_rebuilt(object, index, target)
                .await;
        if !registered {
            let bytes = object.footprint(index);
            let chunk = object.chunk(index);
            self.shared.reclaimer.abandon(chunk, target.id, bytes);
        }
        registered
    }
}
