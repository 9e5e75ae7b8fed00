//! Operations for other processes that read [page by page](infinicache_wire::pages).

use std::ops::Range;

use infinicache_engine::{Error, Holders, Pool, ReadError};
use infinicache_host::boxed;
use infinicache_objects::{Layout, ObjectReader, ObjectRef};
use infinicache_pages::{PageError, Pages};
use infinicache_read_through::RemotePage;
use infinicache_wire::{
    WriteId,
    control::PageReply,
    pages::{FetchRequest, FindPage, Intent, ReadRequest, Record},
    token::Permission,
};
use infinicache_write_back::value_key;

use super::{
    Keyspace, connection_resources::ConnectionResources, extent_batch::NEXT_BATCH,
    smart_client::RESERVE_MODE,
};

/// The rest of a lone read from which workers help with it: four pages. Their help costs a read from the nodes.
const MIN_REST_BYTES: u64 = 32 << 20;

impl Keyspace {
    /// Returns the pages that the leader fetches itself.
    pub fn pages(&self) -> &Pages {
        &self.features.pages
    }

    /// Locates a page, or a batch of extents. With `can_fetch`, a missing page is leased to `owned`.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the request is invalid.
    pub fn find_page(
        &self,
        owned: &mut ConnectionResources,
        key: &[u8],
        request: &FindPage,
        can_fetch: bool,
    ) -> Result<PageReply, Error> {
        let key = self.encode_in(request.database, key)?;
        if !request.record.source().is_external() {
            return self.find_extents(&key, request);
        }
        let record = self
            .features
            .read_through
            .record_for_reader(&key, &request.record)
            .ok_or_else(invalid)?;
        let FindPage { index, intent, .. } = *request;
        if index >= record.record.pages() {
            return Err(invalid());
        }
        if let Some(batch) = request.batch.as_ref().filter(|_| intent != Intent::Bypass) {
            let batch = self.page_batch(&record, batch.range.clone(), NEXT_BATCH, request.direct);
            if !batch.stored.is_empty() {
                return Ok(PageReply::Extents(batch));
            }
        }
        let page = self
            .features
            .read_through
            .find_remote(&record, index, intent, can_fetch);
        if let Some(rest) = rest_to_fetch(request, &page, can_fetch) {
            self.features.read_through.contend(&record, &rest);
        }
        Ok(match page {
            RemotePage::Stored(page) => {
                let lease = match page.geometry().stripes() {
                    ..=1 => None,
                    _ => owned.lease_read(&page),
                };
                PageReply::Stored(self.locate_page(&page, lease, request.direct))
            }
            RemotePage::Missing(lease) => PageReply::Missing(lease.map(|lease| {
                let lease = self.features.page_leases.grant(lease);
                owned.add_fetch(lease.clone());
                lease.id
            })),
            RemotePage::Busy => PageReply::Busy,
            RemotePage::Relayed(end) => PageReply::Relayed(end),
        })
    }

    /// Runs a request of a process that fetches pages itself.
    ///
    /// # Errors
    ///
    /// [`Error::NoWrite`] if its lease has ended, or the error from opening the page's write.
    #[boxed]
    pub async fn fetch_page(
        &self,
        owned: &mut ConnectionResources,
        key: &[u8],
        request: &FetchRequest,
    ) -> Result<PageReply, Error> {
        match *request {
            FetchRequest::Claim(ref request) => return self.find_page(owned, key, request, true),
            FetchRequest::Renew(lease) => {
                self.features
                    .page_leases
                    .get(lease)
                    .filter(|it| it.renew())
                    .ok_or(Error::NoWrite)?;
            }
            FetchRequest::End(lease) => self
                .features
                .page_leases
                .get(lease)
                .iter()
                .for_each(|it| it.end()),
            FetchRequest::Report {
                bytes,
                failed,
                database,
                read,
                delivered,
            } => {
                let key = self.encode_in(database, key)?;
                let read_through = &self.features.read_through;
                // First, because the delivered bytes may be those that were fetched.
                read_through.count_remote_fetch(&key, bytes, failed);
                if let Some((length, is_hit)) = read {
                    read_through.count_whole_response(&key, length, is_hit);
                }
                if let Some(delivered) = delivered {
                    read_through.count_delivered(&key, delivered);
                }
            }
            FetchRequest::Declare {
                origin,
                size,
                group,
                ref label,
            } => {
                let key = self.keys.encode(key);
                let declared = self
                    .features
                    .read_through
                    .declare(&key, origin, size, group)?;
                if let Some(label) = label {
                    self.features.read_through.set_label(&key, label);
                }
                return Ok(PageReply::Declared(declared));
            }
            FetchRequest::Adopt(ref request) => {
                self.features
                    .read_through
                    .adopt_parts(&self.objects, &self.keys, key, request)
                    .await?;
            }
            FetchRequest::Discard(id) => self
                .features
                .read_through
                .discard(&self.keys.encode(key), id),
            FetchRequest::Store { lease, direct } => {
                let lease = self.features.page_leases.get(lease).ok_or(Error::NoWrite)?;
                let (key, size) = lease.begin_store().ok_or(Error::NoWrite)?;
                let opening =
                    self.objects
                        .open_write(key, Some(size), false, RESERVE_MODE, &[], None);
                let mut opened = opening.await?;
                if !lease.own(opened.write) {
                    self.objects.abort(opened.write);
                    return Err(Error::NoWrite);
                }
                if direct {
                    let (routes, members) =
                        (self.features.nodes.routes(), opened.members.iter().copied());
                    opened.routes = routes.to(members, opened.write, Permission::Put);
                }
                return Ok(PageReply::Opened(opened));
            }
        }
        Ok(PageReply::Done)
    }

