//! The `Range` and `Content-Range` headers.

use std::ops::Range;

use http::{HeaderMap, HeaderValue, header};

/// The bytes that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByteRange {
    /// From the first offset to the second, inclusive. `u64::MAX` means to the end.
    Span(u64, u64),
    /// This many bytes at the end.
    Suffix(u64),
}

impl ByteRange {
    /// Returns the range of a request. As in S3, a header that is invalid or has several ranges is
    /// ignored, so the response is the whole object.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(header::RANGE)?.to_str().ok()?)
    }

    /// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-LENGTH`.
    pub fn parse(text: &str) -> Option<Self> {
        Self::parse_item(without_unit(text)?)
    }

    /// Parses a header with one or more ranges, such as `bytes=0-9,-5`. Returns `None` if any of
    /// them is invalid.
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        let items = without_unit(text)?.split(',');
        let items = items.filter(|it| !it.trim().is_empty());
        let ranges: Vec<Self> = items.map(Self::parse_item).collect::<Option<_>>()?;
        (!ranges.is_empty()).then_some(ranges)
    }

    fn parse_item(text: &str) -> Option<Self> {
        let (first, last) = text.trim().split_once('-')?;
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
            is_number.then(|| text.parse().unwrap_or(u64::MAX))
        };
        match (first, last) {
            ("", length) => number(length).map(Self::Suffix),
            (first, "") => Some(Self::Span(number(first)?, u64::MAX)),
            (first, last) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then_some(Self::Span(first, last))
            }
        }
    }

    /// Returns the offsets in an object of `size` bytes, or `None` if it selects none of them.
    pub fn within(self, size: u64) -> Option<Range<u64>> {
        let range = match self {
            Self::Span(first, last) => first..last.saturating_add(1).min(size),
            Self::Suffix(length) => size.saturating_sub(length)..size,
        };
        (!range.is_empty()).then_some(range)
    }

    /// Returns the offsets as far as they are known without the size, for [`Store::find`].
    ///
    /// [`Store::find`]: crate::Store::find
    pub fn expected(self) -> Range<u64> {
        self.within(u64::MAX)
            .filter(|_| matches!(self, Self::Span(..)))
            .unwrap_or(0..0)
    }
}

fn without_unit(text: &str) -> Option<&str> {
    let (unit, rest) = text.split_once('=')?;
    unit.trim().eq_ignore_ascii_case("bytes").then_some(rest)
}

/// Returns the `Content-Range` of a part of an object, or that of a 416 response if it is empty.
pub fn content_range(range: &Range<u64>, size: u64) -> HeaderValue {
    let text = if range.is_empty() {
        format!("bytes */{size}")
    } else {
        format!("bytes {}-{}/{size}", range.start, range.end - 1)
    };
    text.try_into().expect("the text is ASCII")
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn ranges_select_what_rfc_9110_says() {
        for (text, expected) in [
            ("bytes=0-0", Some(Some(0..1))),
            ("Bytes=4-", Some(Some(4..10))),
            ("bytes=4-99999999999999999999999", Some(Some(4..10))),
            ("bytes=-3", Some(Some(7..10))),
            ("bytes=-30", Some(Some(0..10))),
            ("bytes=-0", Some(None)),
            ("bytes=10-", Some(None)),
            ("bytes=5-4", None),
            ("bytes=+1-2", None),
            ("bytes=0-1,3-4", None),
            ("bytes=-", None),
            ("lines=0-1", None),
        ] {
            let selected = ByteRange::parse(text).map(|it| it.within(10));
            assert_eq!(selected, expected, "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_list_is_valid_if_each_range_is(
            items in prop::collection::vec("[0-9]{0,2}-[0-9]{0,2}", 0..4),
            separator in " ?,,? ?",
        ) {
            let each = items.iter().map(|it| ByteRange::parse(&format!("bytes={it}")));
            let expected = each.collect::<Option<Vec<_>>>().filter(|it| !it.is_empty());
            let text = format!("bytes={}", items.join(&separator));
            prop_assert_eq!(ByteRange::parse_list(&text), expected);
            prop_assert!(items.len() == 1 || ByteRange::parse(&text).is_none());
        }

        #[test]
        fn selected_bytes_are_within_the_object(text in "bytes=[0-9]{0,21}-[0-9]{0,21}", size: u64) {
            if let Some(range) = ByteRange::parse(&text).and_then(|it| it.within(size)) {
                prop_assert!(range.start < range.end && range.end <= size);
            }
        }
    }
}
