//! A set of stored values that must stay readable.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use infinicache_client::Client;
use redis::{AsyncCommands, aio::MultiplexedConnection};
use tokio::task::JoinHandle;

use crate::{
    cluster::{Cluster, Node},
    values::Value,
};

/// Sizes that range from a replicated value to several stripes.
pub(crate) const SIZES: [u64; 7] = [16, 5_000, 40_000, 200_000, 400_000, 1_310_721, 4_000_000];

/// Returns the nodes that hold a chunk of `key`. On a busy machine, others may be awake too.
pub(crate) async fn holders(cluster: &Cluster, key: &str) -> Vec<Node> {
    let stat = cluster.proxies().await.stat(key).await.unwrap();
    let names: Vec<String> = stat.chunks.into_iter().filter_map(|it| it.node).collect();
    let mut nodes = cluster.nodes().await;
    nodes.retain(|node| names.contains(&node.name));
    nodes
}

/// Stored values, with a Redis connection and a smart client to read them.
#[derive(Clone)]
pub(crate) struct Stored {
    values: Vec<(String, Value)>,
    redis: MultiplexedConnection,
    client: Client,
}

impl Stored {
    /// Stores `of_each` values of each size, alternating between the two clients.
    pub(crate) async fn new(cluster: &Cluster, of_each: u32) -> Self {
        Self::through(cluster.redis().await, cluster.client().await, of_each).await
    }

    /// Stores `of_each` values of each size, alternating between `redis` and `client`.
    pub(crate) async fn through(
        redis: MultiplexedConnection,
        client: Client,
        of_each: u32,
    ) -> Self {
        let mut stored = Self {
            values: Vec::new(),
            redis,
            client,
        };
        for number in 0..of_each * SIZES.len() as u32 {
            let size = SIZES[number as usize % SIZES.len()];
            stored.add(Value::new(number, size)).await;
        }
        stored
    }

    /// Replaces both clients with new connections to `cluster`.
    pub(crate) async fn reconnect(&mut self, cluster: &Cluster) {
        self.reconnect_by(cluster.redis().await, cluster.client().await);
    }

    /// Replaces both clients with the given ones.
    pub(crate) fn reconnect_by(&mut self, redis: MultiplexedConnection, client: Client) {
        (self.redis, self.client) = (redis, client);
    }

    /// Stores another value under a new key.
    pub(crate) async fn add(&mut self, value: Value) {
        let key = format!("stored-{}", self.values.len());
        match self.values.len() % 2 {
            0 => drop(self.client.put(&key, value.bytes()).await.unwrap()),
            _ => self.redis.set(&key, value.bytes()).await.unwrap(),
        }
        self.values.push((key, value));
    }

    /// Returns all keys.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.iter().map(|(key, _)| key.as_str())
    }

    /// Reads every value with both clients, and returns the keys that miss.
    ///
    /// # Panics
    ///
    /// If a read fails, a value differs from what was stored, or only one client gets a miss.
    pub(crate) async fn missing(&mut self) -> Vec<&str> {
        let mut missing = Vec::new();
        for (key, value) in &self.values {
            let by_redis: Option<Vec<u8>> = self.redis.get(key).await.unwrap();
            let by_client = match self.client.get(key).await {
                Ok(bytes) => Some(bytes),
                Err(error) if error.is_miss() => None,
                Err(error) => panic!("{key}: {error}"),
            };
            assert_eq!(by_redis.is_some(), by_client.is_some(), "{key}");
            by_redis.iter().for_each(|bytes| value.assert_is(bytes));
            by_client.iter().for_each(|bytes| value.assert_is(bytes));
            if by_redis.is_none() {
                missing.push(key.as_str());
            }
        }
        missing
    }

    /// Asserts that both clients read every value correctly.
    pub(crate) async fn assert_all(&mut self) {
        assert!(self.missing().await.is_empty());
    }

    /// Starts a task that reads all values in a loop.
    pub(crate) fn keep_reading(&self) -> BackgroundReader {
        let stop = Arc::new(AtomicBool::new(false));
        let (mut stored, stopped) = (self.clone(), stop.clone());
        let task = tokio::spawn(async move {
            while !stopped.load(Relaxed) {
                stored.assert_all().await;
            }
        });
        BackgroundReader { stop, task }
    }
}

/// A background task that reads values in a loop.
pub(crate) struct BackgroundReader {
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl BackgroundReader {
    /// Stops the task, and panics if any read failed.
    pub(crate) async fn stop(self) {
        self.stop.store(true, Relaxed);
        self.task.await.unwrap();
    }
}
