//! Reads a part for its MD5, which has to precede it, and then for each attempt to send it.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_engine::Budget;
use infinicache_origin::{ContentMd5, UploadBody};

/// The bytes of one part of a flush. They stay in memory if there is some to spare, and are otherwise read
/// from the nodes again. So a part of any size needs only one stripe.
pub struct PartBody<R> {
    /// The MD5 of the bytes.
    pub md5: ContentMd5,
    read: R,
    held: Option<Vec<Bytes>>,
}

impl<R: Fn() -> io::Result<UploadBody>> PartBody<R> {
    /// Hashes the `length` bytes that `read` yields from buffers of `budget`.
    ///
    /// # Errors
    ///
    /// Fails if they cannot be read.
    pub async fn hash(budget: &Budget, length: u64, read: R) -> io::Result<Self> {
        // The pieces have reservations of their own. This one keeps too many parts from starting to collect
        // theirs, and then waiting for each other's memory.
        let held: Option<Vec<Bytes>> = match budget.reserve_spare(length as usize) {
            Some(_spare) => Some(read()?.try_collect().await?),
            None => None,
        };
        let md5 = ContentMd5::of(open(held.as_deref(), &read)?).await?;
        Ok(Self { md5, read, held })
    }

    /// Returns the body for one attempt. `on_sent` gets the number of bytes that the origin has taken.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are lost.
    pub fn open(&self, on_sent: impl Fn(u64) + Send + 'static) -> io::Result<UploadBody> {
        Ok(counted(open(self.held.as_deref(), &self.read)?, on_sent))
    }
}

fn open(
    held: Option<&[Bytes]>,
    read: impl Fn() -> io::Result<UploadBody>,
) -> io::Result<UploadBody> {
    held.map_or_else(read, |pieces| {
        Ok(stream::iter(pieces.to_vec()).map(Ok).boxed())
    })
}

/// Returns `body`, which calls `on_sent` with the number of its bytes that were taken.
pub fn counted(body: UploadBody, on_sent: impl Fn(u64) + Send + 'static) -> UploadBody {
    let mut sent = 0;
    // A piece counts once the next is asked for. The first is read before there is a connection.
    body.inspect_ok(move |piece| {
        on_sent(sent);
        sent += piece.len() as u64;
    })
    .boxed()
}
