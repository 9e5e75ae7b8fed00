//! Tests batches, reads into a buffer and repeated reads against real caches.

use std::time::Duration;

use bytes::Bytes;
use infinicache_client::{Client, ClientOptions, ErrorKind, PutOptions};
use tokio::time::{sleep, timeout};

use crate::{kind, support::value};

const SIZES: [usize; 6] = [0, 1, 16 << 10, (16 << 10) + 1, 100_000, 1_200_000];

/// The tasks of a retried read release their memory in the background.
async fn until_nothing_is_buffered(client: &Client) {
    let released = async {
        while client.buffered_bytes() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(60), released).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_over_shards_may_exceed_the_budget() {
    let (one, other) = tokio::join!(infinicache_local::start(), infinicache_local::start());
    let options = ClientOptions::default().budget(1 << 20);
    let client = options.connect([one, other]).await.unwrap();
    let size = |number: usize| SIZES.get(number).copied().unwrap_or(number * 70);
    let entry = |number| (format!("key:{number}"), value(size(number)));
    let entries: Vec<(String, Bytes)> = (0..600).map(entry).collect();
    let mut keys: Vec<String> = entries.iter().map(|(key, _)| key.clone()).collect();
    keys.push("missing".into());
    // Spawned, because the futures must be `Send`.
    let using = tokio::spawn(async move {
        for stored in client.put_many(entries.clone()).await {
            stored.unwrap();
        }
        for _ in 0..2 {
            let mut values = client.get_many(&keys).await;
            assert_eq!(kind(values.pop().unwrap()), ErrorKind::NotFound);
            assert_eq!(values.len(), entries.len());
            for (read, (key, written)) in values.into_iter().zip(&entries) {
                assert!(read.unwrap() == *written, "{key}");
            }
        }
        let mut exists = client.exists_many(&keys).await;
        assert_eq!(exists.pop(), Some(Ok(false)));
        assert!(exists.len() == entries.len() && exists.iter().all(|it| *it == Ok(true)));
        until_nothing_is_buffered(&client).await;
    });
    using.await.unwrap();
}

#[tokio::test]
async fn puts_of_one_key_apply_in_order() {
    let address = infinicache_local::start().await;
    let client = Client::connect([address]).await.unwrap();
    let entries = [("a", "1"), ("b", "2"), ("a", "3")];
    let absent = PutOptions::default().if_absent();
    let mut stored = client.put_many_with(entries, absent).await;
    assert_eq!(kind(stored.remove(2)), ErrorKind::PreconditionFailed);
    assert_eq!(client.get("a").await.unwrap(), "1");
    let version = client.put_many(entries).await.remove(2).unwrap();
    assert_eq!(client.stat("a").await.unwrap().version, version);
    assert_eq!(client.get("a").await.unwrap(), "3");
}

#[tokio::test]
async fn repeated_reads_see_every_change() {
    let address = infinicache_local::start().await;
    let reader = Client::connect([&address]).await.unwrap();
    let writer = Client::connect([&address]).await.unwrap();
    let mut buffer = vec![0; SIZES[5]];
    let sizes = SIZES.into_iter().chain(SIZES.into_iter().rev());
    for (first, size) in sizes.chain([100_000, 100_000, 1, 100_000]).enumerate() {
        let value = value(first + size).slice(first..);
        writer.put("key", value.clone()).await.unwrap();
        for _ in 0..2 {
            assert!(reader.get("key").await.unwrap() == value);
            let length = reader.read_into("key", &mut buffer).await.unwrap();
            assert!(buffer[..length] == value);
            for (offset, capacity) in [(size / 3, size / 2), (size / 2, size), (size, 1)] {
                let part = &mut buffer[..capacity];
                let length = reader.read_range_into("key", offset as u64, part).await;
                assert!(part[..length.unwrap()] == value[offset..size.min(offset + capacity)]);
            }
        }
        if let Some(short) = size.checked_sub(1) {
            let read = reader.read_into("key", &mut buffer[..short]).await;
            assert_eq!(kind(read), ErrorKind::InvalidInput);
        }
        if first % 3 == 1 {
            writer.delete("key").await.unwrap();
            assert_eq!(kind(reader.get("key").await), ErrorKind::NotFound);
        }
    }
    until_nothing_is_buffered(&reader).await;
}
