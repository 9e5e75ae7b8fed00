//! Tells the versions of an object apart, also if its ETag does not follow its bytes.
//!
//! No form of an ETag proves that it does, so a different time or version ID always means another
//! version. The form only decides the cases in which those two say nothing.

use std::fmt;

/// The least number of consecutive hexadecimal digits in a hash. Azure's ETags have 15, and those that
/// web servers make from a file's time and size have fewer.
const MIN_HASH_DIGITS: usize = 15;

/// The MD5 of no bytes, which some servers send for objects that they have not hashed.
const EMPTY_MD5: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// The time and ID that a server reports for a version, besides its ETag and size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    /// The time of the last change, in Unix seconds.
    pub time: Option<u64>,
    /// True if that second had not ended, so that a later change can have the same time.
    pub is_recent: bool,
    /// A hash of the ID that a store has given the version.
    pub id: Option<u64>,
}

impl Revision {
    /// Returns whether the server has said nothing.
    pub fn is_empty(self) -> bool {
        self.time.is_none() && self.id.is_none()
    }

    /// Parses the result of `to_string`. What is invalid is left out.
    pub fn parse(text: &str) -> Self {
        let (time, id) = text.split_once('.').unwrap_or((text, ""));
        let settled = time.strip_suffix('~');
        let time = settled.unwrap_or(time).parse().ok();
        Self {
            time,
            is_recent: time.is_some() && settled.is_some(),
            id: u64::from_str_radix(id, 16).ok(),
        }
    }

    /// Returns whether only the ETag could show a change within the same second.
    pub(crate) fn is_ambiguous(self) -> bool {
        self.is_recent && self.id.is_none()
    }

    /// Returns whether this can be the `known` version, given that both have the same ETag and size.
    pub(crate) fn continues(self, known: Self, has_hash: bool) -> bool {
        let differ = |own: Option<u64>, other: Option<u64>| {
            own.zip(other).is_some_and(|(own, other)| own != other)
        };
        if known.is_empty() {
            // A flush or an earlier release has recorded only the ETag.
            return has_hash || self.is_empty();
        }
        // Some servers state the current time for every object.
        let is_clock = has_hash && self.is_recent && known.is_recent;
        let may_have_changed_unseen = !has_hash && known.is_ambiguous() && !self.is_recent;
        !differ(self.id, known.id)
            && (is_clock || !differ(self.time, known.time))
            && !may_have_changed_unseen
    }
}

/// Writes `TIME~.ID` without the parts that are missing.
impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(time) = self.time {
            write!(f, "{time}{}", if self.is_recent { "~" } else { "" })?;
        }
        self.id.map_or(Ok(()), |id| write!(f, ".{id:x}"))
    }
}

/// Returns whether `etag` evidently stands for any bytes, like `"00000000000000000000000000000000-1"`.
/// Hashes, times and counters have a digit other than 0.
pub fn is_placeholder_etag(etag: &str) -> bool {
    let etag = etag.trim_matches('"');
    let text = etag.strip_suffix("-1").unwrap_or(etag);
    !text.bytes().any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Returns the ETag that stands in for a missing one.
pub fn dated_etag(modified: u64, size: u64) -> String {
    format!("\"t{modified:x}.{size:x}\"")
}

/// Returns whether `etag` looks as if it were computed from an object's `size` bytes.
pub(crate) fn is_hash(etag: &str, size: Option<u64>) -> bool {
    let mut runs = etag.split(|letter: char| !letter.is_ascii_hexdigit());
    runs.any(|digits| digits.len() >= MIN_HASH_DIGITS)
        && !is_placeholder_etag(etag)
        && (size == Some(0) || !etag.contains(EMPTY_MD5))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::object::ObjectInfo;

    const MD5: &str = "\"5d41402abc4b2a76b9719d911017c592\"";
    const ZEROS: &str = "\"00000000000000000000000000000000-1\"";
    const OF_NGINX: &str = "\"6b30dc2b-5\"";

    #[test]
    fn every_sign_of_a_change_counts() {
        let empty_md5 = format!("\"{EMPTY_MD5}\"");
        for (etag, known, current, is_same) in [
            (Some(ZEROS), "7", "7", true),
            (Some(ZEROS), "7", "8", false),
            (Some(MD5), "7", "6", false),
            (Some(MD5), "7.a", "7.b", false),
            // A later change within second 7 would look the same.
            (Some(OF_NGINX), "7~", "7~", true),
            (Some(OF_NGINX), "7~", "7", false),
            (Some(OF_NGINX), "7~.a", "7.a", true),
            (Some(MD5), "7~", "7", true),
            // The time is the server's clock.
            (Some(MD5), "7~", "9~", true),
            (Some(ZEROS), "7~", "9~", false),
            // Only the ETag was recorded.
            (Some(MD5), "", "7", true),
            (Some("\"0x8DB4F0C1A2B3C4D\""), "", "7", true),
            (Some(ZEROS), "", "7", false),
            (Some(&empty_md5), "", "7", false),
            (Some(ZEROS), "", "", true),
            (None, "7", "7", true),
            (None, "7", "", false),
            (None, ".a", ".a", true),
            (None, "", "", false),
        ] {
            let info = |revision| ObjectInfo {
                size: Some(5),
                etag: etag.map(str::to_owned),
                revision: Revision::parse(revision),
                ..ObjectInfo::default()
            };
            let found = info(current).is_version(&info(known));
            assert_eq!(found, is_same, "{etag:?} at {known:?}, then {current:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn revisions_round_trip(text in "[0-9é]{0,21}~?\\.?[0-9a-g+]{0,17}") {
            let revision = Revision::parse(&text);
            prop_assert_eq!(Revision::parse(&revision.to_string()), revision);
        }
    }
}
