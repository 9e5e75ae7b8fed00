//! The attributes of an origin's object. A listing and a lookup give one version the same ETag and
//! time.

use std::borrow::Cow;

use infinicache_origin::{ListedObject, ObjectInfo, dated_etag, is_placeholder_etag};
use infinicache_wire::{
    Attributes,
    attributes::{ETAG, LAST_MODIFIED, download_etag},
    pages::Record,
    write_back::ORIGIN_ETAG,
};

pub(crate) const STORAGE_CLASS: &str = "x-amz-storage-class";

/// Returns the attributes of the version that `info` describes. Those that exceed the limit are
/// dropped from the end.
pub(crate) fn of_object(info: &ObjectInfo, record: &Record) -> Attributes {
    let Record { id, size, .. } = record;
    // The S3 gateway converts these, like an origin's own, to a form that its clients accept.
    let etag = match (&info.etag, info.last_modified) {
        (Some(etag), _) => quoted(etag),
        (None, Some(seconds)) => dated_etag(seconds, *size).into(),
        (None, None) => download_etag(*id).into(),
    };
    // The gateway dates a placeholder. If the time is only the origin's clock, no download could keep its ETag.
    let is_unreliable = info.revision.is_recent && is_placeholder_etag(&etag);
    let time = match info.last_modified {
        Some(seconds) if !is_unreliable => Some(seconds.to_string()),
        _ => None,
    };
    let standard = [
        (ETAG, Some(&*etag)),
        (LAST_MODIFIED, time.as_deref()),
        ("content-type", info.content_type.as_deref()),
        ("content-encoding", info.content_encoding.as_deref()),
    ];
    let stored = info.headers.iter().map(|it| (&*it.0, Some(&*it.1)));
    fitting(standard.into_iter().chain(stored))
}

/// Returns those of an object's attributes that a listing has.
pub(crate) fn of_listed(object: &ListedObject) -> Attributes {
    let time = object.last_modified.map(|it| it.to_string());
    let pairs = [
        (ETAG, object.etag.as_deref()),
        (LAST_MODIFIED, time.as_deref()),
        (STORAGE_CLASS, object.storage_class.as_deref()),
    ];
    fitting(pairs.into_iter())
}

/// Returns `first`, and as many of the other `attributes` as fit.
pub fn with(first: &[(&str, &str)], attributes: &Attributes) -> Attributes {
    let is_other = |(name, _): &(&str, &str)| first.iter().all(|(own, _)| own != name);
    let all = first
        .iter()
        .copied()
        .chain(attributes.iter().filter(is_other));
    fitting(all.map(|(name, value)| (name, Some(value))))
}

/// Returns the `attributes` that have none of these `names`.
pub fn without(names: &[&str], attributes: &Attributes) -> Attributes {
    Attributes::new(attributes.iter().filter(|(name, _)| !names.contains(name))).unwrap_or_default()
}

/// Returns an origin's `attributes` with the ETag that the cache gave to their writer.
pub(crate) fn with_writers_etag(etag: &str, attributes: &Attributes) -> Attributes {
    let origin_etag = attributes.get(ETAG).unwrap_or_default();
    with(&[(ETAG, etag), (ORIGIN_ETAG, origin_etag)], attributes)
}

/// Returns whether an object store still has the metadata that was `written`. A store adds defaults,
/// and rewrites dates, white space and text that is not ASCII, so those are not compared.
pub(crate) fn has_metadata(stored: &Attributes, written: &Attributes) -> bool {
    let is_added_by_users =
        |name: &str| name.starts_with("x-amz-meta-") || name == "x-amz-tagging-count";
    let is_kept = |(name, value): (&str, &str)| {
        let is_compared =
            is_added_by_users(name) || name.starts_with("content-") || name == "cache-control";
        let words = stored.get(name).unwrap_or_default().split_whitespace();
        !is_compared || !value.is_ascii() || words.eq(value.split_whitespace())
    };
    written.iter().all(is_kept)
        && stored
            .iter()
            .all(|(name, _)| !is_added_by_users(name) || written.get(name).is_some())
}

fn quoted(etag: &str) -> Cow<'_, str> {
    if etag.ends_with('"') {
        etag.into()
    } else {
        format!("\"{etag}\"").into()
    }
}

fn fitting<'a>(pairs: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Attributes {
    let mut room = Attributes::MAX_BYTES;
    let pairs = pairs.filter_map(|(name, value)| Some((name, value?)));
    let fitting = pairs.map_while(|pair| {
        // Fails for a name that is too long, which is skipped.
        let length = Attributes::new([(pair.0, "")]).map(|it| it.as_bytes().len() + pair.1.len());
        room = room.checked_sub(length.unwrap_or(0))?;
        Some(length.is_ok().then_some(pair))
    });
    Attributes::new(fitting.flatten()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use infinicache_wire::Version;

    use super::*;

    fn record(counter: u64) -> Record {
        Record {
            id: Version { epoch: 1, counter },
            size: 5,
            page_bytes: 1 << 10,
            origin: Some(1),
            validator: None,
        }
    }

    #[test]
    fn metadata_beyond_the_limit_is_dropped_from_the_end() {
        let names = ["n".repeat(300), "a".into(), "b".into(), "c".into()];
        let header = |name| (format!("x-amz-meta-{name}"), "v".repeat(2_000));
        let info = ObjectInfo {
            etag: Some("bare".into()),
            headers: names.map(header).to_vec(),
            ..ObjectInfo::default()
        };
        let attributes = of_object(&info, &record(1));
        let names = Vec::from_iter(attributes.iter().map(|it| it.0));
        assert_eq!(names, [ETAG, "x-amz-meta-a", "x-amz-meta-b"]);
        assert_eq!(attributes.get(ETAG), Some("\"bare\""));
    }

    #[test]
    fn derived_etag_follows_the_date_or_else_the_record() {
        let etag = |last_modified, counter| {
            let info = ObjectInfo {
                last_modified,
                ..ObjectInfo::default()
            };
            let attributes = of_object(&info, &record(counter));
            attributes.get(ETAG).unwrap().to_owned()
        };
        assert_eq!(etag(Some(7), 1), etag(Some(7), 2));
        assert_ne!(etag(Some(7), 1), etag(Some(8), 1));
        assert_ne!(etag(None, 1), etag(None, 2));
    }
}
