//! Turns one user's operations into S3 or plain HTTP requests.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use futures_util::future::join_all;
use infinicache_sigv4::{IN_PATH, IN_QUERY};
use percent_encoding::{percent_encode, utf8_percent_encode};

use super::connection::{Call, HttpConnection, Response, Server};
use crate::{
    keys::Keys,
    request::{Failure, Multipart, Operation, Outcome, ReadMode, Request, RequestOutcome, Style},
    value::Pattern,
};

/// One user of an S3 or web server.
#[derive(Debug)]
pub struct HttpUser {
    server: Arc<Server>,
    /// Never empty. All but the first are only for the parts of uploads.
    connections: Vec<HttpConnection>,
    /// The destination of [`ReadMode::Buffer`].
    buffer: Vec<u8>,
}

impl HttpUser {
    /// Connects to `server`.
    ///
    /// # Errors
    ///
    /// Fails if the server is unreachable.
    pub async fn open(server: Arc<Server>) -> Result<Self, Failure> {
        Ok(Self {
            connections: vec![HttpConnection::open(server.clone()).await?],
            buffer: Vec::new(),
            server,
        })
    }

    /// Sends `requests` one at a time, and calls `on_result` with the index and outcome of each.
    ///
    /// # Errors
    ///
    /// Returns the failure that broke a connection. It applies to all unreported requests.
    pub async fn exchange(
        &mut self,
        requests: &[Request],
        style: Style,
        keys: &Keys,
        pattern: &Pattern,
        mut on_result: impl FnMut(usize, Outcome),
    ) -> Result<(), Failure> {
        for (index, request) in requests.iter().enumerate() {
            let mut path = self.server.endpoint.path.clone();
            path.extend(percent_encode(&keys.name(request.key), IN_PATH));
            let outcome = match request.operation {
                Operation::Get => self.get(&path, request, style.read, pattern).await,
                Operation::Set => {
                    let size = request.size.unwrap_or(0);
                    let value = pattern.value(request.key, request.version, size);
                    let stored = match style.multipart {
                        Some(it) if size > it.part_size => self.upload(&path, &value, it).await,
                        _ => self.call("PUT", &path, "", &value).await.map(drop),
                    };
                    stored.map(|()| RequestOutcome::Stored(size))
                }
                Operation::Delete => self.delete(&path).await,
            };
            match outcome {
                Err(failure) if failure.is_final() => return Err(failure),
                outcome => on_result(index, outcome),
            }
        }
        Ok(())
    }

    async fn get(
        &mut self,
        path: &str,
        request: &Request,
        mode: ReadMode,
        pattern: &Pattern,
    ) -> Outcome {
        let range = request.offset.zip(request.size);
        let range = range.map(|(at, size)| format!("range: bytes={at}-{}\r\n", at + size - 1));
        let call = Call {
            method: "GET",
            path,
            headers: range.as_deref().unwrap_or(""),
            ..Call::default()
        };
        let response = self.connections[0].send(call).await?;
        if !matches!(response.head.status, 200 | 206) {
            return absent(response).await.map(|()| RequestOutcome::Miss);
        }
        let length = response.head.length;
        // Only an expected size is allocated, whatever the server announces.
        if let Some(size) = length.filter(|_| mode != ReadMode::Stream && length == request.size) {
            let size = size as usize;
            if mode == ReadMode::Allocate || self.buffer.len() < size {
                self.buffer = vec![0; size];
            }
            response.read_into(&mut self.buffer[..size]).await?;
            return request.received(&self.buffer[..size], pattern);
        }
        let size = length.or(request.size);
        let mut check = size.and_then(|size| request.check(size, pattern));
        let verify = |piece: &[u8]| {
            if let Some(check) = &mut check {
                check.feed(piece);
            }
        };
        let size = response.stream(verify).await?;
        request.hit(size, check)
    }

