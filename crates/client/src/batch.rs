//! Reads, writes and checks many keys at once.
//!
//! The keys are grouped by cache, and the caches are used concurrently. Each gets its keys in
//! windows. The values of a window share their round trips to the leader, and are transferred
//! concurrently in one task, so that the requests to each node leave together.

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_host::{boxed, clock, hash::HashSet};
use infinicache_remote::{Found, LeaderClient};
use tokio::sync::Semaphore;

use crate::{
    error::{Error, ErrorKind},
    get::{EVERYTHING, read_found},
    handle::Client,
    metadata::Version,
    options::PutOptions,
    put_attempt::store_bytes,
};

/// The maximum number of keys per window.
const WINDOW_KEYS: usize = 256;

/// The target number of value bytes that a batch transfers at a time. With more, units would queue
/// for so long that their nodes would count as slow.
const WINDOW_BYTES: usize = 16 << 20;

/// A large value counts as this many bytes, because only a few of its stripes are in flight.
const STREAMED_BYTES: u64 = 4 << 20;

/// A key and its value. The value is empty unless it is being written.
type Entry = (Bytes, Bytes);

impl Client {
    /// Returns the value of each of `keys`, in the same order. This is like [`get`](Self::get), but
    /// up to 256 keys share one round trip to the leader and one exchange with each node.
    ///
    /// The values are not a snapshot: other clients may change some keys in between.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("a", "1").await?;
    /// let values = client.get_many(["a", "b"]).await;
    /// assert!(values[0].as_ref().is_ok_and(|value| value == "1"));
    /// assert!(values[1].as_ref().is_err_and(|error| error.is_miss()));
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<Bytes, Error>> {
        let get = |proxy, window| self.get_window(proxy, window, None);
        self.in_windows(without_values(keys), read_window, get)
            .await
    }

    /// Like [`get_many`](Self::get_many), but a key fails with [`ErrorKind::NoRoom`] if its value
    /// would take a window beyond `limit` bytes. It is for the `infinicache` command.
    #[doc(hidden)]
    pub async fn get_many_within<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        limit: u64,
    ) -> Vec<Result<Bytes, Error>> {
        let get = |proxy, window| self.get_window(proxy, window, Some(limit));
        self.in_windows(without_values(keys), read_window, get)
            .await
    }

    /// Returns whether each of `keys` exists, in the same order.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// client.put("a", "1").await?;
    /// assert_eq!(client.exists_many(["a", "b"]).await, [Ok(true), Ok(false)]);
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    pub async fn exists_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<bool, Error>> {
        self.in_windows(without_values(keys), read_window, exists_window)
            .await
    }

    /// Stores each value under its key, and returns the new versions in the same order. This is
    /// like [`put`](Self::put), but the values share their round trips to the leader.
    ///
    /// The batch is not atomic: each put succeeds or fails on its own. Puts of the same key take
    /// effect in the order given.
    ///
    /// ```
    /// # infinicache_local::run(async |address| {
    /// # let client = infinicache_client::Client::connect([address]).await?;
    /// for stored in client.put_many([("a", "1"), ("b", "2")]).await {
    ///     stored?;
    /// }
    /// # assert_eq!(client.get("b").await?, "2");
    /// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
    /// ```
    pub async fn put_many<K: AsRef<[u8]>, V: Into<Bytes>>(
        &self,
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> Vec<Result<Version, Error>> {
        self.put_many_with(entries, PutOptions::default()).await
    }

    /// Like [`put_many`](Self::put_many), with a time to live or a condition for each put.
    pub async fn put_many_with<K: AsRef<[u8]>, V: Into<Bytes>>(
        &self,
        entries: impl IntoIterator<Item = (K, V)>,
        options: PutOptions,
    ) -> Vec<Result<Version, Error>> {
        let entry = |(key, value): (K, V)| (Bytes::copy_from_slice(key.as_ref()), value.into());
        let entries = entries.into_iter().map(entry).collect();
        let put = |proxy, window| put_window(proxy, window, options);
        self.in_windows(entries, write_window, put).await
    }

    /// Calls `run` on each window of `entries`, and returns the results in the order of `entries`.
    /// `window` returns how many of a cache's remaining entries form its next window.
    async fn in_windows<'a, T, Running>(
        &'a self,
        entries: Vec<Entry>,
        window: fn(&[Entry]) -> usize,
        run: impl Fn(&'a LeaderClient, Vec<Entry>) -> Running,
    ) -> Vec<Result<T, Error>>
    where
        Running: Future<Output = Vec<Result<T, Error>>>,
    {
        let proxies = self.proxies().all();
        let mut groups = vec![Vec::new(); proxies.len()];
        let mut owners = Vec::with_capacity(entries.len());
        for entry in entries {
            let owner = self.proxies().owner_index(&entry.0);
            groups[owner].push(entry);
            owners.push(owner);
        }
        let mut running = Vec::with_capacity(proxies.len());
        for (proxy, group) in proxies.iter().zip(groups) {
            running.push(self.run_group(proxy, group, window, &run));
        }
        let results = join_all(running).await;
        let mut results: Vec<_> = results.into_iter().map(Vec::into_iter).collect();
        let next = |owner: usize| results[owner].next().expect("each entry has a result");
        owners.into_iter().map(next).collect()
    }

    async fn run_group<'a, T, Running>(
        &self,
        proxy: &'a LeaderClient,
        entries: Vec<Entry>,
        window: fn(&[Entry]) -> usize,
        run: &impl Fn(&'a LeaderClient, Vec<Entry>) -> Running,
    ) -> Vec<Result<T, Error>>
    where
        Running: Future<Output = Vec<Result<T, Error>>>,
    {
        let mut results = Vec::with_capacity(entries.len());
        while results.len() < entries.len() {
            let (done, began) = (results.len(), clock::now());
            let rest = &entries[done..];
            results.extend(run(proxy, rest[..window(rest)].to_vec()).await);
            // Otherwise every window would wait for a cache that is down.
            let has_failed = |it: &Result<T, Error>| it.as_ref().is_err_and(Error::is_retryable);
            if clock::now() - began >= self.max_wait() && results[done..].iter().all(has_failed) {
                let text = "not attempted, because the cache did not respond to earlier keys";
                let skipped = || Err(Error::new(ErrorKind::Unreachable, text));
                results.resize_with(entries.len(), skipped);
            }
        }
        results
    }

    #[boxed]
    async fn get_window(
        &self,
        proxy: &LeaderClient,
        window: Vec<Entry>,
        limit: Option<u64>,
    ) -> Vec<Result<Bytes, Error>> {
        let (keys, in_flight) = (keys_of(window), &Semaphore::new(WINDOW_BYTES));
        let lookups = proxy.look_up(&keys, &EVERYTHING, false).await;
        let mut reads = Vec::with_capacity(keys.len());
        let too_large = || Error::new(ErrorKind::NoRoom, "the value exceeds the batch's limit");
        let mut room = limit;
        for (key, lookup) in keys.iter().zip(lookups) {
            let found = lookup.map_err(Error::from_engine).and_then(|found| {
                let found = found.ok_or(Error::NOT_FOUND)?;
                let size = match &found {
                    Found::Value(value) => value.len() as u64,
                    Found::Located(found) => found.located().size,
                };
                if let Some(room) = &mut room {
                    *room = room.checked_sub(size).ok_or_else(too_large)?;
                }
                Ok((found, size))
            });
            reads.push(async move {
                let (found, size) = found?;
                let _share = in_flight
                    .acquire_many(size.min(STREAMED_BYTES) as u32)
                    .await;
                // One more byte shows that a larger value has replaced this one during the read.
                let end = limit.map_or(EVERYTHING.end, |_| size.saturating_add(1));
                let value = read_found(proxy, key, found, 0..end, self.deadline()).await?;
                if value.len() as u64 == end {
                    return Err(too_large());
                }
                Ok(value)
            });
        }
        join_all(reads).await
    }
}

