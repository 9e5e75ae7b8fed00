//! A light background load of Redis clients that record every failed request and lost value.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use redis::{AsyncCommands, aio::MultiplexedConnection};
use tokio::{task::JoinHandle, time};

use crate::{cluster::until, values::Value};

/// Sizes that range from a replicated value to several stripes.
const SIZES: [u64; 4] = [2_000, 50_000, 400_000, 2_000_000];

/// The number of keys per client.
const KEYS: u32 = 12;

/// The pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(10);

/// Clients that write and read until they are stopped.
pub(crate) struct Traffic {
    stop: Arc<AtomicBool>,
    requests: Arc<AtomicU64>,
    clients: Vec<JoinHandle<Tally>>,
}

/// The number of requests that must be exceeded before the load stops.
const MIN_REQUESTS: u64 = 100;

/// The results of the clients' requests.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) requests: u64,
    pub(crate) failed: Vec<String>,
    pub(crate) lost: Vec<String>,
    pub(crate) slowest: Duration,
}

impl Traffic {
    /// Starts one client on each connection. Clients do not share keys.
    pub(crate) fn start(connections: Vec<MultiplexedConnection>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let requests = Arc::new(AtomicU64::new(0));
        let clients = (0..).zip(connections).map(|(number, connection)| {
            tokio::spawn(client(number, connection, stop.clone(), requests.clone()))
        });
        Self {
            clients: clients.collect(),
            stop: stop.clone(),
            requests: requests.clone(),
        }
    }

    /// Stops the clients and returns their combined results. Each first rereads all its values.
    pub(crate) async fn stop(self) -> Tally {
        until("the clients have sent enough requests", async || {
            (self.requests.load(Relaxed) > MIN_REQUESTS).then_some(())
        })
        .await;
        self.stop.store(true, Relaxed);
        let mut all = Tally::default();
        for client in self.clients {
            let tally = client.await.unwrap();
            all.requests += tally.requests;
            all.failed.extend(tally.failed);
            all.lost.extend(tally.lost);
            all.slowest = all.slowest.max(tally.slowest);
        }
        all
    }
}

impl Tally {
    /// Asserts that no request failed and no value was lost.
    pub(crate) fn assert_clean(&self) {
        assert!(self.failed.is_empty(), "{self:?}");
        assert!(self.lost.is_empty(), "{self:?}");
        assert!(self.requests > MIN_REQUESTS, "{self:?}");
    }
}

async fn client(
    number: u32,
    mut redis: MultiplexedConnection,
    stop: Arc<AtomicBool>,
    requests: Arc<AtomicU64>,
) -> Tally {
    let (mut tally, mut written) = (Tally::default(), HashMap::new());
    let mut turn = 0;
    while !stop.load(Relaxed) {
        let before = tally.requests;
        let key = format!("traffic-{number}-{}", turn * 7 % KEYS);
        if turn % 4 == 0 {
            let size = SIZES[turn as usize / 4 % SIZES.len()];
            let value = Value::new(number << 20 | turn, size);
            let began = time::Instant::now();
            let set: Result<(), _> = redis.set(&key, value.bytes()).await;
            tally.record(began, &key, set.err());
            written.insert(key, value);
        } else if let Some(value) = written.get(&key) {
            read(&mut redis, &key, value, &mut tally).await;
        }
        turn += 1;
        requests.fetch_add(tally.requests - before, Relaxed);
        time::sleep(PAUSE).await;
    }
    for (key, value) in &written {
        read(&mut redis, key, value, &mut tally).await;
    }
    tally
}

async fn read(redis: &mut MultiplexedConnection, key: &str, value: &Value, tally: &mut Tally) {
    let began = time::Instant::now();
    let found: Result<Option<Vec<u8>>, _> = redis.get(key).await;
    match found {
        Ok(Some(bytes)) => {
            value.assert_is(&bytes);
            tally.record(began, key, None);
        }
        Ok(None) => tally.lost.push(key.to_owned()),
        Err(error) => tally.record(began, key, Some(error)),
    }
}

impl Tally {
    fn record(&mut self, began: time::Instant, key: &str, error: Option<redis::RedisError>) {
        self.requests += 1;
        self.slowest = self.slowest.max(began.elapsed());
        self.failed
            .extend(error.map(|error| format!("{key}: {error}")));
    }
}
