//! What clients take in memory, all together: the arguments of their commands, and large replies
//! that are not sent yet.
//!
//! An argument costs more than its bytes: an empty one takes six in the stream, and ten times as
//! many once it is read. So each is counted with its place, as it comes; what is announced is no
//! claim.
//!
//! What is kept for [small](SMALL) claims stays theirs, however much large ones take: so a few
//! clients that send much cannot keep the others from going on.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;

/// Bytes that all clients may take.
const CAPACITY: usize = 160 << 20;

/// Those of them that large claims may take.
const LARGE_CAPACITY: usize = 128 << 20;

/// Bytes that one claim may take: more than a million short arguments do, and a million is what a
/// command may have.
pub const CLAIM_MAX: usize = 96 << 20;

/// What an argument counts for besides its bytes: a [`Bytes`] in a list that grows to
/// twice its length. An element of a reply counts for as much.
pub const ITEM_COST: usize = 64;

/// What a small claim takes at most: a value that is not streamed, or a thousand keys.
const SMALL: usize = 80 << 10;

/// What is claimed at once, so that few commands have to. What is less is not counted at all: it is
/// what one read brings.
const STEP: usize = 16 << 10;

/// Bytes that arguments count for.
pub fn cost(args: &[Bytes]) -> usize {
    args.iter().map(|arg| ITEM_COST + arg.len()).sum()
}

/// The memory for all clients. Clones are handles to the same.
#[derive(Clone, Debug, Default)]
pub struct ClientMemory(Arc<AtomicUsize>);

impl ClientMemory {
    /// Bytes that are taken now.
    pub fn used(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// What the peer of a connection may send.
#[derive(Debug, Default)]
pub struct PeerLimits {
    /// Where its arguments take their memory from.
    pub memory: ClientMemory,
    /// Whether it has yet to say who it is: until then it may send little.
    pub is_unknown: bool,
    /// Whether it may send values by reference.
    pub may_refer: bool,
}

/// What something of a client takes, until this is dropped.
#[derive(Debug, Default)]
pub struct MemoryClaim {
    /// None while it is nothing, as it is for most commands.
    memory: Option<ClientMemory>,
    bytes: usize,
}

impl MemoryClaim {
    /// Takes what is lacking to so many bytes; whether there was as much.
    pub fn cover(&mut self, memory: &ClientMemory, bytes: usize) -> bool {
        if bytes <= self.bytes + STEP {
            return true;
        }
        let wanted = bytes.next_multiple_of(STEP);
        let more = wanted - self.bytes;
        let used = memory.0.fetch_add(more, Relaxed) + more;
        let capacity = if wanted <= SMALL {
            CAPACITY
        } else {
            LARGE_CAPACITY
        };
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
    fn clients_that_send_much_leave_room_for_small_commands() {
        let memory = ClientMemory::default();
        let mut claims = vec![MemoryClaim::default()];
        assert!(!claims[0].cover(&memory, CLAIM_MAX + 1));
        assert_eq!(memory.used(), 0);
        assert!(claims[0].cover(&memory, CLAIM_MAX));
        for _ in 0..400 {
            let mut greedy = MemoryClaim::default();
            while greedy.bytes < 1 << 20 && greedy.cover(&memory, greedy.bytes + 2 * STEP) {}
            assert!(greedy.bytes + 2 * STEP > SMALL);
            claims.push(greedy);
        }
        assert!(memory.used() <= CAPACITY);
        drop(claims);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn what_one_read_brings_is_not_counted() {
        let memory = ClientMemory::default();
        let mut claim = MemoryClaim::default();
        assert!(claim.cover(&memory, STEP));
        assert_eq!(memory.used(), 0);
        assert!(claim.cover(&memory, STEP + 1));
        assert_eq!(memory.used(), 2 * STEP);
        drop(claim);
        assert_eq!(memory.used(), 0);
    }
}