fn without_values<K: AsRef<[u8]>>(keys: impl IntoIterator<Item = K>) -> Vec<Entry> {
    let entry = |key: K| (Bytes::copy_from_slice(key.as_ref()), Bytes::new());
    keys.into_iter().map(entry).collect()
}

fn keys_of(window: Vec<Entry>) -> Vec<Bytes> {
    window.into_iter().map(|(key, _)| key).collect()
}

fn read_window(entries: &[Entry]) -> usize {
    entries.len().min(WINDOW_KEYS)
}

/// Ends a window before a repeated key, because its commits run in no particular order.
fn write_window(entries: &[Entry]) -> usize {
    let (mut keys, mut bytes) = (HashSet::default(), 0);
    for (key, value) in entries.iter().take(WINDOW_KEYS) {
        bytes += value.len();
        if bytes > WINDOW_BYTES || !keys.insert(key) {
            break;
        }
    }
    keys.len().max(1)
}

#[boxed]
async fn exists_window(proxy: &LeaderClient, window: Vec<Entry>) -> Vec<Result<bool, Error>> {
    let replies = proxy.control().exists_many(&keys_of(window)).await;
    let replies = replies.into_iter();
    replies.map(|it| it.map_err(Error::from_engine)).collect()
}

#[boxed]
async fn put_window(
    proxy: &LeaderClient,
    window: Vec<Entry>,
    options: PutOptions,
) -> Vec<Result<Version, Error>> {
    let mut puts = Vec::with_capacity(window.len());
    for (key, value) in &window {
        puts.push(store_bytes(proxy, key, value.clone(), options));
    }
    let mut results = infinicache_remote::batch(puts).await;
    // Open writes cannot be evicted, so a value that did not fit beside the others may fit alone.
    for ((key, value), result) in window.iter().zip(&mut results) {
        if window.len() > 1 && matches!(result, Err(error) if error.kind() == ErrorKind::NoRoom) {
            *result = store_bytes(proxy, key, value.clone(), options).await;
        }
    }
    results
}
