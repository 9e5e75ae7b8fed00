//! The sizes of the parts of an object, for reads by `partNumber`.

use std::ops::Range;

use infinicache_wire::Attributes;

/// The attribute that holds a layout, such as `8388608x12,1000x1`.
pub(crate) const ATTRIBUTE: &str = "parts";

/// The maximum length of that attribute. An object whose parts vary more is read as one part.
const MAX_BYTES: usize = 700;

/// The sizes of parts, as runs of one size and their lengths.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout(Vec<(u64, u16)>);

impl Layout {
    pub(crate) fn of(sizes: impl IntoIterator<Item = u64>) -> Self {
        let mut runs = Vec::new();
        for size in sizes {
            match runs.last_mut() {
                Some((last, count)) if *last == size => *count += 1,
                _ => runs.push((size, 1)),
            }
        }
        Self(runs)
    }

    /// Returns the layout that is stored with a value.
    pub(crate) fn stored(attributes: Option<&Attributes>) -> Option<Self> {
        let run = |text: &str| {
            let (size, count) = text.split_once('x')?;
            size.parse().ok().zip(count.parse().ok())
        };
        attributes?
            .get(ATTRIBUTE)?
            .split(',')
            .map(run)
            .collect::<Option<_>>()
            .map(Self)
    }

    /// Returns the value of the attribute, unless that would be too long.
    pub(crate) fn encode(&self) -> Option<String> {
        let runs: Vec<_> = self
            .0
            .iter()
            .map(|(size, count)| format!("{size}x{count}"))
            .collect();
        Some(runs.join(",")).filter(|it| it.len() <= MAX_BYTES)
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|it| u64::from(it.1)).sum()
    }

    /// Returns the offsets of a part. The first has the number 1.
    pub(crate) fn part(&self, number: u16) -> Option<Range<u64>> {
        let (mut before, mut start) = (number.checked_sub(1)?, 0_u64);
        for &(size, count) in &self.0 {
            start = start.checked_add(size.checked_mul(before.min(count).into())?)?;
            if before < count {
                return Some(start..start.checked_add(size)?);
            }
            before -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn stored_parts_partition_the_object(sizes in prop::collection::vec(0..3u64, 1..40)) {
            let encoded = Layout::of(sizes.iter().copied()).encode().unwrap();
            let layout = Layout::stored(Attributes::new([(ATTRIBUTE, encoded)]).ok().as_ref()).unwrap();
            let mut start = 0;
            for (number, size) in (1..).zip(&sizes) {
                prop_assert_eq!(layout.part(number), Some(start..start + size));
                start += size;
            }
            prop_assert_eq!(layout.count(), sizes.len() as u64);
            prop_assert_eq!(layout.part(sizes.len() as u16 + 1), None);
        }
    }
}
