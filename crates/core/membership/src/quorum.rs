//! Quorum sizes for storing a view, reading it, and fencing a previous leader.

/// Returns how many of `members` must store a view to commit it: a majority, and more than `parity`
/// so that the view survives that many losses.
pub fn write_quorum(members: usize, parity: usize) -> usize {
    majority(members).max((parity + 1).min(members))
}

/// Returns how many of `members` must reply to overlap with every [`write_quorum`].
pub fn read_quorum(members: usize, parity: usize) -> usize {
    match members {
        0 => 0,
        _ => members - write_quorum(members, parity) + 1,
    }
}

/// Returns how many of `members` must reject a previous leader to deny it a lease.
pub fn fence(members: usize) -> usize {
    match members {
        0 => 0,
        _ => members - majority(members) + 1,
    }
}

/// Returns the smallest majority of `members`, or 0 if there are none.
pub fn majority(members: usize) -> usize {
    match members {
        0 => 0,
        members => members / 2 + 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_overlap_and_exceed_parity() {
        for parity in 0..5 {
            for members in 1..40 {
                let (write, read) = (write_quorum(members, parity), read_quorum(members, parity));
                assert!(write <= members && read <= members);
                assert!(write + read > members, "quorums should overlap");
                assert!(write > parity.min(members - 1));
                assert!(members - fence(members) < majority(members));
            }
        }
        assert_eq!((write_quorum(0, 2), read_quorum(0, 2)), (0, 0));
        assert_eq!((write_quorum(14, 2), read_quorum(14, 2)), (8, 7));
        assert_eq!((write_quorum(3, 2), read_quorum(3, 2)), (3, 1));
        assert_eq!((fence(0), fence(3), fence(14)), (0, 2, 7));
    }
}
