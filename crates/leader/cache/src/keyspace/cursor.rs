//! Cursors for scanning keys, which stay valid across a change of leader.

/// Returns the position at which a scan continues.
///
/// Positions are specific to a leader, so a cursor from another leader restarts the scan. Its
/// client may see keys twice, but misses none.
///
/// ```text
///   52          32 31              0
///   +-------------+----------------+
///   |    epoch    |    position    |    0 at the beginning and the end
///   +-------------+----------------+
/// ```
pub(super) fn position_of(cursor: u64, epoch: u64) -> u64 {
    let position = cursor & POSITION_MASK;
    if cursor_of(position, epoch) == cursor {
        position
    } else {
        0
    }
}

/// Returns the cursor for a position. It has at most 53 bits, so it is exact as an `f64`.
pub(super) fn cursor_of(position: u64, epoch: u64) -> u64 {
    // Without its random low bits an epoch is a timestamp, whose low bits differ between leaders.
    let epoch = (epoch >> 16) & 0x1f_ffff;
    if position == 0 {
        0
    } else {
        epoch << 32 | position & POSITION_MASK
    }
}

/// The bits of a cursor that hold the position.
const POSITION_MASK: u64 = 0xffff_ffff;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_from_another_leader_restarts_the_scan() {
        let [one, other] = [5 << 16 | 1, 6 << 16 | 1];
        for at in [0, 1, 1_000_000] {
            let cursor = cursor_of(at, one);
            assert_eq!(
                (position_of(cursor, one), position_of(cursor, other)),
                (at, 0)
            );
            assert!(cursor < 1 << 53);
        }
        assert_eq!(position_of(7, one), 0);
    }
}
