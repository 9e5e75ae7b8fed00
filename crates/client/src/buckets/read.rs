//! Reads ranges of one version of an object.
//!
//! The first response chooses the version, and all later requests name its ETag. The gateway answers
//! each with the bytes, or with their location on the nodes.

use std::{
    ops::{Range, RangeBounds},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use http::{Method, StatusCode};
use infinicache_engine::{ReadRetry, addresses, receive_only_at};
use infinicache_host::{boxed, clock, task};
use infinicache_remote::try_allocate;
use infinicache_wire::{
    control::StoredExtent,
    read_sources::{ReadSource, WILL_REPORT_HEADER},
    s3_direct::{LOCATE_UNTIL, LOCATED, PARAMETER, WILL_READ},
    transfers::encode_ranges,
};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{
    direct_reads::DirectReads,
    handle::Bucket,
    locations::Locations,
    object_info::ObjectInfo,
    response::Response,
    retry::Retry,
    windows::{self, Window, end_of_window},
};
use crate::{
    error::{Error, ErrorKind},
    get::half_open,
    load::{
        meter::{Arrival, Waiting, Way},
        summary::Cause,
    },
};

/// The number of windows that one read requests concurrently.
const CONCURRENT_WINDOWS: usize = 4;

/// How many of them read from the nodes. Each has several stripes in flight, and more would only
/// leave the CPU cache before they are copied.
const CONCURRENT_DIRECT: usize = 2;

/// The size from which a planned read is announced: one page.
const MIN_ANNOUNCED_BYTES: u64 = 8 << 20;

impl Bucket {
    /// Returns the bytes of an object.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist.
    pub async fn get(&self, key: &str) -> Result<Bytes, Error> {
        Ok(self.get_range(key, None, ..).await?.0)
    }

    /// Returns a range of an object, clamped to its size, and the object's description.
    ///
    /// # Errors
    ///
    /// See [`read_ranges_into`](Self::read_ranges_into).
    pub async fn get_range(
        &self,
        key: &str,
        etag: Option<&str>,
        range: impl RangeBounds<u64>,
    ) -> Result<(Bytes, ObjectInfo), Error> {
        let Range { start, end } = half_open(&range);
        let mut restarts = ReadRetry::default();
        loop {
            let reading = async {
                let (read, first) = self
                    .begin(key, etag, start..end.min(end_of_window(start)))
                    .await?;
                let length = end.min(read.info.size).saturating_sub(start);
                // `vec!` gets zeroed pages for free, but aborts if there are too few.
                drop(try_allocate(length).map_err(Error::from_engine)?);
                let mut buffer = vec![0; length as usize];
                let lendable = addresses(&buffer);
                let ranges = &mut [(start, &mut buffer[..])];
                let filling = read.finish(windows::plan(ranges), first);
                // SAFETY: this future owns the buffer, and a read leaks no future.
                #[allow(unsafe_code, reason = "saves a copy")]
                let info = unsafe { receive_only_at(lendable, filling) }.await?;
                Ok((buffer.into(), info))
            };
            match reading.boxed().await {
                Err(error) if etag.is_none() => restart(error, &mut restarts)?,
                result => return result,
            }
        }
    }

    /// Fills each buffer with the object's bytes from its offset, and returns the object's description.
    ///
    /// All bytes belong to one version: the one with `etag`, or else the current one. The ranges may
    /// overlap and be in any order. They are clamped to the object's size, so compare that with their
    /// ends.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::BucketOptions::default().build([address])?;
    /// let bucket = client.bucket("models");
    /// let pieces = vec!["header".into(), vec![7; 1 << 20].into()];
    /// bucket.put("tiny", pieces, &Default::default()).await?;
    ///
    /// let mut header = [0; 6];
    /// let mut weights = vec![0; 1 << 20];
    /// let mut ranges = [(0, &mut header[..]), (6, &mut weights[..])];
    /// bucket.read_ranges_into("tiny", None, &mut ranges).await?;
    /// assert!(&header == b"header" && weights == vec![7; 1 << 20]);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist, and
    /// [`ErrorKind::PreconditionFailed`] if the object does not have `etag`. Without `etag`, the read
    /// starts again if the object is replaced. After that or an error, any part of the buffers may
    /// have been overwritten.
    pub async fn read_ranges_into(
        &self,
        key: &str,
        etag: Option<&str>,
        ranges: &mut [(u64, &mut [u8])],
    ) -> Result<ObjectInfo, Error> {
        let mut restarts = ReadRetry::default();
        loop {
            let windows = windows::plan(ranges);
            let range = windows.first().map_or(0..0, |it| it.rest.clone());
            let reading = async {
                let (read, first) = self.begin(key, etag, range).await?;
                read.finish(windows, first).await
            };
            match reading.boxed().await {
                Err(error) if etag.is_none() => restart(error, &mut restarts)?,
                result => return result,
            }
        }
    }

    /// Returns a reader for the version of `key` that has `etag`, of which the caller will read `planned` in
    /// many calls. If much of that is not cached, the cache starts to fetch it from the bucket's origin now.
    pub fn reader(&self, key: &str, etag: &str, planned: Vec<Range<u64>>) -> ObjectReader {
        let locations = Locations::new(planned);
        let info = Arc::new(OnceCell::new());
        ObjectReader {
            bucket: self.clone(),
            key: key.to_owned(),
            etag: etag.to_owned(),
            _announcing: self.announce(key, etag, locations.planned(), info.clone()),
            info,
            plan: Plan {
                locations,
                direct_reads: DirectReads::new(
                    self.gateways.clone(),
                    self.path(key).unwrap_or_default(),
                ),
            },
        }
    }

    /// Tells the cache in the background that `ranges` will be read, and sets `info` from its response.
    fn announce(
        &self,
        key: &str,
        etag: &str,
        ranges: &[Range<u64>],
        info: Arc<OnceCell<ObjectInfo>>,
    ) -> Option<AbortOnDropHandle<()>> {
        if ranges
            .iter()
            .map(|range| range.end - range.start)
            .sum::<u64>()
            < MIN_ANNOUNCED_BYTES
        {
            return None;
        }
        let request = self
            .read_request(Method::HEAD, key, Some(etag))
            .ok()?
            .header(WILL_READ, encode_ranges(ranges));
        let bucket = self.clone();
        let key = key.to_owned();
        let announcing = task::scoped(async move {
            let _permit = bucket.gateways.announcing.lock().await;
            // The reads report any error.
            if let Ok(found) = bucket.head(&key, request).await {
                let _ = info.set(found);
            }
        });
        Some(AbortOnDropHandle::new(
            self.gateways.runtime.spawn(announcing),
        ))
    }

    /// Chooses the version. Also returns the response for `range`, unless that has no bytes.
    #[boxed]
    async fn begin<'a>(
        &'a self,
        key: &str,
        etag: Option<&str>,
        range: Range<u64>,
    ) -> Result<(Read<'a>, Option<Response>), Error> {
        let mut first = None;
        if !range.is_empty() {
            let mut waiting = self.gateways.options.wait_for(Cause::Lookups);
            first = self
                .request_range(key, etag, range, Locate::Range, &mut self.gateways.retry())
                .await?;
            // A response with bytes begins only once the first of them are there.
            if let Some(response) = first
                .as_ref()
                .filter(|it| !it.headers.contains_key(LOCATED))
            {
                waiting.received(&[Arrival::of_response(&response.headers, 0, Way::Http)]);
            }
        }
        let info = match &first {
            Some(response) => ObjectInfo::from_headers(key, &response.headers)?,
            None => self.stat_version(key, etag).await?,
        };
        let read = Read {
            bucket: self,
            info,
            plan: None,
            direct_permits: Semaphore::new(CONCURRENT_DIRECT),
        };
        Ok((read, first))
    }

    /// Requests a range that is not empty. Returns `None` if the object ends before it.
    async fn request_range(
        &self,
        key: &str,
        etag: Option<&str>,
        range: Range<u64>,
        locate: Locate,
        retry: &mut Retry,
    ) -> Result<Option<Response>, Error> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let mut request = self
            .read_request(Method::GET, key, etag)?
            .header("range", range);
        if locate != Locate::No && self.gateways.usable_nodes().is_some() {
            request = request.parameter(PARAMETER, 1);
            if let Locate::Planned { until } = locate {
                request = request.header(WILL_REPORT_HEADER, "1");
                if until > 0 {
                    request = request.header(LOCATE_UNTIL, until.to_string());
                }
            }
        }
        loop {
            let result = match self.gateways.connect(retry).await?.send(&request).await {
                Ok(mut response) if response.status == StatusCode::RANGE_NOT_SATISFIABLE => {
                    response.rest().await.map(|_| None)
                }
                Ok(response) => response.check().await.map(Some),
                Err(error) => Err(error),
            };
            match result {
                Ok(response) => return Ok(response),
                Err(error) => retry.after(error).await?,
            }
        }
    }
}

