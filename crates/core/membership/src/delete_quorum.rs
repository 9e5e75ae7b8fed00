//! Decides when a delete or an expiry change is durable.
//!
//! A value can be recovered as long as k of its chunks exist. A delete may therefore be
//! acknowledged once fewer than k chunks remain on current or potential members, and an expiry
//! change once fewer than k still have the old expiry. An unresponsive member is removed from the
//! view, after which its chunk no longer counts.

/// Members that have not acknowledged a change yet.
#[derive(Clone, Debug)]
pub struct DeleteQuorum<M> {
    /// The number of chunks required to recover the value (k).
    data: usize,
    pending: Vec<(u8, M)>,
}

impl<M: Copy + PartialEq> DeleteQuorum<M> {
    /// Tracks a change that each of `holders` must apply to its chunk. `data` is the value's k.
    pub fn new(data: usize, holders: impl IntoIterator<Item = (u8, M)>) -> Self {
        Self {
            data,
            pending: holders.into_iter().collect(),
        }
    }

    /// Records that a member applied the change to its chunk.
    pub fn acknowledged(&mut self, index: u8, member: M) {
        self.pending.retain(|it| *it != (index, member));
    }

    /// Returns whether the old state is unrecoverable from the holders that `may_be_member`.
    pub fn is_reached(&self, may_be_member: impl Fn(M) -> bool) -> bool {
        if self.pending.len() < self.data {
            return true;
        }
        let left = self
            .pending
            .iter()
            .filter(|(_, member)| may_be_member(*member));
        let mut indexes: Vec<u8> = left.map(|(index, _)| *index).collect();
        indexes.sort_unstable();
        indexes.dedup();
        indexes.len() < self.data
    }

    /// Returns whether every holder must acknowledge, because each has a full copy.
    pub fn needs_all(&self) -> bool {
        self.data == 1
    }

    /// Returns the chunk indexes and members that have not acknowledged.
    pub fn outstanding(&self) -> impl Iterator<Item = (u8, M)> {
        self.pending.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the quorum for a 3+2 value on members 0 to 4.
    fn quorum() -> DeleteQuorum<u32> {
        DeleteQuorum::new(3, (0..5).map(|index| (index, u32::from(index))))
    }

    #[test]
    fn reached_when_fewer_than_k_chunks_remain() {
        let mut quorum = quorum();
        for index in 0..3 {
            assert!(!quorum.is_reached(|_| true));
            quorum.acknowledged(index, u32::from(index));
        }
        assert!(quorum.is_reached(|_| true));
        assert_eq!(quorum.outstanding().count(), 2);
    }

    #[test]
    fn non_members_need_not_acknowledge() {
        let mut quorum = quorum();
        quorum.acknowledged(0, 0);
        assert!(!quorum.is_reached(|member| member != 4));
        assert!(quorum.is_reached(|member| member < 3));
    }

    #[test]
    fn duplicate_holders_count_as_one_chunk() {
        let mut quorum = DeleteQuorum::new(2, [(0, 1), (0, 2), (1, 3)]);
        quorum.acknowledged(0, 1);
        assert!(!quorum.is_reached(|_| true));
        quorum.acknowledged(0, 2);
        assert!(quorum.is_reached(|_| true));
    }

    #[test]
    fn ack_from_wrong_member_is_ignored() {
        let mut quorum = quorum();
        quorum.acknowledged(0, 4);
        assert_eq!(quorum.outstanding().count(), 5);
    }
}