    async fn delete(&mut self, path: &str) -> Outcome {
        let call = Call {
            method: "DELETE",
            path,
            ..Call::default()
        };
        let response = self.connections[0].send(call).await?;
        match response.head.status {
            200..300 => drop(response.document().await?),
            _ => absent(response).await?,
        }
        Ok(RequestOutcome::Deleted)
    }

    /// Sends a request that must succeed, and returns the body of its response.
    async fn call(
        &mut self,
        method: &str,
        path: &str,
        query: &str,
        body: &[u8],
    ) -> Result<String, Failure> {
        let call = Call {
            method,
            path,
            query,
            body,
            ..Call::default()
        };
        succeeded(self.connections[0].send(call).await?).await
    }

    async fn upload(&mut self, path: &str, value: &[u8], how: Multipart) -> Result<(), Failure> {
        while self.connections.len() < how.connections {
            let connection = HttpConnection::open(self.server.clone()).await?;
            self.connections.push(connection);
        }
        let created = self.call("POST", path, "uploads=", b"").await?;
        let id = element(&created, "UploadId").ok_or(Failure::Protocol)?;
        let upload = format!("uploadId={}", utf8_percent_encode(id, IN_QUERY));
        let completed = match self.send_parts(path, &upload, value, how).await {
            Ok(parts) => self.call("POST", path, &upload, parts.as_bytes()).await,
            failed => failed,
        };
        if completed.is_err() {
            // The first failure is the one to report.
            let _ = self.call("DELETE", path, &upload, b"").await;
        }
        completed.map(drop)
    }

    /// Uploads all parts, and returns the document that completes the upload.
    async fn send_parts(
        &mut self,
        path: &str,
        upload: &str,
        value: &[u8],
        how: Multipart,
    ) -> Result<String, Failure> {
        let next = &AtomicUsize::new(0);
        let connections = self.connections[..how.connections].iter_mut();
        let senders = connections.map(|connection| async move {
            let mut etags = Vec::new();
            loop {
                let index = next.fetch_add(1, Relaxed);
                let Some(body) = value.chunks(how.part_size as usize).nth(index) else {
                    return Ok::<_, Failure>(etags);
                };
                let call = Call {
                    method: "PUT",
                    path,
                    query: &format!("partNumber={}&{upload}", index + 1),
                    body,
                    ..Call::default()
                };
                let mut response = connection.send(call).await?;
                let etag = response.head.etag.take();
                succeeded(response).await?;
                etags.push((index + 1, etag.ok_or(Failure::Protocol)?));
            }
        });
        let mut etags = Vec::new();
        for sent in join_all(senders).await {
            etags.extend(sent?);
        }
        etags.sort();
        let parts = etags.iter().map(|(number, etag)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
        });
        let parts = parts.collect::<Vec<_>>().concat();
        Ok(format!(
            "<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        ))
    }
}

/// Returns the body of a successful response. S3 may report an error with the status 200.
async fn succeeded(response: Response<'_>) -> Result<String, Failure> {
    let status = response.head.status;
    let document = response.document().await?;
    match (status, element(&document, "Code")) {
        (200..300, None) => Ok(document),
        (_, code) => Err(refused(status, code)),
    }
}

/// Succeeds if `response` says that the object does not exist, rather than its bucket.
async fn absent(response: Response<'_>) -> Result<(), Failure> {
    let status = response.head.status;
    match (status, element(&response.document().await?, "Code")) {
        (404, None | Some("NoSuchKey")) => Ok(()),
        (_, code) => Err(refused(status, code)),
    }
}

/// Converts an error response. Keeps its code only if that is a word.
fn refused(status: u16, code: Option<&str>) -> Failure {
    let is_word = |it: &&str| it.len() <= 64 && it.bytes().all(|it| it.is_ascii_alphanumeric());
    Failure::Refused(match code.filter(is_word) {
        Some(code) => format!("{status} {code}"),
        None => status.to_string(),
    })
}

/// Returns the text of the first XML element with this name.
fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}