/// Whether a response may have extents instead of bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Locate {
    No,
    /// Those of the range, which then count as read.
    Range,
    /// Also those up to the offset `until`. The client reports what it reads of them.
    Planned {
        until: u64,
    },
}

/// Returns the final error, unless the object was replaced and the read may start again.
fn restart(error: Error, restarts: &mut ReadRetry) -> Result<(), Error> {
    match error.kind() {
        ErrorKind::PreconditionFailed if restarts.may_restart(clock::now()) => Ok(()),
        ErrorKind::PreconditionFailed => {
            let text = "the object was repeatedly replaced before it could be read";
            Err(Error::new(ErrorKind::Contended, text))
        }
        _ => Err(error),
    }
}

/// A reader of one version of an object. It asks the cache where up to 1 GiB of its planned ranges are, and
/// then reads them from the nodes alone. Any number of tasks can use it concurrently.
#[derive(Debug)]
pub struct ObjectReader {
    bucket: Bucket,
    key: String,
    etag: String,
    info: Arc<OnceCell<ObjectInfo>>,
    _announcing: Option<AbortOnDropHandle<()>>,
    plan: Plan,
}

/// The state that the reads of an [`ObjectReader`] share.
#[derive(Debug)]
struct Plan {
    locations: Locations,
    direct_reads: DirectReads,
}

