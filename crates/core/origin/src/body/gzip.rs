//! Decompresses a body in pieces of bounded size.

use std::{io::Write, mem};

use bytes::{Buf, Bytes};
use flate2::write::MultiGzDecoder;

use crate::{client::Reply, error::OriginError};

/// The output after which a piece is returned, however well the input was compressed.
const PIECE: usize = 256 << 10;

pub(crate) struct Gunzip {
    decoder: MultiGzDecoder<Vec<u8>>,
    input: Bytes,
    has_ended: bool,
}

impl Gunzip {
    pub(crate) fn new() -> Self {
        Self {
            decoder: MultiGzDecoder::new(Vec::new()),
            input: Bytes::new(),
            has_ended: false,
        }
    }

    /// Returns the next decompressed bytes of `reply`, or `None` after a correct checksum.
    pub(crate) async fn next(&mut self, reply: &mut Reply) -> Result<Option<Bytes>, OriginError> {
        let invalid = || OriginError::InvalidResponse("the origin sent invalid gzip data".into());
        loop {
            while !self.input.is_empty() && self.decoder.get_ref().len() < PIECE {
                let taken = self.decoder.write(&self.input).ok().filter(|it| *it > 0);
                self.input.advance(taken.ok_or_else(invalid)?);
            }
            if !self.decoder.get_ref().is_empty() {
                return Ok(Some(mem::take(self.decoder.get_mut()).into()));
            } else if self.has_ended {
                return Ok(None);
            }
            if let Some(piece) = reply.next().await? {
                self.input = piece;
            } else {
                self.has_ended = true;
                self.decoder.try_finish().map_err(|_| invalid())?;
            }
        }
    }
}
