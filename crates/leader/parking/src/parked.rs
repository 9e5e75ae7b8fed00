//! Reads a parked value from the backing store. Concurrent readers share their requests.

use std::{ops::Range, sync::Arc};

use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{self, BoxFuture},
    stream,
};
use infinicache_engine::Error;
use infinicache_objects::{Change, Object, Objects, ValueReader};
use infinicache_pages::{Body, Chunks, Directory, Page, PageError, PageQuery};
use infinicache_store::{Backup, BlobReader, StoreError};
use infinicache_wire::pages::{Intent, Record};
use tracing::warn;

use crate::parking::Parking;

/// Returns the record by which a value in the backing store is read.
pub fn parked_record(object: &Object) -> Record {
    Record::of_value(object.version(), object.size())
}

/// Returns `range` of a parked or backed-up object, or `None` if it is neither.
pub(crate) fn read(cache: &Parking, object: &Arc<Object>, range: Range<u64>) -> Option<Chunks> {
    let value = ParkedValue {
        backup: object.residence.backup()?,
        cache: cache.clone(),
        record: parked_record(object),
        object: object.clone(),
    };
    Some(cache.shared.pages.read(Arc::new(value), range))
}

/// Returns `range` of an object on the nodes. All errors are worth a retry.
pub fn read_from_nodes(
    objects: &Objects,
    object: Arc<Object>,
    range: Range<u64>,
    intent: Intent,
) -> Chunks {
    let interrupted = |error: Error| PageError::Interrupted(error.to_string());
    let open = match intent {
        Intent::Peek => ValueReader::ahead_of_client,
        _ => ValueReader::for_client,
    };
    let reader = match open(objects, &object, range) {
        Ok(reader) => reader,
        Err(error) => return stream::iter([Err(interrupted(error))]).boxed(),
    };
    let next = async |mut reader: ValueReader| Ok(reader.next().await?.map(|it| (it, reader)));
    let objects = objects.clone();
    stream::try_unfold(reader, next)
        .inspect_err(move |_| objects.drop_if_lost(&object))
        .map_err(interrupted)
        .boxed()
}

struct ParkedValue {
    cache: Parking,
    object: Arc<Object>,
    backup: Arc<Backup>,
    record: Record,
}

impl Directory for ParkedValue {
    fn record(&self) -> &Record {
        &self.record
    }

    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>> {
        let catalog = self.cache.objects.catalog();
        let current = catalog.peek_on_nodes(self.object.key());
        let restored = current.filter(|it| {
            let is_copy = it.version() == self.record.id && !Arc::ptr_eq(it, &self.object);
            is_copy && query.intent != Intent::Bypass
        });
        let page = match (restored, query.intent) {
            (Some(restored), intent) => {
                let end = query.range.end;
                Page::Stored(
                    read_from_nodes(&self.cache.objects, restored, query.range, intent),
                    end,
                )
            }
            (None, Intent::Peek | Intent::Speculate) => Page::Busy,
            (None, _) => Page::Missing(None),
        };
        future::ok(page).boxed()
    }

    fn fetch(&self, range: Range<u64>, _: Intent) -> Body {
        let (cache, object) = (self.cache.clone(), self.object.clone());
        let failed = move |error| failed(&cache, &object, &error);
        let next = async |(mut reader, backup): (BlobReader, Arc<Backup>)| {
            Ok(reader.next().await?.map(|piece| (piece, (reader, backup))))
        };
        let reading = (self.backup.read_range(range), self.backup.clone());
        stream::try_unfold(reading, next).map_err(failed).boxed()
    }

    fn relay(&self, range: Range<u64>) -> Chunks {
        self.fetch(range, Intent::Read)
            .map_ok(|piece| vec![piece])
            .boxed()
    }
}

/// Handles a read error: removes a parked value whose backup is missing or corrupt. The result omits
/// the details, which name internal locations and are logged instead.
fn failed(cache: &Parking, object: &Arc<Object>, error: &StoreError) -> PageError {
    // If this proxy no longer leads, a newer leader may have deleted the backup.
    if !matches!(error, StoreError::Gone | StoreError::Corrupt(_))
        || cache.objects.check_open().is_err()
    {
        return PageError::Unavailable("cannot read the value from the backing store".into());
    }
    if object.residence.is_parked() && cache.objects.remove(object, Change::Evicted, "lost") {
        let backup = object.residence.backup();
        warn!(event = "parked_object_lost", ?object, ?backup, %error, "parked object lost");
    }
    PageError::Changed
}