impl ObjectReader {
    /// Like [`Bucket::read_ranges_into`]. The ranges need not have been planned.
    ///
    /// # Errors
    ///
    /// After the object is replaced or deleted, or access is revoked, this may still return the bytes of
    /// its version for a minute before it fails.
    pub async fn read_ranges_into(
        &self,
        ranges: &mut [(u64, &mut [u8])],
    ) -> Result<ObjectInfo, Error> {
        let stat = || {
            self.bucket
                .stat_version(&self.key, Some(&self.etag))
                .boxed()
        };
        let read = Read {
            bucket: &self.bucket,
            info: self.info.get_or_try_init(stat).await?.clone(),
            plan: Some(&self.plan),
            direct_permits: Semaphore::new(CONCURRENT_DIRECT),
        };
        read.finish(windows::plan(ranges), None).await
    }

    /// Returns whether any bytes have come from the gateway instead of the nodes.
    pub(crate) fn has_used_gateway(&self) -> bool {
        self.plan.locations.has_been_cold()
    }

    /// Reports the reads now, because the process may exit before a report in the background is sent.
    pub(crate) async fn send_report(&self) {
        if let Some(report) = self.plan.direct_reads.take_report() {
            report.await;
        }
    }
}

/// The way to the next bytes of a window.
enum Supply {
    /// The extents in an earlier response.
    Remembered(Vec<StoredExtent>),
    Located(Vec<StoredExtent>),
    Body(Box<Response>),
}

/// A read of one version.
struct Read<'a> {
    bucket: &'a Bucket,
    info: ObjectInfo,
    direct_permits: Semaphore,
    plan: Option<&'a Plan>,
}

impl Supply {
    async fn of(mut response: Response, is_direct: bool) -> Self {
        if !is_direct || !response.headers.contains_key(LOCATED) {
            return Self::Body(Box::new(response));
        }
        let extents = response.message().await;
        // This only makes the connection reusable.
        if extents.is_ok() {
            let _ = response.rest().await;
        }
        Self::Located(extents.unwrap_or_default())
    }
}

