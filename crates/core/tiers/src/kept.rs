//! The limit on pins and on quotas with `evict=never`.

use infinicache_erasure::Code;

/// The percentage of the nodes' space that counts, because they fill unevenly and repair needs some.
const USABLE_PERCENT: u64 = 90;

/// Returns how many bytes of large values fit on nodes with these `capacities`, after as many of
/// the largest are lost as `code` has parity. One node always remains.
pub fn room(mut capacities: Vec<u64>, code: Code) -> u64 {
    capacities.sort_unstable();
    capacities.truncate(capacities.len().saturating_sub(code.parity()).max(1));
    room_without_losses(&capacities, code)
}

/// Returns how many bytes of large values fit on nodes with these `capacities`.
pub fn room_without_losses(capacities: &[u64], code: Code) -> u64 {
    let raw = capacities.iter().sum::<u64>() / 100 * USABLE_PERCENT;
    code.for_nodes(capacities.len())
        .map_or(0, |it| without_parity(raw, it))
}

/// Returns how many of `raw` bytes of chunks are data.
pub fn without_parity(raw: u64, code: Code) -> u64 {
    raw / code.width() as u64 * code.data() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_that_of_the_nodes_that_remain() {
        let code = |data, parity| Code::new(data, parity).unwrap();
        assert_eq!(room(vec![1000; 14], code(10, 2)), 9000);
        // Ten nodes remain, for the code 8+2.
        assert_eq!(room(vec![1000; 12], code(10, 2)), 7200);
        assert_eq!(room(vec![9000, 1000, 9000], code(1, 2)), 900);
        assert_eq!(room(vec![1000], code(1, 2)), 900);
        assert_eq!(room(Vec::new(), code(1, 2)), 0);
    }
}
