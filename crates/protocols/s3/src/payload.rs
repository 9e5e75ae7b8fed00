//! Decodes and verifies the body of a request.
//!
//! A body is protected by a signed hash, by nothing, or by `aws-chunked` framing with signed chunks,
//! a trailing checksum or both. Its stream ends without an error only if every check has passed.
//!
//! - `chunked`: the framing; `checksum`: the algorithms; `digest`: hashes a stream;
//! - `md5_lanes`: hashes the bodies of a batch.

pub(crate) mod checksum;
pub(crate) mod chunked;
pub(crate) mod crc;
pub(crate) mod digest;
pub(crate) mod md5_lanes;

use std::sync::{Arc, OnceLock};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, header};
use infinicache_http::ByteStream;
use infinicache_sigv4::{CONTENT_SHA256, UNSIGNED_PAYLOAD};

use self::{
    checksum::{Algorithm, Checksum},
    chunked::Decoder,
    digest::{Content, Expected},
};
use crate::{
    auth::identity::Identity,
    error::{Result, S3Error},
};

/// A request's body without its framing, and what it must match.
pub(crate) struct Payload {
    /// The declared length. Only a body with chunked transfer coding may have none.
    pub(crate) length: Option<u64>,
    pub(crate) expected: Expected,
    stream: ByteStream,
}

impl Payload {
    /// Reads the headers that describe `body`. Reads nothing of the body itself.
    pub(crate) fn new(headers: &HeaderMap, identity: &Identity, body: ByteStream) -> Result<Self> {
        let text = |name: &str| headers.get(name).map(|it| it.to_str().unwrap_or_default());
        let mut expected = Expected {
            md5: text("content-md5").map(parse_md5).transpose()?,
            ..Expected::default()
        };
        if let Some(Checksum { algorithm, value }) = Checksum::of(headers)? {
            expected.checksum = Some((algorithm, Arc::new(value.into())));
        }
        let (is_signed, has_trailer) = match text(CONTENT_SHA256).unwrap_or(UNSIGNED_PAYLOAD) {
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => (false, true),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" => (true, false),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => (true, true),
            other => {
                expected.sha256 = parse_sha256(other)?;
                if text("x-amz-trailer").is_some() {
                    return Err(S3Error::MALFORMED_TRAILER);
                }
                let length = match text("content-length") {
                    Some(length) => length.parse().ok(),
                    None => (!headers.contains_key(header::TRANSFER_ENCODING)).then_some(0),
                };
                return Ok(Self {
                    length,
                    expected,
                    stream: body,
                });
            }
        };
        let length = text("x-amz-decoded-content-length")
            .map(str::parse)
            .transpose();
        let length = length.map_err(|_| S3Error::MISSING_LENGTH)?;
        let trailer = text("x-amz-trailer")
            .map(Algorithm::of_header)
            .transpose()?;
        if trailer.is_some() && (!has_trailer || expected.checksum.is_some()) {
            return Err(S3Error::MALFORMED_TRAILER);
        }
        let signer = match identity {
            Identity::Key(_, None) if is_signed => return Err(S3Error::SIGNATURE_MISMATCH),
            Identity::Key(_, signer) if is_signed => signer.clone(),
            _ => None,
        };
        let value = Arc::<OnceLock<_>>::default();
        expected.checksum = expected.checksum.or(trailer.map(|it| (it, value.clone())));
        Ok(Self {
            length,
            expected,
            stream: decode(body, Decoder::new(signer, trailer), value),
        })
    }

    /// Returns the verified bytes. Their ETag is their MD5 if there are at most `md5_up_to`.
    pub(crate) fn verified(self, md5_up_to: u64) -> Content {
        Content::new(self.stream, self.length, self.expected, md5_up_to)
    }
}

/// Removes the framing, and sets `trailer` before the stream ends.
fn decode(body: ByteStream, decoder: Decoder, trailer: Arc<OnceLock<String>>) -> ByteStream {
    type State = (ByteStream, Decoder, Bytes, Arc<OnceLock<String>>);
    let next = async |(mut body, mut decoder, mut input, trailer): State| loop {
        if let Some(data) = decoder.decode(&mut input)? {
            return Ok(Some((data, (body, decoder, input, trailer))));
        }
        let Some(piece) = body.try_next().await? else {
            if let Some(value) = decoder.finish()? {
                trailer.get_or_init(|| value);
            }
            return Ok(None);
        };
        input = piece;
    };
    stream::try_unfold((body, decoder, Bytes::new(), trailer), next).boxed()
}

fn parse_md5(text: &str) -> Result<[u8; 16]> {
    let bytes = BASE64_STANDARD.decode(text).unwrap_or_default();
    bytes.try_into().map_err(|_| S3Error::INVALID_DIGEST)
}

fn parse_sha256(text: &str) -> Result<Option<String>> {
    if text == UNSIGNED_PAYLOAD {
        Ok(None)
    } else if text.len() == 64 && text.bytes().all(|it| it.is_ascii_hexdigit()) {
        Ok(Some(text.to_ascii_lowercase()))
    } else {
        let message = "x-amz-content-sha256 must be a SHA-256, UNSIGNED-PAYLOAD or a supported STREAMING value";
        Err(S3Error::INVALID_ARGUMENT.because(message))
    }
}
