//! Reads ranges of one version of an object.
//!
//! The first response chooses the version, and all later requests name its ETag. The gateway answers
//! each with the bytes, or with their location on the nodes.

use std::ops::{Range, RangeBounds};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Method, StatusCode};
use infinicache_engine::ReadRetry;
use infinicache_host::clock;
use infinicache_remote::try_allocate;
use infinicache_wire::{
    control::StoredExtent,
    s3_direct::{LOCATED, PARAMETER},
};
use tokio::sync::Semaphore;
use tracing::debug;

use super::{
    handle::Bucket,
    object_info::ObjectInfo,
    response::Response,
    retry::Retry,
    windows::{self, Window, end_of_window},
};
use crate::{
    error::{Error, ErrorKind},
    get::half_open,
};

/// The number of windows that one read requests concurrently.
const CONCURRENT_WINDOWS: usize = 4;

/// How many of them read from the nodes. Each has several stripes in flight, and more would only
/// leave the CPU cache before they are copied.
const CONCURRENT_DIRECT: usize = 2;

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
                let info = read
                    .finish(windows::plan(&mut [(start, &mut buffer)]), first)
                    .await?;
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

    /// Chooses the version. Also returns the response for `range`, unless that has no bytes.
    async fn begin(
        &self,
        key: &str,
        etag: Option<&str>,
        range: Range<u64>,
    ) -> Result<(Read<'_>, Option<Response>), Error> {
        let mut first = None;
        if !range.is_empty() {
            first = self
                .request_range(key, etag, range, true, &mut self.gateways.retry())
                .await?;
        }
        let info = match &first {
            Some(response) => ObjectInfo::parse(key, &response.headers)
                .ok_or_else(|| Error::invalid_response("headers are missing"))?,
            None => self.stat_version(key, etag).await?,
        };
        let read = Read {
            bucket: self,
            info,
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
        is_direct: bool,
        retry: &mut Retry,
    ) -> Result<Option<Response>, Error> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let mut request = self
            .read_request(Method::GET, key, etag)?
            .header("range", range);
        if is_direct && self.gateways.usable_nodes().is_some() {
            request = request.parameter(PARAMETER, 1);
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

/// A read of one version.
struct Read<'a> {
    bucket: &'a Bucket,
    info: ObjectInfo,
    direct_permits: Semaphore,
}

impl Read<'_> {
    /// Fills `windows`, for the first of which there may be a response already.
    async fn finish(
        self,
        windows: Vec<Window<'_>>,
        mut first: Option<Response>,
    ) -> Result<ObjectInfo, Error> {
        let reads = stream::iter(windows).map(|window| self.fill(window, first.take()));
        let reads = reads
            .buffer_unordered(CONCURRENT_WINDOWS)
            .try_collect::<()>()
            .boxed();
        reads.await?;
        Ok(self.info)
    }

    async fn fill(&self, mut window: Window<'_>, mut first: Option<Response>) -> Result<(), Error> {
        let ObjectInfo {
            key, etag, size, ..
        } = &self.info;
        window.rest.end = window.rest.end.min(*size);
        let mut retry = self.bucket.gateways.retry();
        let mut is_direct = true;
        while !window.rest.is_empty() {
            let rest = window.rest.clone();
            let response = match first.take() {
                None => {
                    self.bucket
                        .request_range(key, Some(etag), rest.clone(), is_direct, &mut retry)
                        .await?
                }
                first => first,
            };
            let response =
                response.ok_or_else(|| Error::invalid_response("the size has changed"))?;
            if is_direct && response.headers.contains_key(LOCATED) {
                if let Err(error) = self.read_nodes(&mut window, response).await {
                    debug!(%error, "direct read failed; reading through the gateway");
                }
                is_direct = window.rest != rest;
            } else if let Err(error) = self.read_body(&mut window, response).await {
                if window.rest != rest {
                    retry = self.bucket.gateways.retry();
                }
                retry.after(error).await?;
            }
        }
        Ok(())
    }

    /// Reads the start of `window` from the extents that `response` lists.
    async fn read_nodes(
        &self,
        window: &mut Window<'_>,
        mut response: Response,
    ) -> Result<(), Error> {
        let gateways = &self.bucket.gateways;
        let extents: Vec<StoredExtent> = response.message().await?;
        response.rest().await?;
        let _permit = self.direct_permits.acquire().await;
        for StoredExtent { range, located, .. } in extents {
            let is_next =
                range.contains(&window.rest.start) && range.end - range.start == located.size;
            let Some(nodes) = gateways.nodes.as_ref().filter(|_| is_next) else {
                break;
            };
            let end = range.end.min(window.rest.end);
            let buffers = window.buffers_until(end, range.start);
            let reading = nodes.read(located, buffers, gateways.options.deadline);
            reading.await.map_err(Error::from_engine)?;
            window.rest.start = end;
        }
        Ok(())
    }

    async fn read_body(
        &self,
        window: &mut Window<'_>,
        mut response: Response,
    ) -> Result<(), Error> {
        let Range { start, end } = window.rest;
        let expected = format!("bytes {start}-{}/{}", end - 1, self.info.size);
        if response
            .headers
            .get("content-range")
            .is_some_and(|it| *it == expected)
        {
            while let Some(piece) = response.next().await? {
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
