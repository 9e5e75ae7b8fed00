//! Reads an entry's bytes for the requests that send them.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_objects::{Object, ValueReader};
use infinicache_origin::{ContentMd5, Publication, UploadBody};
use infinicache_transfers::counted;

use super::{progress::Step, state::Transfer};
use crate::store::intact;

/// The size of the pieces of a held body. An origin has to take each within its timeout.
const PIECE_BYTES: usize = 256 << 10;

/// The body of a request that can be repeated.
pub(super) enum Content {
    InPool(Range<u64>),
    Held(Vec<Bytes>),
    Document(Bytes),
}

/// A request that publishes an entry, and the object that should result.
pub(super) struct Request<'a> {
    pub(super) publication: Publication<'a>,
    pub(super) content: Content,
    /// An ETag, without quotes, that only the entry's bytes can have. The origin may give another.
    pub(super) etag: Option<String>,
    pub(super) headers: &'a [(&'a str, &'a str)],
}

impl Transfer {
    pub(super) fn object(&self) -> io::Result<Arc<Object>> {
        intact(&self.cache, &self.key).ok_or_else(|| io::Error::other("the object is lost"))
    }

    /// Returns all bytes of a small entry, with their MD5.
    pub(super) async fn hold(&self) -> io::Result<(Content, ContentMd5)> {
        let mut body = self.read(0..self.key.size)?;
        let mut pieces = Vec::new();
        while let Some(piece) = body.try_next().await? {
            // The reader may need its buffers back before it can continue.
            pieces.extend(piece.chunks(PIECE_BYTES).map(Bytes::copy_from_slice));
        }
        let md5 = ContentMd5::of(body_of(pieces.clone())).await?;
        Ok((Content::Held(pieces), md5))
    }

    /// Returns `content` as a body that reports its progress.
    pub(super) fn body(&self, content: &Content) -> io::Result<UploadBody> {
        let (start, body) = match content {
            Content::InPool(range) => (range.start, self.read(range.clone())?),
            Content::Held(pieces) => (0, body_of(pieces.clone())),
            Content::Document(document) => return Ok(body_of(vec![document.clone()])),
        };
        Ok(counted(body, self.on_sent(start)))
    }

    /// Returns a function that records how many bytes from `start` on have been sent.
    pub(super) fn on_sent(&self, start: u64) -> impl Fn(u64) + Send + use<> {
        let progress = self.progress.clone();
        move |sent| _ = progress.advance(Step::Send(start), sent)
    }

    pub(super) fn read(&self, range: Range<u64>) -> io::Result<UploadBody> {
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        let reader = ValueReader::new(&self.cache.objects, &self.object()?, range);
        let next = |mut reader: ValueReader| async move {
            let pieces = reader.next().await.map_err(io::Error::other)?;
            io::Result::Ok(pieces.map(|pieces| (body_of(pieces), reader)))
        };
        Ok(stream::try_unfold(reader.map_err(io::Error::other)?, next)
            .try_flatten()
            .boxed())
    }
}

fn body_of(pieces: Vec<Bytes>) -> UploadBody {
    stream::iter(pieces).map(Ok).boxed()
}
