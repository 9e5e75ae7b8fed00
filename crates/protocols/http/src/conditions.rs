//! Conditional requests.

use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, HeaderValue};

/// The last second that an HTTP date can express.
const MAX_SECONDS: u64 = 253_402_300_799;

/// The `If-*` headers of a request. Dates are Unix seconds, and invalid ones are ignored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions<'a> {
    /// The ETags of which the object must have one.
    pub if_match: Option<&'a str>,
    /// The ETags that the object must not have.
    pub if_none_match: Option<&'a str>,
    if_modified_since: Option<u64>,
    if_unmodified_since: Option<u64>,
    if_range: Option<&'a str>,
}

/// The result of evaluating [`Conditions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The request proceeds.
    Met,
    /// The client has this version: 304 for a read, and 412 otherwise.
    NotModified,
    /// The client wants another version: 412.
    Failed,
}

impl<'a> Conditions<'a> {
    /// Returns the conditions in the headers whose names start with `prefix` and then `if-`.
    pub fn of(headers: &'a HeaderMap, prefix: &str) -> Self {
        let mut conditions = Self::default();
        for (name, value) in headers {
            let name = name.as_str().strip_prefix(prefix);
            // An ETag that is not text matches nothing, like the empty one.
            let text = || value.to_str().unwrap_or_default();
            match name.and_then(|it| it.strip_prefix("if-")) {
                Some("match") => conditions.if_match = Some(text()),
                Some("none-match") => conditions.if_none_match = Some(text()),
                Some("modified-since") => conditions.if_modified_since = parse_date(text()),
                Some("unmodified-since") => conditions.if_unmodified_since = parse_date(text()),
                Some("range") => conditions.if_range = Some(text()),
                _ => {}
            }
        }
        conditions
    }

    /// Evaluates the conditions for an object, in the order of RFC 9110.
    pub fn evaluate(&self, etag: &str, modified: u64) -> Precondition {
        let is_wanted = match self.if_match {
            Some(list) => etag_matches(list, etag),
            None => self.if_unmodified_since.is_none_or(|it| modified <= it),
        };
        let is_known = match self.if_none_match {
            Some(list) => etag_matches(list, etag),
            None => self.if_modified_since.is_some_and(|it| modified <= it),
        };
        match (is_wanted, is_known) {
            (false, _) => Precondition::Failed,
            (true, true) => Precondition::NotModified,
            (true, false) => Precondition::Met,
        }
    }

    /// Returns whether the `Range` header applies to this object, according to `If-Range`.
    pub fn allows_range(&self, etag: &str, modified: u64) -> bool {
        let is_same = |it: &str| it == etag && !it.starts_with("W/");
        self.if_range
            .is_none_or(|it| is_same(it) || parse_date(it) == Some(modified))
    }
}

/// Returns whether a list of ETags contains `etag` or is `*`. Quotes are optional, as in S3.
pub fn etag_matches(list: &str, etag: &str) -> bool {
    fn bare(etag: &str) -> &str {
        etag.trim().trim_start_matches("W/").trim_matches('"')
    }
    let etag = bare(etag);
    list.trim() == "*" || bare(list) == etag || list.split(',').any(|it| bare(it) == etag)
}

/// Formats Unix seconds as an HTTP date.
pub fn http_date(seconds: u64) -> HeaderValue {
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(MAX_SECONDS));
    let text = httpdate::fmt_http_date(time);
    text.try_into().expect("a date is ASCII")
}

fn parse_date(text: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

#[cfg(test)]
mod tests {
    use super::{Precondition::*, *};

    #[test]
    fn etags_take_precedence_over_dates() {
        let (before, same) = (http_date(99), http_date(100));
        let (before, same) = (before.to_str().unwrap(), same.to_str().unwrap());
        for (pairs, expected) in [
            (&[("if-match", "\"x\", \"a\"")][..], Met),
            (&[("if-match", "a"), ("if-unmodified-since", before)], Met),
            (&[("if-match", "\"b\""), ("if-none-match", "*")], Failed),
            (&[("if-unmodified-since", before)], Failed),
            (&[("if-unmodified-since", "yesterday")], Met),
            (&[("if-none-match", "W/\"a\"")], NotModified),
            (&[("if-none-match", "b"), ("if-modified-since", same)], Met),
            (&[("if-modified-since", same)], NotModified),
            (&[("if-modified-since", before)], Met),
        ] {
            let parse =
                |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
            let headers: HeaderMap = pairs.iter().map(parse).collect();
            let result = Conditions::of(&headers, "").evaluate("\"a\"", 100);
            assert_eq!(result, expected, "{pairs:?}");
        }
    }
}
