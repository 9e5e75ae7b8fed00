//! Backing stores that released programs wrote.
//!
//! Each line of a release's `store.txt` describes one key in its `store` directory:
//!
//! ```text
//! DATABASE "KEY" size=BYTES seed=NUMBER expires=MILLISECONDS version=VERSION
//! DATABASE "KEY" absent
//! ```
//!
//! The value is `value(seed, size)`, and `expires` is the reply to `PEXPIRETIME`. Only the Rust
//! client reports versions, so only keys of database 0 have one. The line of an object that was
//! written through S3 ends with `attributes=JSON`.

mod record;

use std::{fs, path::Path};

use infinicache_client::Client;
use redis::AsyncCommands;
use tempfile::TempDir;

use crate::{
    harness::{Cache, PROGRAM, within_deadline},
    release::{self, Items, Release},
};

const LIST: &str = "store.txt";

const DATABASES: u8 = 16;

/// Returns the test value for `seed`, which is also its first byte. Never change this function.
///
/// Each KiB holds its own number, so that a misplaced block is detected although Git can compress
/// the value.
fn value(seed: u8, size: usize) -> Vec<u8> {
    let byte = |offset: usize| match offset % 1024 {
        index @ 1..=4 => u32::try_from(offset / 1024).unwrap().to_le_bytes()[index - 1],
        index => seed.wrapping_add(index as u8),
    };
    (0..size).map(byte).collect()
}

/// Returns the beginning of the line for a key. Bytes other than letters, digits and `/:-` are
/// percent-encoded.
fn subject(database: u8, key: &[u8]) -> String {
    let encode = |byte: &u8| {
        if byte.is_ascii_alphanumeric() || b"/:-".contains(byte) {
            char::from(*byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    format!(
        "{database} \"{}\"",
        key.iter().map(encode).collect::<String>()
    )
}

/// Reads every key of `cache`, and returns its lines as in `store.txt`.
async fn contents(cache: &Cache) -> Items {
    let client = Client::connect([cache.redis.to_string()]);
    let client = within_deadline("the client", client).await.unwrap();
    let mut items = Items::new();
    for database in 0..DATABASES {
        let mut redis = cache.connect(database).await;
        let keys: Vec<Vec<u8>> = redis.keys("*").await.unwrap();
        for key in keys {
            let mut line = subject(database, &key);
            let reply = redis.get(&key).await;
            let reply: Option<Vec<u8>> =
                reply.unwrap_or_else(|error| panic!("GET {line}: {error}"));
            let Some(bytes) = reply else {
                items.insert(line + " lost");
                continue;
            };
            let (seed, size) = (bytes.first().copied().unwrap_or(0), bytes.len());
            let expires: i64 = redis.pexpire_time(&key).await.unwrap();
            line += &format!(" size={size} seed={seed} expires={expires}");
            if database == 0 {
                let metadata = within_deadline("stat", client.stat(&key)).await.unwrap();
                line += &format!(" version={}", metadata.version);
            }
            let mut locate = redis::cmd("IC.LOCATE");
            let locating = locate.arg(&key).arg("PEEK").query_async(&mut redis);
            let located: String = locating.await.unwrap();
            let located: serde_json::Value = serde_json::from_str(&located).unwrap();
            if let Some(attributes) = located.get("attributes") {
                line += &format!(" attributes={attributes}");
            }
            if bytes != value(seed, size) {
                line += " corrupt";
            }
            items.insert(line);
        }
    }
    items
}

/// Returns those of the `absent` lines whose key has no value in `cache`.
///
/// This uses `GET`, because a deleted key could be readable although `KEYS` omits it.
async fn still_absent(cache: &Cache, lines: &Items) -> Items {
    let mut absent = Items::new();
    for line in lines {
        // Absent keys have names that need no encoding.
        if let [database, key, "absent"] = line.split(' ').collect::<Vec<_>>()[..] {
            let mut redis = cache.connect(database.parse().unwrap()).await;
            let value: Option<Vec<u8>> = redis.get(key.trim_matches('"')).await.unwrap();
            absent.extend(value.is_none().then(|| line.clone()));
        }
    }
    absent
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test]
async fn released_stores_open_with_exactly_their_data() {
    if let Some(release) = Release::being_recorded() {
        record::record(release).await;
    }
    for release in Release::with(LIST) {
        let expected = release.read(LIST);
        let store = TempDir::new().unwrap();
        copy_directory(&release.path("store"), store.path());
        // Opening a store appends to its log and collects garbage. The second run shows that the
        // first one destroyed nothing.
        for run in 1..=2 {
            let cache = Cache::start(PROGRAM, |up| up.arg("--store").arg(store.path())).await;
            let mut found = contents(&cache).await;
            found.extend(still_absent(&cache, &expected).await);
            let missing = expected
                .difference(&found)
                .map(|it| format!("expected {it}"));
            let extra = found
                .difference(&expected)
                .map(|it| format!("found    {it}"));
            let problem = format!("the store of {} differs in run {run}", release.name);
            release::assert_none(LIST, &problem, missing.chain(extra));
            cache.stop().await;
        }
    }
}