impl Read<'_> {
    fn locations(&self) -> Option<&Locations> {
        self.plan.map(|plan| &plan.locations)
    }

    /// Fills `windows`, for the first of which there may be a response already.
    fn finish<'a>(
        self,
        windows: Vec<Window<'a>>,
        mut first: Option<Response>,
    ) -> BoxFuture<'a, Result<ObjectInfo, Error>>
    where
        Self: 'a,
    {
        Box::pin(async move {
            let reads = stream::iter(windows).map(|window| self.fill(window, first.take()));
            let reads = reads
                .buffer_unordered(CONCURRENT_WINDOWS)
                .try_collect::<()>()
                .boxed();
            reads.await?;
            Ok(self.info)
        })
    }

    async fn fill(&self, mut window: Window<'_>, mut first: Option<Response>) -> Result<(), Error> {
        window.rest.end = window.rest.end.min(self.info.size);
        let gateways = &self.bucket.gateways;
        let mut retry = gateways.retry();
        let mut is_direct = true;
        let mut waiting = gateways.options.wait_for(Cause::Lookups);
        while !window.rest.is_empty() {
            let began = clock::now();
            let rest = window.rest.clone();
            let supply = match first.take() {
                Some(response) => Supply::of(response, true).await,
                None => self.find(&rest, is_direct, &mut retry).await?,
            };
            let may_be_stale = matches!(supply, Supply::Remembered(_));
            let failure = match supply {
                Supply::Body(response) => {
                    let is_detour = gateways.nodes.as_ref().is_some_and(|nodes| {
                        nodes.were_unreachable() && (!is_direct || !nodes.wants_routes())
                    });
                    let way = if is_detour { Way::Detour } else { Way::Http };
                    self.read_body(&mut window, *response, way, &mut waiting)
                        .await
                        .err()
                }
                Supply::Remembered(extents) | Supply::Located(extents) => {
                    let failure = self
                        .read_nodes(&mut window, extents, began, &mut waiting)
                        .await
                        .err();
                    if failure.is_some() || window.rest == rest {
                        debug!(?failure, "direct read failed");
                        self.locations().inspect(|locations| locations.clear());
                    }
                    // The gateway would only add to the load of a busy node.
                    let overload = failure.filter(|error| {
                        error.is_retryable()
                            && gateways.nodes.iter().any(|nodes| nodes.has_busy_node())
                    });
                    is_direct = window.rest != rest || may_be_stale || overload.is_some();
                    overload
                }
            };
            if let Some(error) = failure {
                if window.rest != rest {
                    retry = gateways.retry();
                }
                retry.after(error).await?;
            }
        }
        Ok(())
    }

    /// Returns the supply for the start of `range`. It is a body unless `is_direct`.
    async fn find(
        &self,
        range: &Range<u64>,
        is_direct: bool,
        retry: &mut Retry,
    ) -> Result<Supply, Error> {
        let mut permit = None;
        let mut until = 0;
        if let Some(locations) = self.locations()
            && is_direct
        {
            match locations.find(range).await {
                Ok(extents) => return Ok(Supply::Remembered(extents)),
                Err(None) => {}
                Err(granted) => {
                    permit = granted;
                    until = locations.end_of_span(range.start);
                }
            }
        }
        let ObjectInfo { key, etag, .. } = &self.info;
        let locate = match self.plan {
            _ if !is_direct => Locate::No,
            Some(_) => Locate::Planned { until },
            None => Locate::Range,
        };
        let response = self
            .bucket
            .request_range(key, Some(etag), range.clone(), locate, retry)
            .await?;
        let response = response.ok_or_else(|| Error::invalid_response("the size has changed"))?;
        let supply = Supply::of(response, is_direct).await;
        match (self.locations(), &supply) {
            (Some(locations), Supply::Located(extents)) => {
                locations.record(range.start..until, extents);
            }
            (Some(locations), _) => locations.record(0..0, &[]),
            (None, _) => {}
        }
        drop(permit);
        Ok(supply)
    }

    /// Reads the start of `window` from `extents`, for which it `began` to look then.
    async fn read_nodes(
        &self,
        window: &mut Window<'_>,
        extents: Vec<StoredExtent>,
        mut began: Instant,
        waiting: &mut Waiting,
    ) -> Result<(), Error> {
        let gateways = &self.bucket.gateways;
        let queued = clock::now();
        let _permit = self.direct_permits.acquire().await;
        // The wait for this read's other windows is no latency of the cache.
        began += clock::now() - queued;
        for StoredExtent {
            range, mut located, ..
        } in extents
        {
            if let Some(port) = gateways.options.node_port {
                let suffix = format!(":{port}");
                located
                    .routes
                    .retain(|route| route.address.ends_with(&suffix));
            }
            let is_next = !window.rest.is_empty()
                && range.contains(&window.rest.start)
                && range.end - range.start == located.size;
            let Some(nodes) = gateways.nodes.as_ref().filter(|_| is_next) else {
                break;
            };
            let end = range.end.min(window.rest.end);
            let buffers = window.buffers_until(end, range.start);
            let source = ReadSource::of_level(located.level);
            let fetched_micros = located.fetched().map(|version| version.counter);
            let reading = nodes.read(located, buffers, gateways.options.deadline);
            let times = reading.await.map_err(Error::from_engine)?;
            let bytes = end - window.rest.start;
            window.rest.start = end;

            gateways.read_totals.lock().from_nodes += bytes;
            waiting.count_replies(source, &times);
            waiting.received(&[Arrival {
                bytes,
                source: Some(source),
                fetched_micros,
                way: Way::FromNodes,
            }]);
            if let Some(plan) = self.plan {
                plan.direct_reads
                    .add(source, bytes, began, times.first_reply.unwrap_or(began));
            }
            began = clock::now();
        }
        Ok(())
    }

    async fn read_body(
        &self,
        window: &mut Window<'_>,
        mut response: Response,
        way: Way,
        waiting: &mut Waiting,
    ) -> Result<(), Error> {
        let Range { start, end } = window.rest;
        let expected = format!("bytes {start}-{}/{}", end - 1, self.info.size);
        if response
            .headers
            .get("content-range")
            .is_some_and(|it| *it == expected)
        {
            let mut arrival = Arrival::of_response(&response.headers, 0, way);
            while let Some(piece) = response.next().await? {
                arrival.bytes = piece.len() as u64;
                self.bucket.gateways.read_totals.lock().through_gateway += arrival.bytes;
                waiting.received(&[arrival]);
                window.fill(&piece);
            }
        }
        if window.rest.is_empty() {
            Ok(())
        } else {
            Err(Error::invalid_response(
                "it does not have the requested range",
            ))
        }
    }
}
