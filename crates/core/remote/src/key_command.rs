//! Redis commands that operate on keys without transferring their values.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::Error;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    command::number,
    control::{
        Control,
        Repeat::{self, Harmless, Never},
    },
    error_reply::unexpected,
};

/// The `COUNT` of a `SCAN`: how many keys the proxy examines per reply.
const PAGE: &str = "1000";

/// The policy for a destination key that already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// Replace its value.
    Always,
    /// Keep its value.
    Never,
}

impl Control {
    /// Deletes `keys` and returns how many existed.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. Some of the keys may have been deleted.
    pub async fn delete(&self, keys: impl IntoIterator<Item = Bytes>) -> Result<u64, Error> {
        let mut request = vec![word("DEL")];
        request.extend(keys);
        number(self.request(Never, request).await?)
    }

    /// Returns a section of `INFO`.
    pub async fn info(&self, section: &'static str) -> Result<String, Error> {
        match self
            .request(Harmless, vec![word("INFO"), word(section)])
            .await?
        {
            BytesFrame::BulkString(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns whether `key` exists.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn exists(&self, key: &[u8]) -> Result<bool, Error> {
        self.request_bool(Harmless, [word("EXISTS"), copied(key)])
            .await
    }

    /// Like [`Self::exists`] for each of `keys`, in one round trip.
    pub async fn exists_many(&self, keys: &[Bytes]) -> Vec<Result<bool, Error>> {
        let request = |key: &Bytes| vec![word("EXISTS"), key.clone()];
        let requests: Vec<_> = keys.iter().map(request).collect();
        let replies = self.pipeline(Harmless, &requests).await.into_iter();
        replies.map(|reply| Ok(number(reply?.0)? > 0)).collect()
    }

    /// Sets the time to live of `key`, with millisecond precision. Returns whether the key exists.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. The expiry may or may not have changed.
    pub async fn expire(&self, key: &[u8], after: Duration) -> Result<bool, Error> {
        // Redis integers are signed.
        let millis = after.as_millis().clamp(1, i64::MAX as u128 / 2);
        let request = [word("PEXPIRE"), copied(key), millis.to_string().into()];
        self.request_bool(Never, request).await
    }

    /// Removes the expiry of `key` and returns whether it had one.
    ///
    /// # Errors
    ///
    /// See [`Self::expire`].
    pub async fn persist(&self, key: &[u8]) -> Result<bool, Error> {
        self.request_bool(Never, [word("PERSIST"), copied(key)])
            .await
    }

    /// Copies the value of `from` to `to`. Returns false if `from` does not exist, or if `to`
    /// exists and may not be overwritten.
    ///
    /// # Errors
    ///
    /// Fails if the request or the copy fails.
    pub async fn copy(&self, from: &[u8], to: &[u8], overwrite: Overwrite) -> Result<bool, Error> {
        let mut request = vec![word("COPY"), copied(from), copied(to)];
        if overwrite == Overwrite::Always {
            request.push(word("REPLACE"));
        }
        self.request_bool(Never, request).await
    }

    /// Returns a page of keys that start with `prefix`, and the next cursor, which is 0 at the end.
    /// A key that exists throughout the scan is returned at least once.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn scan(&self, prefix: &[u8], cursor: u64) -> Result<(Vec<Bytes>, u64), Error> {
        let request = vec![
            word("SCAN"),
            cursor.to_string().into(),
            word("MATCH"),
            prefix_pattern(prefix),
            word("COUNT"),
            word(PAGE),
        ];
        let answer = self.request(Harmless, request).await?;
        let parts = match &answer {
            BytesFrame::Array(parts) => &parts[..],
            _ => &[],
        };
        let [BytesFrame::BulkString(next), BytesFrame::Array(found)] = parts else {
            return Err(unexpected(&answer));
        };
        let next = str::from_utf8(next).ok().and_then(|text| text.parse().ok());
        let keys = found.iter().map(|key| match key {
            BytesFrame::BulkString(key) => Some(key.clone()),
            _ => None,
        });
        let keys: Option<Vec<Bytes>> = keys.collect();
        keys.zip(next).ok_or_else(|| unexpected(&answer))
    }

    /// Sends a request and returns whether its integer reply is positive.
    async fn request_bool(
        &self,
        repeat: Repeat,
        request: impl Into<Vec<Bytes>>,
    ) -> Result<bool, Error> {
        let done = number(self.request(repeat, request.into()).await?)?;
        Ok(done > 0)
    }
}

fn word(word: &'static str) -> Bytes {
    Bytes::from_static(word.as_bytes())
}

fn copied(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(key)
}

/// Returns a glob pattern for keys that start with `prefix`, escaping special characters.
fn prefix_pattern(prefix: &[u8]) -> Bytes {
    let mut pattern = Vec::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if b"*?[]\\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_escaped() {
        assert_eq!(prefix_pattern(b"a/b"), &b"a/b*"[..]);
        assert_eq!(prefix_pattern(br"[*?]\"), &br"\[\*\?\]\\*"[..]);
        assert_eq!(prefix_pattern(b""), &b"*"[..]);
    }
}
