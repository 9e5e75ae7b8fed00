//! Chooses the nodes that store an object's chunks.
//!
//! Nodes are drawn at random, weighted by free memory, to balance load and usage. An object
//! survives the loss of a host or zone that holds at most p of its chunks, so none gets more than
//! that if there are enough hosts or zones. Otherwise chunks are spread in proportion to free
//! memory only. Hosts with similar free memory get equally many chunks, even if that is below p.

use std::cmp::Ordering;

use infinicache_erasure::Code;
use infinicache_host::hash::IdMap;

/// A node that chunks can be placed on.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// The node's host (a failure domain), or empty if unknown.
    pub host: String,
    /// The node's zone (a failure domain), or empty if unknown.
    pub zone: String,
    /// Free memory in bytes.
    pub free: u64,
    /// Lower ranks are preferred, for example awake nodes over sleeping ones.
    pub rank: u8,
}

/// Returns the indexes of `width` distinct candidates, or `None` if there are too few.
///
/// `existing` lists the nodes that hold the object's other chunks, which count toward the limits on
/// failure domains. The result is in chunk order, and is deterministic for a given `seed`.
///
/// # Guarantees
///
/// No host gets more than p chunks if there are enough candidates with known hosts, and neither
/// does any zone if there are enough for both limits. Meeting these limits is the only reason to
/// prefer a candidate of a higher rank.
pub fn place(
    candidates: &[Candidate],
    existing: &[Candidate],
    width: usize,
    parity: usize,
    seed: u64,
) -> Option<Vec<usize>> {
    select(candidates, draw(candidates, seed), existing, width, parity)
}

/// Like [`place`], for extent `number` of the object that `seed` stands for. The data chunks of consecutive
/// extents take turns on the candidates of rank 0, so the readers of any few extents use all nodes evenly.
/// With random draws, the busiest of 64 nodes would have twice its share of each GiB.
pub fn place_in_turn(
    candidates: &[Candidate],
    code: Code,
    seed: u64,
    number: u64,
) -> Option<Vec<usize>> {
    let preferred = candidates
        .iter()
        .filter(|candidate| candidate.rank == 0)
        .count() as u64;
    // Each round has another order, so that no node always has the same neighbours.
    let mut random = seed ^ number.checked_div(preferred)?;
    let mut drawn = Vec::from_iter(0..candidates.len());
    drawn.sort_by_cached_key(|&index| (candidates[index].rank, next_random(&mut random)));
    let start = |turn: u64| turn * code.data() as u64 % preferred;
    let turn = number % preferred;
    // Move on by one whenever the starts would repeat, or the same few nodes would get all parity.
    let repeats = (1..=turn).filter(|&earlier| start(earlier) == 0).count() as u64;
    let first = (start(turn) + repeats) % preferred;
    drawn[..preferred as usize].rotate_left(first as usize);
    select(candidates, drawn, &[], code.width(), code.parity())
}

/// Takes the first of the `drawn` candidates that the limits on failure domains allow.
fn select(
    candidates: &[Candidate],
    drawn: Vec<usize>,
    existing: &[Candidate],
    width: usize,
    parity: usize,
) -> Option<Vec<usize>> {
    if candidates.len() < width {
        return None;
    }
    let placement = Placement {
        candidates,
        drawn,
        existing,
        width,
        domains: [
            Domains::new(candidates, existing, |node| &node.host),
            Domains::new(candidates, existing, |node| &node.zone),
        ],
    };
    let [host, zone] = [HOST, ZONE].map(|kind| placement.bound(kind, parity.max(1)));
    let bounds = [[host, zone], [host, None], [None, None]];
    let ([host, zone], placed) = bounds
        .into_iter()
        .find_map(|bounds| Some((bounds, placement.within(bounds)?)))?;
    let tighter = host.and_then(|most| placement.below(most, zone, placement.rank(&placed)));
    Some(tighter.unwrap_or(placed))
}

/// The kinds of failure domains, as indexes of [`Placement::domains`].
const HOST: usize = 0;
const ZONE: usize = 1;

/// The number of the domain of nodes that name none.
const UNKNOWN: usize = 0;

/// The hosts or the zones of the nodes, as small numbers. A write looks each one up many times.
struct Domains {
    of_candidates: Vec<usize>,
    of_existing: Vec<usize>,
    count: usize,
}

impl Domains {
    fn new<'a>(
        candidates: &'a [Candidate],
        existing: &'a [Candidate],
        name_of: fn(&Candidate) -> &str,
    ) -> Self {
        let mut numbers: IdMap<&str, usize> = IdMap::default();
        let mut number_of = |node: &'a Candidate| match name_of(node) {
            "" => UNKNOWN,
            name => {
                let next = numbers.len() + 1;
                *numbers.entry(name).or_insert(next)
            }
        };
        Self {
            of_candidates: candidates.iter().map(&mut number_of).collect(),
            of_existing: existing.iter().map(&mut number_of).collect(),
            count: numbers.len() + 1,
        }
    }
}

/// The limit on an object's chunks in one failure domain.
enum Limit<'a> {
    Any,
    /// A fixed maximum. An unknown domain is treated as full.
    Bound(usize),
    /// For nodes of `rank`, the domain's entry in `of` plus `more`. Lower ranks are unlimited, and
    /// higher ranks are excluded.
    Quota {
        of: &'a [usize],
        more: usize,
        rank: u8,
    },
}

