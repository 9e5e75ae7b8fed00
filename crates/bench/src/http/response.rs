//! Reads HTTP/1.1 responses. An error from a function here means that the connection is unusable.

use std::io;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

use crate::request::Failure;

/// Maximum bytes in one line of a response's head.
const MAX_LINE: u64 = 16 << 10;

/// Maximum number of header or trailer lines.
const MAX_HEADERS: usize = 256;

/// The status, and the headers that matter here.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) status: u16,
    /// The length of the body, if it is announced.
    pub(super) length: Option<u64>,
    pub(super) etag: Option<String>,
    /// True if the server closes the connection after this response.
    pub(super) is_last: bool,
    is_chunked: bool,
}

impl Head {
    /// Reads the head of the next final response.
    pub(super) async fn read(input: &mut (impl AsyncBufRead + Unpin)) -> Result<Self, Failure> {
        let mut buffer = Vec::new();
        loop {
            let text = line(input, &mut buffer).await?;
            let mut words = text.strip_prefix("HTTP/1.").unwrap_or("").split(' ');
            let is_last = words.next() == Some("0");
            let status = words.next().and_then(|it| it.parse().ok());
            let mut head = Self {
                status: status.ok_or(Failure::Protocol)?,
                is_last,
                ..Self::default()
            };
            head.read_headers(input, &mut buffer).await?;
            match head.status {
                ..200 => continue,
                204 | 304 => (head.length, head.is_chunked) = (Some(0), false),
                _ if head.is_chunked => head.length = None,
                _ => head.is_last |= head.length.is_none(),
            }
            return Ok(head);
        }
    }

    async fn read_headers(
        &mut self,
        input: &mut (impl AsyncBufRead + Unpin),
        buffer: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        for _ in 0..MAX_HEADERS {
            let text = line(input, buffer).await?;
            if text.is_empty() {
                return Ok(());
            }
            let (name, value) = text.split_once(':').unwrap_or_default();
            let (is, value) = (|it| name.eq_ignore_ascii_case(it), value.trim());
            if is("content-length") {
                self.length = Some(value.parse().map_err(|_| Failure::Protocol)?);
            } else if is("transfer-encoding") {
                self.is_chunked = value.eq_ignore_ascii_case("chunked");
            } else if is("connection") {
                self.is_last |= value.eq_ignore_ascii_case("close");
            } else if is("etag") {
                self.etag = Some(value.into());
            }
        }
        Err(Failure::Protocol)
    }

    /// Reads the body, passing each piece to `take`. Returns its length.
    pub(super) async fn read_body(
        &self,
        input: &mut (impl AsyncBufRead + Unpin),
        mut take: impl FnMut(&[u8]),
    ) -> Result<u64, Failure> {
        if !self.is_chunked {
            return pieces(input, self.length, &mut take).await;
        }
        let (mut buffer, mut total) = (Vec::new(), 0);
        loop {
            let size = line(input, &mut buffer).await?.split(';').next();
            let size = u64::from_str_radix(size.unwrap_or("").trim(), 16);
            let size = size.map_err(|_| Failure::Protocol)?;
            if size == 0 {
                Self::default().read_headers(input, &mut buffer).await?;
                return Ok(total);
            }
            total += pieces(input, Some(size), &mut take).await?;
            if !line(input, &mut buffer).await?.is_empty() {
                return Err(Failure::Protocol);
            }
        }
    }
}

/// Passes `length` bytes to `take`, or all bytes until the connection is closed.
async fn pieces(
    input: &mut (impl AsyncBufRead + Unpin),
    length: Option<u64>,
    take: &mut impl FnMut(&[u8]),
) -> Result<u64, Failure> {
    let (mut seen, end) = (0, length.unwrap_or(u64::MAX));
    while seen < end {
        let piece = input.fill_buf().await?;
        match (piece.len(), length) {
            (0, None) => break,
            (0, Some(_)) => return Err(Failure::Connection(io::ErrorKind::UnexpectedEof)),
            _ => {}
        }
        let used = (end - seen).min(piece.len() as u64) as usize;
        take(&piece[..used]);
        input.consume(used);
        seen += used as u64;
    }
    Ok(seen)
}

/// Returns the next line without its end. A line is cut off before any bytes that are not UTF-8.
async fn line<'a>(
    input: &mut (impl AsyncBufRead + Unpin),
    buffer: &'a mut Vec<u8>,
) -> Result<&'a str, Failure> {
    buffer.clear();
    let length = input.take(MAX_LINE).read_until(b'\n', buffer).await?;
    match buffer.last() {
        Some(b'\n') => {}
        _ if length as u64 == MAX_LINE => return Err(Failure::Protocol),
        _ => return Err(Failure::Connection(io::ErrorKind::UnexpectedEof)),
    }
    let text = buffer.utf8_chunks().next().map_or("", |it| it.valid());
    Ok(text.trim_end())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;
    use tokio::io::BufReader;

    use super::*;

    const RESPONSES: [&str; 3] = [
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 206\r\ncontent-length:5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a\r\nhe\r\n3\r\nllo\r\n0\r\na: b\r\n\r\n",
    ];

    /// Reads a response that arrives in pieces of `size` bytes. Returns its body and what follows.
    fn read(bytes: &[u8], size: usize) -> Result<(Vec<u8>, Vec<u8>), Failure> {
        let reading = async {
            let mut input = BufReader::with_capacity(size, bytes);
            let (head, mut body, mut rest) = (Head::read(&mut input).await?, vec![], vec![]);
            head.read_body(&mut input, |it| body.extend(it)).await?;
            input.read_to_end(&mut rest).await?;
            Ok((body, rest))
        };
        reading.now_or_never().unwrap()
    }

    #[test]
    fn response_ends_exactly_at_its_last_byte() {
        for response in RESPONSES {
            for size in 1..response.len() {
                let both = read(format!("{response}next").as_bytes(), size);
                assert_eq!(both, Ok((b"hello".into(), b"next".into())));
                assert!(read(&response.as_bytes()[..size], 64).is_err());
            }
        }
    }

    #[test]
    fn body_without_a_length_lasts_until_the_close_unless_the_status_has_none() {
        let ended = read(b"HTTP/1.0 200 OK\r\n\r\nall", 2);
        assert_eq!(ended, Ok((b"all".into(), vec![])));
        let empty = read(b"HTTP/1.1 204 No Content\r\n\r\nnext", 2);
        assert_eq!(empty, Ok((vec![], b"next".into())));
    }

    proptest! {
        #[test]
        fn damaged_response_reads_alike_in_pieces_of_any_size(
            which in 0..RESPONSES.len(), place: prop::sample::Index, byte: u8, size in 1_usize..20,
        ) {
            let mut bytes = RESPONSES[which].as_bytes().to_vec();
            *place.get_mut(&mut bytes) = byte;
            prop_assert_eq!(read(&bytes, size), read(&bytes, 1000));
        }
    }
}
