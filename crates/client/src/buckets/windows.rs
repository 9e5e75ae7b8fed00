//! Groups the ranges of a read into windows, each of which takes one request.

use std::{mem, ops::Range};

use infinicache_host::blank;

/// The maximum length of a window. Windows end at its multiples, as pages and parts usually do.
pub(super) const WINDOW_BYTES: u64 = 32 << 20;

/// The longest gap within a window. Unless the window is cached, its gaps are transferred too.
pub(super) const MAX_GAP: u64 = 1 << 20;

/// Buffers for neighbouring ranges of an object.
pub(super) struct Window<'a> {
    /// The buffers with their offsets, sorted by offset. None is empty.
    buffers: Vec<(u64, &'a mut [u8])>,
    /// The number of leading buffers that are known to be full.
    filled: usize,
    /// The offsets that have not been read yet.
    pub(super) rest: Range<u64>,
}

/// Returns the end of the longest window that starts at `offset`.
pub(super) fn end_of_window(offset: u64) -> u64 {
    (offset - offset % WINDOW_BYTES).saturating_add(WINDOW_BYTES)
}

/// Returns the windows for `ranges`, in the order of their offsets.
pub(super) fn plan<'a>(ranges: &'a mut [(u64, &mut [u8])]) -> Vec<Window<'a>> {
    let mut buffers = Vec::with_capacity(ranges.len());
    for (offset, buffer) in ranges {
        let mut offset = *offset;
        let mut rest = &mut **buffer;
        while !rest.is_empty() && offset < u64::MAX {
            let length = rest.len().min((end_of_window(offset) - offset) as usize);
            let (first, others) = mem::take(&mut rest).split_at_mut(length);
            buffers.push((offset, first));
            rest = others;
            offset += length as u64;
        }
    }
    buffers.sort_by_key(|it| it.0);
    let mut windows = Vec::<Window>::new();
    for (offset, buffer) in buffers {
        let end = offset + buffer.len() as u64;
        match windows.last_mut() {
            Some(last)
                if end <= end_of_window(last.rest.start)
                    && offset.saturating_sub(last.rest.end) <= MAX_GAP =>
            {
                last.rest.end = last.rest.end.max(end);
                last.buffers.push((offset, buffer));
            }
            _ => windows.push(Window {
                buffers: vec![(offset, buffer)],
                filled: 0,
                rest: offset..end,
            }),
        }
    }
    windows
}

impl Window<'_> {
    /// Returns the buffers for the unread bytes before `end`, with their offsets counted from `base`.
    pub(super) fn buffers_until(&mut self, end: u64, base: u64) -> Vec<(u64, &mut [u8])> {
        let start = self.rest.start;
        let is_full = |it: &&(u64, &mut [u8])| it.0 + it.1.len() as u64 <= start;
        self.filled += self.buffers[self.filled..]
            .iter()
            .take_while(is_full)
            .count();
        let buffers = self.buffers[self.filled..]
            .iter_mut()
            .take_while(|it| it.0 < end);
        let clipped = buffers.filter_map(|(offset, buffer)| {
            let from = start.max(*offset);
            let to = end.min(*offset + buffer.len() as u64);
            let part = buffer.get_mut((from - *offset) as usize..(to - *offset) as usize)?;
            Some((from - base, part))
        });
        clipped.collect()
    }

    /// Copies the object's next bytes to the buffers that want them.
    pub(super) fn fill(&mut self, bytes: &[u8]) {
        let end = self
            .rest
            .end
            .min(self.rest.start.saturating_add(bytes.len() as u64));
        if blank::bytes(bytes.len()).is_none() {
            for (at, buffer) in self.buffers_until(end, self.rest.start) {
                buffer.copy_from_slice(&bytes[at as usize..][..buffer.len()]);
            }
        }
        self.rest.start = end;
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn every_buffer_gets_its_bytes(wanted in vec((1..4u64, 0..200u64, 0..200usize), 0..12), step in 1..300usize) {
            let bytes = |range: Range<u64>| Vec::from_iter(range.map(|it| (it % 251) as u8));
            let mut buffers = Vec::from_iter(wanted.iter().map(|it| vec![255; it.2]));
            let offsets = wanted.iter().map(|it| it.0 * WINDOW_BYTES / 2 - 100 + it.1);
            let mut ranges = Vec::from_iter(offsets.zip(buffers.iter_mut().map(|it| &mut it[..])));
            let windows = plan(&mut ranges);
            prop_assert!(windows.len() <= 4);
            for mut window in windows {
                prop_assert!(window.rest.end - window.rest.start < 400);
                bytes(window.rest.clone()).chunks(step).for_each(|it| window.fill(it));
            }
            for (offset, buffer) in ranges {
                prop_assert_eq!(bytes(offset..offset + buffer.len() as u64), buffer);
            }
        }
    }
}
