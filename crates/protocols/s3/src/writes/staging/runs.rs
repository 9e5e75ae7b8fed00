//! Works out where staged segments belong in their object, although some may have been evicted.

use std::collections::BTreeMap;

use infinicache_wire::{attributes::ETAG, listing::ListEntry, pages::PartRun};

/// A segment and the offset of its first byte.
type Placed<'a> = (u64, &'a ListEntry);

/// Returns the start of the names of one attempt's segments. Names sort by part and offset.
pub(super) fn attempt_name(part: u16, attempt: u64) -> String {
    format!("{part:05}.{attempt:016x}.")
}

pub(super) fn offset_name(offset: u64) -> String {
    format!("{offset:010}")
}

/// Returns the part, the attempt and the offset in a segment's key.
fn parse(key: &[u8]) -> Option<(u16, &str, u64)> {
    let (_, name) = str::from_utf8(key).ok()?.rsplit_once('/')?;
    let mut fields = name.split('.');
    Some((
        fields.next()?.parse().ok()?,
        fields.next()?,
        fields.next()?.parse().ok()?,
    ))
}

pub(super) fn unquoted(etag: &str) -> &str {
    etag.trim().trim_matches('"')
}

/// Returns the runs of `parts`, each with its offset.
pub(super) fn of_upload(parts: &[(u64, ListEntry)]) -> Vec<PartRun> {
    join(&Vec::from_iter(
        parts.iter().map(|(offset, part)| (*offset, part)),
    ))
}

/// Returns the runs of an object of `size` bytes that consists of `parts`, each with its ETag.
/// `segments` are in the order of their keys.
pub(super) fn of_staged(
    segments: &[ListEntry],
    parts: &[(u16, String)],
    size: u64,
) -> Vec<PartRun> {
    let mut attempts = BTreeMap::<u16, BTreeMap<&str, Vec<Placed<'_>>>>::new();
    for segment in segments {
        if let Some((part, attempt, offset)) = parse(&segment.key) {
            attempts
                .entry(part)
                .or_default()
                .entry(attempt)
                .or_default()
                .push((offset, segment));
        }
    }
    // Returns the length and the segments of the attempt that the origin has used.
    let find = |(part, etag): &(u16, String)| {
        attempts.get(part)?.values().find_map(|attempt| {
            let (offset, last) = attempt.last()?;
            (last.attributes.as_ref()?.get(ETAG)? == unquoted(etag))
                .then_some((offset + last.size, attempt))
        })
    };
    // A missing part has an unknown length, so offsets are known only from the start and from the end.
    let first = Vec::from_iter(parts.iter().map_while(find));
    let mut last = Vec::from_iter(parts[first.len()..].iter().rev().map_while(find));
    last.reverse();
    let [before, after] =
        [&first, &last].map(|found| found.iter().map(|(length, _)| length).sum::<u64>());
    if before + after > size {
        return Vec::new();
    }
    let mut placed = Vec::new();
    for (mut start, found) in [(0, first), (size - after, last)] {
        for (length, attempt) in found {
            placed.extend(
                attempt
                    .iter()
                    .map(|(offset, segment)| (start + offset, *segment)),
            );
            start += length;
        }
    }
    join(&placed)
}

/// Makes the runs as short as the size of a request allows, because a run is lost with any of its parts.
fn join(placed: &[Placed<'_>]) -> Vec<PartRun> {
    let longest = placed.len().div_ceil(PartRun::MAX / 2).max(1);
    let adjacent = placed.chunk_by(|(offset, part), (next, _)| offset + part.size == *next);
    let run = |parts: &[Placed<'_>]| {
        let (offset, first) = parts[0];
        PartRun {
            first: first.version.counter,
            offset,
            count: parts.len(),
            digest: PartRun::digest(parts.iter().map(|(_, part)| part.version)),
        }
    };
    adjacent
        .flat_map(|parts| parts.chunks(longest))
        .map(run)
        .take(PartRun::MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{Attributes, Version};
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    /// Returns a segment of 10 bytes.
    fn segment(
        part: u16,
        attempt: u64,
        offset: u64,
        counter: u64,
        etag: Option<&str>,
    ) -> ListEntry {
        ListEntry {
            key: format!(
                "b/staged/w/{}{}",
                attempt_name(part, attempt),
                offset_name(offset)
            )
            .into(),
            size: 10,
            version: Version { epoch: 1, counter },
            attributes: etag.map(|etag| Attributes::new([(ETAG, etag)]).unwrap()),
        }
    }

    #[test]
    fn terabyte_fits_in_one_request() {
        let parts =
            Vec::from_iter((0..1 << 17).map(|index| (index * 10, segment(1, 0, 0, index, None))));
        let runs = of_upload(&parts);
        assert_eq!(runs.iter().map(|run| run.count).sum::<usize>(), parts.len());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn segments_keep_their_offsets_whichever_are_evicted(
            present in prop::collection::vec(prop::collection::vec(prop::bool::weighted(0.8), 1..4), 1..6),
        ) {
            let mut segments = Vec::new();
            let mut parts = Vec::new();
            let mut size = 0;
            for (part, flags) in (1..).zip(&present) {
                segments.push(segment(part, 0, 0, u64::MAX, Some("replaced")));
                for (index, is_present) in flags.iter().enumerate() {
                    let etag = (index + 1 == flags.len()).then_some("used");
                    // Its counter is its true offset.
                    segments.extend(is_present.then(|| segment(part, 1, index as u64 * 10, size, etag)));
                    size += 10;
                }
                parts.push((part, "\"used\"".to_owned()));
            }
            let runs = of_staged(&segments, &parts, size);
            prop_assert!(runs.iter().all(|run| run.first == run.offset));
            let known = present.iter().filter(|flags| flags.last() == Some(&true));
            if known.clone().count() + 1 >= present.len() {
                prop_assert_eq!(runs.len(), known.flatten().filter(|flag| **flag).count());
            }
        }
    }
}