    /// Starts to read a range of one version of a value, which may be parked or an origin's.
    ///
    /// # Errors
    ///
    /// [`PageError::Changed`] if that version no longer exists.
    #[boxed]
    pub async fn read_version(
        &self,
        key: &[u8],
        request: &ReadRequest,
    ) -> Result<ObjectReader, PageError> {
        let key = self.encode_in(request.database, key)?;
        let range = request.range.clone();
        let check = |size| {
            (range.start <= range.end && range.end <= size)
                .then_some(())
                .ok_or_else(invalid)
        };
        if request.record.source().is_external() {
            let record = self
                .features
                .read_through
                .record_for_reader(&key, &request.record)
                .ok_or_else(invalid)?;
            check(record.record.size)?;
            return self
                .features
                .read_through
                .read_record(&record, range, request.bypass)
                .await;
        }
        let found = self.find_version(&key, &request.record, Some(request.write));
        let found = found.ok_or(PageError::Changed)?;
        check(found.size())?;
        if matches!(found.layout(), Layout::Parked) {
            return self.features.read_through.read_parked(&found, range).await;
        }
        match self.read(&found, range).await {
            Ok(reader) => reader.ok_or(PageError::Changed),
            Err(ReadError::Final(error)) => Err(PageError::Unavailable(error.to_string())),
            // Only the reader's lease still holds it, so it would be found, and fail, for as long as the reader retries.
            Err(ReadError::Replaced(_))
                if self.find_version(&key, &request.record, None).is_none() =>
            {
                Err(PageError::Changed)
            }
            Err(ReadError::Replaced(error) | ReadError::Transient(error)) => Err(error.into()),
        }
    }

    /// Locates the next extents of a value without an origin. If that fails, `IC.READ` relays the
    /// bytes or reports why it cannot.
    fn find_extents(&self, key: &[u8], request: &FindPage) -> Result<PageReply, Error> {
        let wanted = request.batch.as_ref().ok_or_else(invalid)?;
        let found = self.find_version(key, &request.record, wanted.write);
        let batch = found
            .filter(|_| request.intent != Intent::Bypass)
            .and_then(|it| self.extent_batch(&it, wanted.range.clone(), NEXT_BATCH, request.direct))
            .filter(|it| !it.stored.is_empty());
        Ok(batch.map_or(PageReply::Relayed(request.record.size), PageReply::Extents))
    }

    /// Returns the value that `record` describes, if it is current or a lease on `write` holds it.
    fn find_version(
        &self,
        key: &[u8],
        record: &Record,
        write: Option<WriteId>,
    ) -> Option<ObjectRef> {
        let is_wanted = |it: &ObjectRef| value_key(&it.0) == key && it.value_version() == record.id;
        let leased = || self.objects.read_leases().leased(write?).filter(is_wanted);
        let current = self
            .features
            .write_back
            .unflushed(key)
            .unwrap_or_else(|| self.objects.find(key));
        current.filter(is_wanted).or_else(leased)
    }
}

/// Returns what is left of a read, if `page` shows that its reader cannot fetch far enough ahead by itself.
fn rest_to_fetch(request: &FindPage, page: &RemotePage, can_fetch: bool) -> Option<Range<u64>> {
    let range = request.batch.as_ref()?.range.clone();
    let left = range.end.saturating_sub(range.start);
    match (page, request.intent) {
        (RemotePage::Busy, Intent::Read) => Some(range),
        // This request names one page. Wherever its read began, it does not end before its length.
        (RemotePage::Busy, Intent::ReadAhead) if request.length > range.end => {
            Some(range.start..request.length)
        }
        // Other reads have taken its process's memory for reading ahead.
        (RemotePage::Missing(Some(_)), Intent::Read) | (RemotePage::Busy, Intent::Peek)
            if can_fetch && (MIN_REST_BYTES..request.length).contains(&left) =>
        {
            Some(range)
        }
        _ => None,
    }
}

fn invalid() -> Error {
    Error::Refused("invalid page request".into())
}
