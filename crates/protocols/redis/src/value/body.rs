//! Streams the value of a `SET` from the client.

use std::io;

use bytes::Bytes;
use infinicache_connection::{Input, Value};
use infinicache_engine::Source;
use infinicache_wire::{WriteId, write_reference::WriteReference};

/// A value that the cache reads piece by piece from a client, or a reference to a write that a
/// front has already uploaded to the nodes.
#[derive(Debug)]
pub(crate) struct Body<'a, R> {
    value: Value<'a, R>,
    sent: Option<WriteReference>,
}

impl<'a, R> Body<'a, R> {
    /// Creates a body. `reference` is set if a front sent a write reference instead of the bytes.
    pub(crate) fn new(value: Value<'a, R>, reference: Option<&Bytes>) -> Self {
        let sent = reference.map(|text| WriteReference::parse(text).unwrap_or(NO_WRITE));
        Self { value, sent }
    }
}

/// A reference that matches no write, used in place of one that cannot be parsed.
const NO_WRITE: WriteReference = WriteReference {
    write: WriteId {
        epoch: 0,
        sequence: 0,
    },
    data: 0,
    holders: Vec::new(),
};

impl<R: Input> Source for Body<'_, R> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        self.value.read(length).await
    }

    fn sent(&self) -> Option<&WriteReference> {
        self.sent.as_ref()
    }
}
