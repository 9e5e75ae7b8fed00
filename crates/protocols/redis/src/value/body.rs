//! The value of a SET, as it arrives.

use std::io;

use bytes::Bytes;
use infinicache_connection::{Input, Value};
use infinicache_engine::Source;
use infinicache_wire::{WriteId, write_reference::WriteReference};

/// A value that a client is sending: the store takes it piece by piece. Or a front has sent it to
/// the nodes, and tells the write.
#[derive(Debug)]
pub(crate) struct Body<'a, R> {
    value: Value<'a, R>,
    sent: Option<WriteReference>,
}

impl<'a, R> Body<'a, R> {
    /// `reference` is what stands for the value, if its bytes do not come.
    pub(crate) fn new(value: Value<'a, R>, reference: Option<&Bytes>) -> Self {
        let sent = reference.map(|text| WriteReference::parse(text).unwrap_or(NO_WRITE));
        Self { value, sent }
    }
}

/// What stands for no write.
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