impl Limit<'_> {
    fn is_reached(&self, candidate: &Candidate, domain: usize, chunks: usize) -> bool {
        match self {
            Self::Any => false,
            Self::Bound(most) => domain == UNKNOWN || chunks >= *most,
            Self::Quota { of, more, rank } => match candidate.rank.cmp(rank) {
                Ordering::Less => false,
                Ordering::Equal => chunks >= of[domain] + more,
                Ordering::Greater => true,
            },
        }
    }
}

struct Placement<'a> {
    candidates: &'a [Candidate],
    /// The indexes of all candidates, in order of preference.
    drawn: Vec<usize>,
    existing: &'a [Candidate],
    width: usize,
    domains: [Domains; 2],
}

impl Placement<'_> {
    /// Returns `most` as the limit per domain, or `None` if no candidate's domain is known.
    fn bound(&self, kind: usize, most: usize) -> Option<usize> {
        let mut domains = self.domains[kind].of_candidates.iter();
        domains.any(|&domain| domain != UNKNOWN).then_some(most)
    }

    /// Selects candidates within the bounds on hosts and zones, or returns `None` if there are too
    /// few. Domains without a bound are filled in proportion to their free memory.
    fn within(&self, bounds: [Option<usize>; 2]) -> Option<Vec<usize>> {
        let limit = |bound: Option<usize>| bound.map_or(Limit::Any, Limit::Bound);
        let placed = self.fill(bounds.map(limit))?;
        if !bounds.contains(&None) {
            return Some(placed);
        }
        // Do not use a higher rank just to balance the domains.
        let rank = self.rank(&placed);
        let chunks = self.width + self.existing.len();
        let quotas = [HOST, ZONE].map(|kind| self.quotas(kind, rank, chunks));
        let evenly = |more: usize| {
            let limit = |at: usize| match bounds[at] {
                Some(most) => Limit::Bound(most),
                None => Limit::Quota {
                    of: &quotas[at],
                    more,
                    rank,
                },
            };
            self.fill([limit(0), limit(1)])
        };
        (0..self.width).find_map(evenly).or(Some(placed))
    }

    /// Returns the highest rank of the `placed` candidates.
    fn rank(&self, placed: &[usize]) -> u8 {
        let ranks = placed.iter().map(|&index| self.candidates[index].rank);
        ranks.max().unwrap_or(0)
    }

    /// Selects candidates of at most `rank` with fewer than `most` chunks on each host. Returns
    /// `None` if that would give a host clearly less than its share of the free memory.
    fn below(&self, most: usize, zone: Option<usize>, rank: u8) -> Option<Vec<usize>> {
        let chunks = self.width + self.existing.len();
        // Shares in halves of a chunk, so that one of up to 1.5 counts as 1.
        let largest = self.quotas(HOST, rank, 2 * chunks).into_iter().max()? / 2;
        (largest.max(1)..most)
            .filter_map(|most| self.within([Some(most), zone]))
            .find(|placed| self.rank(placed) <= rank)
    }

    /// Selects candidates in draw order. Returns `None` if too few are within the limits on hosts
    /// and zones.
    fn fill(&self, limits: [Limit<'_>; 2]) -> Option<Vec<usize>> {
        let mut chunks = self.domains.each_ref().map(|domains| {
            let mut chunks = vec![0; domains.count];
            for &domain in &domains.of_existing {
                chunks[domain] += 1;
            }
            chunks
        });
        let mut placed = Vec::with_capacity(self.width);
        for &index in &self.drawn {
            if placed.len() == self.width {
                break;
            }
            let candidate = &self.candidates[index];
            let domains = [HOST, ZONE].map(|kind| self.domains[kind].of_candidates[index]);
            let is_full = |kind: usize| {
                limits[kind].is_reached(candidate, domains[kind], chunks[kind][domains[kind]])
            };
            if is_full(HOST) || is_full(ZONE) {
                continue;
            }
            for (chunks, domain) in chunks.iter_mut().zip(domains) {
                chunks[domain] += 1;
            }
            placed.push(index);
        }
        (placed.len() == self.width).then_some(placed)
    }

    /// Returns each domain's share of `chunks`, in proportion to its free memory and rounded up.
    /// Nodes above `rank` are ignored.
    fn quotas(&self, kind: usize, rank: u8, chunks: usize) -> Vec<usize> {
        let domains = &self.domains[kind];
        let candidates = self.candidates.iter().zip(&domains.of_candidates);
        let taking = candidates.filter(|(candidate, _)| candidate.rank <= rank);
        let mut free = vec![0; domains.count];
        for (node, &domain) in taking.chain(self.existing.iter().zip(&domains.of_existing)) {
            free[domain] += u128::from(node.free);
        }
        let total = free.iter().sum::<u128>().max(1);
        let quota = |free: u128| (free * chunks as u128).div_ceil(total) as usize;
        free.into_iter().map(quota).collect()
    }
}

/// Returns all candidate indexes sorted by rank, then in random order weighted by free memory.
fn draw(candidates: &[Candidate], seed: u64) -> Vec<usize> {
    let mut random = seed;
    let mut keyed: Vec<(u8, f64, usize)> = candidates
        .iter()
        .enumerate()
        .map(|(index, candidate)| {
            // Efraimidis and Spirakis: the k largest of u^(1/w) are a weighted sample without
            // replacement. The logarithm keeps the same order.
            let unit = (next_random(&mut random) >> 11) as f64 / (1u64 << 53) as f64;
            let key = -unit.max(f64::MIN_POSITIVE).ln() / candidate.free.max(1) as f64;
            (candidate.rank, key, index)
        })
        .collect();
    keyed.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
    keyed.into_iter().map(|(_, _, index)| index).collect()
}

/// SplitMix64 (Steele, Lea and Flood 2014).
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests;
