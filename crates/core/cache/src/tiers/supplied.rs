//! Objects whose readers supply their pages, such as the files of a mirror.
//!
//! Such an object never changes, so it needs neither a head nor revalidation: its record lives for
//! as long as it has pages. The leader hands out leases, but never learns where the bytes come from
//! or which credentials fetch them.

use infinicache_engine::Error;
use infinicache_wire::{
    Version,
    pages::{Declared, MAX_OBJECT_BYTES, Record, SUPPLIED},
};

use super::page_lease::is_leased;
use crate::{cache::Cache, metadata::origin_record::OriginRecord};

/// How long a record without pages is kept after it was last declared, in milliseconds.
const KEEP_EMPTY_MS: u64 = 60_000;

/// Returns the state of the object with the stored key `key`, after creating it if necessary.
pub(crate) fn declare(
    cache: &Cache,
    key: &[u8],
    origin: u64,
    size: u64,
) -> Result<Declared, Error> {
    let metadata = cache.metadata();
    if size > MAX_OBJECT_BYTES || metadata.policies.origin(key).is_some() {
        return Err(Error::Refused("this object cannot be declared".into()));
    }
    let found = metadata.origin_records.current_or(key, |key| {
        let record = Record {
            id: cache.next_version(),
            size,
            page_bytes: metadata.policies.page_bytes(),
            origin: Some(origin),
            validator: Some(SUPPLIED.into()),
        };
        OriginRecord::new(key, record, true)
    });
    let record = found.record.clone();
    if !record.is_supplied() || record.size != size {
        return Err(Error::Refused("the key has another object".into()));
    }
    // A fetch ends its lease after it has stored its page, so look at the leases first.
    let (leased, mut known) = {
        let mut state = found.state();
        state.expires_at = Some(metadata.now_ms() + KEEP_EMPTY_MS);
        is_leased(&mut state, 0);
        (
            Vec::from_iter(state.leases.keys().copied()),
            state.pages.clone(),
        )
    };
    let mut newest = None;
    known.retain(|index| {
        let page = metadata.catalog.peek(&found.page_key(*index));
        newest = newest.max(page.as_ref().map(|it| it.version()));
        page.is_some()
    });
    let newest = newest.filter(|_| known.len() as u64 == record.pages());
    known.extend(leased);
    Ok(Declared {
        missing: record.pages().saturating_sub(known.len() as u64),
        newest,
        record,
    })
}

/// Retires the record `id` of the stored key `key`. Its pages are deleted in the background.
pub(crate) fn discard(cache: &Cache, key: &[u8], id: Version) {
    let records = &cache.metadata().origin_records;
    records.retire_if(key, |it| it.record.is_supplied() && it.record.id == id);
}

#[cfg(test)]
mod tests {
    use infinicache_pages::Lease;

    use super::*;
    use crate::{
        cache::fixture::OneNode,
        tiers::{
            heads,
            page_lease::{Claim, PageLease},
        },
    };

    #[tokio::test]
    async fn declaration_identifies_the_stored_bytes() {
        let one = OneNode::new().await;
        let (cache, metadata) = (&one.cache, one.cache.metadata());
        let state = || declare(cache, b"key", 1, 5).unwrap();
        let first = state();
        assert_eq!((first.missing, first.newest), (1, None));
        assert!(declare(cache, b"key", 1, 6).is_err());

        let record = metadata.origin_records.current(b"key").unwrap();
        let mut versions = Vec::new();
        for _ in 0..2 {
            let Claim::Granted(lease) = PageLease::claim(cache, &record, 0, 5) else {
                panic!("no lease");
            };
            assert_eq!((state().missing, state().newest), (0, None));
            assert!(lease.store(vec!["bytes".into()]).await);
            drop(lease);
            versions.push(state().newest.unwrap());
            let page = metadata.catalog.peek(&record.page_key(0)).unwrap();
            assert!(cache.deletes().discard(&page, "evicted"));
            assert_eq!(state(), first);
        }
        assert!(versions[0] < versions[1]);

        discard(cache, b"key", Version::default());
        assert_eq!(state(), first);
        discard(cache, b"key", first.record.id);
        assert_ne!(state().record.id, first.record.id);
    }

    #[tokio::test]
    async fn record_lives_while_it_is_declared_or_has_pages() {
        let one = OneNode::new().await;
        let (cache, records) = (&one.cache, &one.cache.metadata().origin_records);
        for key in [b"empty", b"fresh", b"paged"] {
            declare(cache, key, 1, 5).unwrap();
        }
        let paged = records.current(b"paged").unwrap();
        let Claim::Granted(lease) = PageLease::claim(cache, &paged, 0, 5) else {
            panic!("no lease");
        };
        assert!(lease.store(vec!["bytes".into()]).await);
        drop((lease, paged));
        for key in [b"empty", b"paged"] {
            records.current(key).unwrap().state().expires_at = Some(0);
        }
        heads::retire_abandoned(cache);
        let mut kept = records.keys(|_| true);
        kept.sort();
        assert_eq!(kept, ["fresh", "paged"]);
    }
}
