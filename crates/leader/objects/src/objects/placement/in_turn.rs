//! Places the pages or parts of one object on all nodes in turn.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use infinicache_engine::{Code, placement::place_in_turn};
use infinicache_keys::{page_key, role::ObjectKey};
use infinicache_pool::Member;
use infinicache_wire::NodeClass;

use super::{Placement, Survive};
use crate::hosts::protection::Protection;

/// The place of an extent among those of its object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    object: u64,
    number: u64,
}

impl Position {
    /// Returns the position in the stored key of a page.
    pub(crate) fn of_page(key: &[u8]) -> Option<Self> {
        let (owner, _, number) = page_key::decode(key)?;
        Some(Self::new(&owner, number))
    }

    /// Returns the position in the stored key of a part, which ends with its number.
    pub(crate) fn of_part(key: &[u8]) -> Option<Self> {
        let digits = key
            .iter()
            .rev()
            .take_while(|byte| byte.is_ascii_digit())
            .count();
        let (upload, number) = key.split_at(key.len() - digits);
        Some(Self::new(
            upload,
            str::from_utf8(number).ok()?.parse().ok()?,
        ))
    }

    fn new(object: &[u8], number: u64) -> Self {
        Self {
            object: BuildHasherDefault::<DefaultHasher>::new().hash_one(object),
            number,
        }
    }
}

impl Placement {
    /// Returns the code and members for the extent `key`, or `None` if any of them would be asleep, slow or
    /// nearly full. Free memory then matters more than bandwidth.
    pub(crate) fn in_turn(
        &self,
        key: ObjectKey<'_>,
        size: Option<u64>,
        class: NodeClass,
        position: Position,
    ) -> Option<(Code, Vec<Arc<Member>>)> {
        let code = self.within_width(self.full_code(key, size), class);
        let usable = self.nodes.availability().usable_in(class);
        let candidates = Vec::from_iter(usable.iter().map(|node| self.candidate(node)));
        let drawn = place_in_turn(&candidates, code, position.object, position.number)?;
        let ready = |index: usize| {
            let member = usable[index]
                .member
                .as_ref()
                .filter(|_| candidates[index].rank == 0)?;
            self.nodes
                .availability()
                .ready(member.id, infinicache_host::clock::now())
        };
        let members: Vec<_> = drawn.into_iter().map(ready).collect::<Option<_>>()?;
        let is_protected = self.must_survive(key) == Survive::Nodes
            || Protection::on(&members, code).survives_host;
        is_protected.then_some((code, members))
    }
}
