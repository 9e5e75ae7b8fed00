//! Cursors for scanning keys, which stay valid across a change of leader.

/// Where a scan goes on. Places are those of a run, so a cursor of another one begins anew: its client
/// meets keys twice, and misses none.
///
/// ```text
///   52          32 31              0
///   +-------------+----------------+
///   |     run     |     place      |    0 at the beginning and the end
///   +-------------+----------------+
/// ```
pub(super) fn place(cursor: u64, run: u64) -> u64 {
    let place = cursor & PLACE;
    if cursor_of(place, run) == cursor {
        place
    } else {
        0
    }
}

/// The cursor for a place. It fits the numbers of every language.
pub(super) fn cursor_of(place: u64, run: u64) -> u64 {
    // Without its random bits an epoch is a time, which other runs have other parts of.
    let run = (run >> 16) & 0x1f_ffff;
    if place == 0 {
        0
    } else {
        run << 32 | place & PLACE
    }
}

/// The bits of a cursor that are a place.
const PLACE: u64 = 0xffff_ffff;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_of_another_run_begins_anew() {
        let [one, other] = [5 << 16 | 1, 6 << 16 | 1];
        for at in [0, 1, 1_000_000] {
            let cursor = cursor_of(at, one);
            assert_eq!((place(cursor, one), place(cursor, other)), (at, 0));
            assert!(cursor < 1 << 53);
        }
        assert_eq!(place(7, one), 0);
    }
}
