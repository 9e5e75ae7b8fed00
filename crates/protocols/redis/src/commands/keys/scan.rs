//! ```text
//! SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
//! KEYS pattern
//! RANDOMKEY
//! ```
//!
//! `SCAN` returns a batch of keys and the next cursor, which is 0 at the end. As in Redis, a full
//! iteration returns every key that existed throughout, possibly more than once.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use redis_protocol::resp2::types::BytesFrame;
use tokio::sync::Mutex;

use crate::{
    arguments::{integer, word},
    error_reply::{Answer, ErrorReply},
    pattern::{Case, matches},
};

/// The number of keys that `KEYS` scans before it yields.
const BATCH_SIZE: usize = 1_000;

/// Serializes `KEYS` commands, because a reply can use a lot of memory before its size is known.
static KEYS_LOCK: Mutex<()> = Mutex::const_new(());

struct ScanOptions<'a> {
    pattern: &'a [u8],
    count: usize,
    includes_strings: bool,
}

pub(crate) async fn scan(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let cursor = cursor(&args[1])?;
    let options = parse(&args[2..])?;
    let (mut keys, next) = keyspace.scan(cursor, options.count).await?;
    keys.retain(|key| options.includes_strings && is_match(options.pattern, key));
    Ok(BytesFrame::Array(vec![
        BytesFrame::BulkString(next.to_string().into()),
        array(keys),
    ]))
}

pub(crate) async fn keys(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let _guard = KEYS_LOCK.lock().await;
    let (mut found, mut cursor) = (Vec::new(), 0);
    loop {
        let (keys, next) = keyspace.scan(cursor, BATCH_SIZE).await?;
        found.extend(keys.into_iter().filter(|key| is_match(&args[1], key)));
        if next == 0 {
            break;
        }
        cursor = next;
        // Do not starve other tasks when there are many keys.
        tokio::task::yield_now().await;
    }
    // A key that was overwritten during the scan may appear twice.
    found.sort_unstable();
    found.dedup();
    Ok(array(found))
}

pub(crate) async fn random(keyspace: &Keyspace) -> Answer {
    let key = keyspace.random_key().await?;
    Ok(key.map_or(BytesFrame::Null, BytesFrame::BulkString))
}

fn is_match(pattern: &[u8], key: &[u8]) -> bool {
    pattern == b"*" || matches(pattern, key, Case::Sensitive)
}

fn array(keys: Vec<Bytes>) -> BytesFrame {
    BytesFrame::Array(keys.into_iter().map(BytesFrame::BulkString).collect())
}

fn cursor(arg: &[u8]) -> Result<u64, ErrorReply> {
    let cursor = str::from_utf8(arg).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(ErrorReply::text("ERR invalid cursor"))
}

fn parse(mut args: &[Bytes]) -> Result<ScanOptions<'_>, ErrorReply> {
    let mut options = ScanOptions {
        pattern: b"*",
        count: 10,
        includes_strings: true,
    };
    while let [option, value, rest @ ..] = args {
        args = rest;
        match word(option).as_str() {
            "MATCH" => options.pattern = value,
            "COUNT" => {
                let count = usize::try_from(integer(value)?).ok();
                options.count = count.filter(|&count| count > 0).ok_or(ErrorReply::SYNTAX)?;
            }
            "TYPE" => options.includes_strings = value.eq_ignore_ascii_case(b"string"),
            _ => return Err(ErrorReply::SYNTAX),
        }
    }
    if args.is_empty() {
        Ok(options)
    } else {
        Err(ErrorReply::SYNTAX)
    }
}
