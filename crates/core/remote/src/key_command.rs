//! What is asked of keys and not of the bytes of their values: the Redis commands of these names.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::Error;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    command::{number, unexpected},
    control::{
        Control,
        Repeat::{self, Harmless, Never},
    },
};

/// Keys that a proxy looks at before it answers with those that fit.
const PAGE: &str = "1000";

/// What becomes of the value that a key has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// It is replaced.
    Always,
    /// It stays.
    Never,
}

impl Control {
    /// Removes the values of keys; how many there were.
    ///
    /// # Errors
    ///
    /// What kept the proxy from answering: it is not known which values are there.
    pub async fn delete(&self, keys: impl IntoIterator<Item = Bytes>) -> Result<u64, Error> {
        let mut request = vec![word("DEL")];
        request.extend(keys);
        number(self.request(Never, request).await?)
    }

    /// A section of `INFO`.
    pub(crate) async fn info(&self, section: &'static str) -> Result<String, Error> {
        match self
            .request(Harmless, vec![word("INFO"), word(section)])
            .await?
        {
            BytesFrame::BulkString(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
            other => Err(unexpected(&other)),
        }
    }

    /// Whether a key has a value.
    ///
    /// # Errors
    ///
    /// What kept the proxy from answering.
    pub async fn exists(&self, key: &[u8]) -> Result<bool, Error> {
        self.is_done(Harmless, [word("EXISTS"), copied(key)]).await
    }

    /// Has the value of a key expire after a time, in milliseconds; whether there is one.
    ///
    /// # Errors
    ///
    /// What kept the proxy from answering: it is not known when the value expires.
    pub async fn expire(&self, key: &[u8], after: Duration) -> Result<bool, Error> {
        // As of Redis, whose numbers are signed.
        let millis = after.as_millis().clamp(1, i64::MAX as u128 / 2);
        let request = [word("PEXPIRE"), copied(key), millis.to_string().into()];
        self.is_done(Never, request).await
    }

    /// Has the value of a key stay; whether it would have expired.
    ///
    /// # Errors
    ///
    /// As of [`Self::expire`].
    pub async fn persist(&self, key: &[u8]) -> Result<bool, Error> {
        self.is_done(Never, [word("PERSIST"), copied(key)]).await
    }

    /// Makes the value of a key that of another one too; whether there is one, and the other key
    /// was free or may be overwritten.
    ///
    /// # Errors
    ///
    /// What kept the proxy from answering, or from copying.
    pub async fn copy(&self, from: &[u8], to: &[u8], overwrite: Overwrite) -> Result<bool, Error> {
        let mut request = vec![word("COPY"), copied(from), copied(to)];
        if overwrite == Overwrite::Always {
            request.push(word("REPLACE"));
        }
        self.is_done(Never, request).await
    }

    /// Some keys that begin with `prefix`, and the cursor to go on with, which is 0 at the end. A
    /// key that has a value all the time is among them, perhaps twice.
    ///
    /// # Errors
    ///
    /// What kept the proxy from answering.
    pub async fn scan(&self, prefix: &[u8], cursor: u64) -> Result<(Vec<Bytes>, u64), Error> {
        let request = vec![
            word("SCAN"),
            cursor.to_string().into(),
            word("MATCH"),
            beginning_with(prefix),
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

    /// Sends a request that is answered with whether, or how often, it was done.
    async fn is_done(&self, repeat: Repeat, request: impl Into<Vec<Bytes>>) -> Result<bool, Error> {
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

/// The pattern of keys that begin with `prefix`, whatever is in it.
fn beginning_with(prefix: &[u8]) -> Bytes {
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
    fn a_prefix_is_no_pattern() {
        assert_eq!(beginning_with(b"a/b"), &b"a/b*"[..]);
        assert_eq!(beginning_with(br"[*?]\"), &br"\[\*\?\]\\*"[..]);
        assert_eq!(beginning_with(b""), &b"*"[..]);
    }
}
