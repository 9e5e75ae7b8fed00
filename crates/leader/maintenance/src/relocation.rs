//! The one operation that moves an object: to other members, another class or another code.
//!
//! It first looks for free space. Only if there is none does it evict, and only what its [`Cause`] allows. The object stays
//! readable throughout, and is unchanged if the move fails.
//!
//! - `chunks`: copies or rebuilds single chunks;
//! - `rewrite`: writes the whole object again.

mod chunks;
mod rewrite;

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_host::{boxed, fail_point};
use infinicache_objects::{MayEvict, Migration, Object, Share};
use infinicache_pool::Member;
use infinicache_wire::NodeClass;

use crate::{cause::Cause, maintenance::Maintenance};

/// Where an object moves.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'a> {
    /// Nodes of this class, with the widest code that they allow.
    Class(NodeClass),
    /// A new member for each of these chunks, by index. The caller must have the object from the repair queue.
    Members(&'a [(usize, Arc<Member>)]),
}

/// The result of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Moved {
    /// A new object with the same version has replaced it.
    Rewritten,
    /// Its old holder has copied the one chunk.
    Copied,
    /// The chunks with these indexes were rebuilt from the others. There is at least one.
    Rebuilt(Vec<usize>),
    /// It was replaced or removed meanwhile.
    Gone,
}

impl Maintenance {
    /// Moves `object` to `destination`. If that is full, it may be rewritten in another class instead.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if the destination lacks room, and `cause` allows too little to be evicted. Also fails if the
    /// object cannot be read or written, or would lose parity.
    #[boxed]
    pub(crate) async fn relocate(
        &self,
        object: &Arc<Object>,
        destination: Destination<'_>,
        cause: Cause,
    ) -> Result<Moved, Error> {
        if object.is_dead() {
            return Ok(Moved::Gone);
        }
        let loss = self.objects.loss(object);
        let mut may_evict = cause.may_evict(loss);
        let is_forced = may_evict.includes_only_copies();
        let attempt = |may_evict| self.attempt(object, destination, may_evict, is_forced);
        let moved = match attempt(MayEvict::Nothing).await {
            Err(Error::OutOfMemory(_)) if may_evict != MayEvict::Nothing => {
                // The next attempt can choose the new nodes, so this one does not wait for them. An object that leaves
                // another class cannot wait at all, because that class is being removed.
                if cause == Cause::Repair
                    && self.objects.class_of(object).is_memory()
                    && self.growth.grows_for_repair()
                {
                    return Err(Error::OutOfMemory("waiting for the pool to grow".into()));
                }
                if is_forced && let Some(moved) = self.spare_values(object, destination).await {
                    return Ok(moved);
                }
                // Demotion may have moved it while this waited.
                if object.is_dead() {
                    return Ok(Moved::Gone);
                }
                if self.is_space_taken(self.objects.class_of(object)) {
                    may_evict = may_evict.min(cause.while_space_is_taken().may_evict(loss));
                }
                attempt(may_evict).await?
            }
            moved => moved?,
        };
        match moved {
            Some(moved) => Ok(moved),
            None if object.is_dead() => Ok(Moved::Gone),
            None => Err(Error::Unreachable("the object could not be moved".into())),
        }
    }

    /// Returns whether a node of `class` refuses writes, or has lost capacity to other programs.
    pub(crate) fn is_space_taken(&self, class: NodeClass) -> bool {
        let is_short = |member: &Arc<Member>| {
            member.class == class
                && (member.refuses_writes()
                    || member.memory.capacity() < member.memory.configured())
        };
        self.nodes.members().all().iter().any(is_short) && !fail_point("taken_space_costs_no_value")
    }

    /// Tries to move an object without evicting a value: from memory to a slower class, and from a full disk to the place
    /// of colder copies or to free memory.
    ///
    /// One class can be full while another is empty. Without this, each node that leaves would cost values that exist
    /// nowhere else, although the cache has room for them.
    async fn spare_values(
        &self,
        object: &Arc<Object>,
        destination: Destination<'_>,
    ) -> Option<Moved> {
        let own = self.objects.class_of(object);
        let changes_class = matches!(destination, Destination::Class(class) if class != own);
        if changes_class || object.is_dead() || fail_point("moves_use_other_classes") {
            return None;
        }
        let places = if own.is_memory() {
            let classes = self.placement.classes_for(object.key()).into_iter();
            let slower = classes.filter(|class| !class.is_memory());
            Vec::from_iter(slower.map(|class| (Destination::Class(class), MayEvict::ColderCopies)))
        } else {
            vec![
                (destination, MayEvict::ColderCopies),
                (Destination::Class(NodeClass::Memory), MayEvict::Nothing),
            ]
        };
        for (destination, may_evict) in places {
            if let Ok(Some(moved)) = self.attempt(object, destination, may_evict, true).await {
                return Some(moved);
            }
        }
        None
    }

    /// Returns `None` if nothing has moved, although nothing has failed.
    async fn attempt(
        &self,
        object: &Arc<Object>,
        destination: Destination<'_>,
        may_evict: MayEvict,
        is_forced: bool,
    ) -> Result<Option<Moved>, Error> {
        let targets = match destination {
            Destination::Members(targets) => targets,
            Destination::Class(class) => {
                let migration = Migration {
                    class,
                    may_evict,
                    is_forced,
                };
                let is_rewritten = rewrite::run(self, object, migration).await?;
                return Ok(is_rewritten.then_some(Moved::Rewritten));
            }
        };
        let share = |(index, target): &(usize, Arc<Member>)| {
            Share::whole(target.clone(), object.footprint(*index))
        };
        let shares = Vec::from_iter(targets.iter().map(share));
        let reserving = self.chunks.reserve_for_object(object, &shares, may_evict);
        reserving.await?;
        if let [(index, target)] = targets
            && let Some(is_registered) = chunks::copy(self, object, *index, target).await
        {
            return Ok(is_registered.then_some(Moved::Copied));
        }
        let rebuilt = chunks::rebuild(self, object, targets).await?;
        Ok((!rebuilt.is_empty()).then_some(Moved::Rebuilt(rebuilt)))
    }
}

#[cfg(test)]
mod tests;
