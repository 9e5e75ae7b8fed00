//! Decides which bytes of a file a request gets, and how a response with several ranges frames them.

use std::ops::Range;

use bytes::Bytes;
use http::HeaderValue;
use infinicache_http::{ByteRange, content_range};

/// The maximum number of ranges in a request. containers/storage asks for up to this many.
pub(crate) const MAX_RANGES: usize = 1024;

/// The bytes that a `GET` selects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    All,
    One(Range<u64>),
    /// Everything from this offset, which is how clients resume a download.
    Rest(u64),
    /// At least two ranges. They are neither sorted nor merged, because lazy pullers match the
    /// parts to their request by position.
    Several(Vec<Range<u64>>),
    Unsatisfiable,
    TooMany,
}

impl Selection {
    /// Returns what the `Range` header selects of a file of `size` bytes.
    pub(crate) fn of(header: Option<&HeaderValue>, size: u64) -> Self {
        let requested = header.and_then(|it| ByteRange::parse_list(it.to_str().ok()?));
        let Some(requested) = requested else {
            return Self::All;
        };
        if requested.len() > MAX_RANGES {
            return Self::TooMany;
        }
        let ranges = Vec::from_iter(requested.iter().filter_map(|it| it.within(size)));
        let lengths = ranges.iter().map(|it| it.end - it.start);
        // Ranges that overlap must not multiply the response.
        if lengths.fold(0, u64::saturating_add) > size {
            return Self::All;
        }
        match (&ranges[..], &requested[..]) {
            ([], _) => Self::Unsatisfiable,
            ([range], [ByteRange::Span(_, u64::MAX)]) => Self::Rest(range.start),
            ([range], _) => Self::One(range.clone()),
            _ => Self::Several(ranges),
        }
    }
}

/// A range of a file, and the bytes around it in the body of a response.
pub(crate) struct Part {
    pub(crate) before: Bytes,
    pub(crate) range: Range<u64>,
    pub(crate) after: Bytes,
}

impl Part {
    /// Creates the only part of a response.
    pub(crate) fn bare(range: Range<u64>) -> Self {
        Self {
            before: Bytes::new(),
            range,
            after: Bytes::new(),
        }
    }

    /// Returns the number of bytes that it adds to the body.
    pub(crate) fn length(&self) -> u64 {
        (self.before.len() + self.after.len()) as u64 + self.range.end - self.range.start
    }
}

/// Returns the parts of a `multipart/byteranges` body for a file of `size` bytes.
pub(crate) fn multipart(
    ranges: &[Range<u64>],
    size: u64,
    content_type: &str,
    boundary: &str,
) -> Vec<Part> {
    let part = |(at, range): (usize, &Range<u64>)| {
        let stated = content_range(range, size);
        let stated = stated.to_str().unwrap_or_default();
        let headers = format!("Content-Type: {content_type}\r\nContent-Range: {stated}");
        let after = if at + 1 == ranges.len() {
            format!("\r\n--{boundary}--\r\n")
        } else {
            "\r\n".to_owned()
        };
        Part {
            before: format!("--{boundary}\r\n{headers}\r\n\r\n").into(),
            range: range.clone(),
            after: after.into(),
        }
    };
    ranges.iter().enumerate().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::{Selection::*, *};

    #[test]
    fn ranges_keep_their_order_and_never_exceed_the_file() {
        let many = |count| format!("bytes={}", vec!["1-1"; count].join(","));
        for (text, expected) in [
            ("bytes=9-9", One(9..10)),
            ("bytes=-9", One(9991..10_000)),
            ("bytes=9-", Rest(9)),
            ("bytes=4-5, 0-1,2-3", Several(vec![4..6, 0..2, 2..4])),
            ("bytes=9-,10000-", One(9..10_000)),
            ("bytes=10000-,-0", Unsatisfiable),
            ("bytes=0-,0-0", All),
            ("bytes=0-1,x", All),
            (&many(MAX_RANGES), Several(vec![1..2; MAX_RANGES])),
            (&many(MAX_RANGES + 1), TooMany),
        ] {
            let header = HeaderValue::from_str(text).unwrap();
            assert_eq!(Selection::of(Some(&header), 10_000), expected, "{text}");
        }
    }
}
