//! The ETags that clients see: an object's MD5, or 32 hexadecimal digits, a dash and a number.
//!
//! Clients compare an ETag without a dash with the MD5 of the bytes, and parse the digits of any.
//! An origin's ETag of another form is therefore replaced by a hash of it, called opaque. The cache
//! keeps the origin's own, because origins evaluate conditions on that.

use infinicache_http::etag_matches;
use infinicache_origin::{ObjectInfo, dated_etag, is_placeholder_etag};
use infinicache_wire::{
    Attributes, Version,
    attributes::{ETAG, download_etag},
};
use md5::{Digest, Md5};

/// The start of an opaque ETag, by which it is told from that of a multipart upload.
const OPAQUE_START: &str = "00000000";

/// The attribute that has the stored ETag once another has replaced it.
pub(crate) const STORED: &str = "stored-etag";

/// The attribute that has the ETag by which listings name a version, if that is another than its own.
pub(crate) const LISTED: &str = "listed-etag";

/// Returns the MD5 that `etag` looks like.
pub(crate) fn to_md5(etag: &str) -> Option<u128> {
    let digits = etag.trim().trim_matches('"');
    let is_md5 = digits.len() == 32 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    u128::from_str_radix(digits, 16).ok().filter(|_| is_md5)
}

pub(crate) fn of_md5(md5: u128) -> String {
    format!("\"{md5:032x}\"")
}

/// Returns whether `etag` has one of the two forms.
pub(crate) fn is_valid(etag: &str) -> bool {
    let etag = etag.trim_matches('"');
    let (digits, count) = etag.split_once('-').unwrap_or((etag, "1"));
    let is_number = !count.is_empty() && count.bytes().all(|it| it.is_ascii_digit());
    digits.len() == 32 && to_md5(digits).is_some() && is_number
}

/// Returns the ETag that stands for `stored`, and is recognizably no MD5.
pub(crate) fn opaque(stored: &str) -> String {
    let hash = u128::from_be_bytes(Md5::digest(stored.trim_matches('"')).into());
    format!("\"{OPAQUE_START}{:024x}-1\"", hash >> 32)
}

/// Returns whether a list of ETags may contain an opaque one.
pub(crate) fn has_opaque(list: &str) -> bool {
    list.contains(OPAQUE_START)
}

/// Returns `stored` if it is valid, and otherwise its opaque form.
pub(crate) fn shown(stored: &str) -> String {
    if is_valid(stored) {
        stored.to_owned()
    } else {
        opaque(stored)
    }
}

/// Returns the ETag that clients see instead of `stored`, if that is a placeholder. It would let them
/// combine the ranges of two versions, or keep an old one.
pub(crate) fn of_placeholder(stored: &str, modified: u64) -> Option<String> {
    is_placeholder_etag(stored).then(|| opaque(&format!("{} {modified}", stored.trim_matches('"'))))
}

/// Returns the origin's ETag of the version `info`, if `list` has one of those that stand in for it.
pub(crate) fn at_origin<'a>(list: &str, info: &'a ObjectInfo) -> Option<&'a str> {
    let own = info.etag.as_deref()?;
    let modified = info.last_modified;
    let of_untagged = modified.zip(info.size);
    let mut shown = [
        Some(opaque(own)),
        modified.and_then(|modified| of_placeholder(own, modified)),
        of_untagged.map(|(modified, size)| opaque(&dated_etag(modified, size))),
    ]
    .into_iter()
    .flatten();
    shown.any(|etag| etag_matches(list, &etag)).then_some(own)
}

/// Returns a value's ETag as it is stored. A value that a Redis client has written has none, so it
/// gets its version.
pub(crate) fn stored(attributes: Option<&Attributes>, version: Version) -> String {
    match attributes.and_then(|it| it.get(STORED).or(it.get(ETAG))) {
        Some(etag) => etag.to_owned(),
        None => format!("\"{:016x}{:016x}-1\"", version.epoch, version.counter),
    }
}

/// Returns whether the leader has named an origin's object after its `version`, because the origin gives neither an
/// ETag nor a time. Each download then has an ETag of its own.
pub(crate) fn is_of_one_download(attributes: Option<&Attributes>, version: Version) -> bool {
    stored(attributes, version) == download_etag(version)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    const MD5: &str = "\"5d41402abc4b2a76b9719d911017c592\"";

    #[test]
    fn only_the_forms_of_s3_are_kept() {
        for etag in [MD5, "\"5D41402ABC4B2A76B9719D911017C592-12\""] {
            assert_eq!(shown(etag), etag);
        }
        for etag in [
            &format!("W/{MD5}"),
            "\"+d41402abc4b2a76b9719d911017c592\"",
            "\"5d41402abc4b2a76b9719d911017c592-gzip\"",
            "\"0x8DB4F\"",
            "\"5f3e-1a2b\"",
            "\"a2414c.5.6b30dc2b.6b30dc2b.35559c59\"",
            "",
        ] {
            assert_eq!(shown(etag), opaque(etag));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn opaque_etags_are_valid_distinct_and_no_md5(one in "(W/)?\"[a-f0-9é.-]{0,34}\"", more in "[a-z]") {
            let etag = opaque(&one);
            prop_assert!(is_valid(&etag) && has_opaque(&etag) && to_md5(&etag).is_none());
            prop_assert_eq!(&shown(&etag), &etag);
            prop_assert_ne!(opaque(&format!("{more}{one}")), etag);
        }
    }
}
