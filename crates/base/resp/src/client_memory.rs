//! The memory budget shared by all clients, for command arguments and large unsent replies.
//!
//! An argument costs more than its length: an empty one is six bytes on the wire, but ten times
//! that once parsed. Each is therefore counted with its overhead as it arrives. A declared length
//! alone claims nothing.
//!
//! Part of the budget is reserved for [small](MAX_SMALL_CLAIM) claims, so that a few clients with
//! large requests cannot starve the others.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;

/// The total budget in bytes.
const CAPACITY: usize = 160 << 20;

/// The part of the budget that large claims may use.
const LARGE_CAPACITY: usize = 128 << 20;

/// Maximum size of one claim in bytes. It is enough for a million short arguments, the limit for
/// one command.
pub const CLAIM_MAX: usize = 96 << 20;

/// The overhead of an argument or reply element in bytes: a [`Bytes`] in a vector whose capacity
/// may be twice its length.
pub const ITEM_COST: usize = 64;

/// Maximum size of a small claim: enough for a value that is not streamed, or a thousand keys.
const MAX_SMALL_CLAIM: usize = 80 << 10;

/// The granularity of claims. Amounts up to this, the size of one read, are not counted, so most
/// commands claim nothing.
const STEP: usize = 16 << 10;

/// Returns the bytes that `args` count against the budget.
pub fn cost(args: &[Bytes]) -> usize {
    args.iter().map(|arg| ITEM_COST + arg.len()).sum()
}

/// The memory budget of all clients. Clones share the budget.
#[derive(Clone, Debug, Default)]
pub struct ClientMemory(Arc<AtomicUsize>);

impl ClientMemory {
    /// Returns the bytes currently claimed.
    pub fn used(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// The limits on a peer's requests.
#[derive(Debug, Default)]
pub struct PeerLimits {
    /// The budget that the peer's arguments count against.
    pub memory: ClientMemory,
    /// True until the peer authenticates. Until then it may only send small commands.
    pub is_unauthenticated: bool,
    /// True if the peer may send values by reference.
    pub allows_references: bool,
}

/// A share of the [`ClientMemory`] budget, released on drop.
#[derive(Debug, Default)]
pub struct MemoryClaim {
    /// `None` while nothing is claimed, as for most commands.
    memory: Option<ClientMemory>,
    bytes: usize,
}

impl MemoryClaim {
    /// Grows the claim to cover `bytes`. Returns `false` if the budget does not allow it.
    pub fn grow_to(&mut self, memory: &ClientMemory, bytes: usize) -> bool {
        let capacity = if bytes <= MAX_SMALL_CLAIM {
            CAPACITY
        } else {
            LARGE_CAPACITY
        };
        self.grow_within(memory, bytes, capacity)
    }

    /// Like [`Self::grow_to`], for memory that only saves time. Leaves room for the largest claim.
    pub fn grow_if_spare(&mut self, memory: &ClientMemory, bytes: usize) -> bool {
        self.grow_within(memory, bytes, LARGE_CAPACITY - CLAIM_MAX)
    }

    fn grow_within(&mut self, memory: &ClientMemory, bytes: usize, capacity: usize) -> bool {
        if bytes <= self.bytes + STEP {
            return true;
        }
        let wanted = bytes.next_multiple_of(STEP);
        let more = wanted - self.bytes;
        let used = memory.0.fetch_add(more, Relaxed) + more;
        let fits = wanted <= CLAIM_MAX && used <= capacity;
        if fits {
            self.bytes = wanted;
            self.memory.get_or_insert_with(|| memory.clone());
        } else {
            memory.0.fetch_sub(more, Relaxed);
        }
        fits
    }
}

impl Drop for MemoryClaim {
    fn drop(&mut self) {
        if let Some(memory) = &self.memory {
            memory.0.fetch_sub(self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_claims_leave_space_for_the_largest_one() {
        let memory = ClientMemory::default();
        let mut spare = MemoryClaim::default();
        while spare.grow_if_spare(&memory, spare.bytes + 2 * STEP) {}
        assert!(memory.used() > 0);
        assert!(MemoryClaim::default().grow_to(&memory, CLAIM_MAX));
    }

    #[test]
    fn large_claims_leave_space_for_small_ones() {
        let memory = ClientMemory::default();
        let mut claims = vec![MemoryClaim::default()];
        assert!(!claims[0].grow_to(&memory, CLAIM_MAX + 1));
        assert_eq!(memory.used(), 0);
        assert!(claims[0].grow_to(&memory, CLAIM_MAX));
        for _ in 0..400 {
            let mut greedy = MemoryClaim::default();
            while greedy.bytes < 1 << 20 && greedy.grow_to(&memory, greedy.bytes + 2 * STEP) {}
            assert!(greedy.bytes + 2 * STEP > MAX_SMALL_CLAIM);
            claims.push(greedy);
        }
        assert!(memory.used() <= CAPACITY);
        drop(claims);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn claims_up_to_one_read_are_not_counted() {
        let memory = ClientMemory::default();
        let mut claim = MemoryClaim::default();
        assert!(claim.grow_to(&memory, STEP));
        assert_eq!(memory.used(), 0);
        assert!(claim.grow_to(&memory, STEP + 1));
        assert_eq!(memory.used(), 2 * STEP);
        drop(claim);
        assert_eq!(memory.used(), 0);
    }
}
