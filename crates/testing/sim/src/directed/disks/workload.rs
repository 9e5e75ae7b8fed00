//! Sends the clients' requests, and checks each reply against what was acknowledged.
//!
//! Each key that is written belongs to one client, so its history is a sequence.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use infinicache_host::{simulation::range, task};
use infinicache_remote::LeaderClient;
use infinicache_wire::pins::Pin;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinHandle;

use crate::{
    audit,
    directed::{
        any_client as client,
        hosts::{Outcome, set_pins},
        stage::pause,
    },
    disk_plan::{DIRECT, MODELS, MOVED, Plan},
    draw::{chance, one_of, pick},
    history::{BUCKET, Millis, now},
    platform,
    values::stamped,
    world::World,
    writable_origin::OriginState,
};

/// The number of clients that write to the buckets with `evict=never`, and the keys of each in each bucket.
const WRITERS: u64 = 2;
const KEYS_PER_WRITER: u64 = 3;

/// The number of objects of the read-only origin. The first two are pinned.
const OBJECTS: usize = 8;

/// The most writes to the write-back bucket.
const SAVES: usize = 8;

/// The prefix of the pinned keys.
pub(super) const PINNED: &str = "models/pinned/";

/// The values that a read of a key may return.
#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    /// The last acknowledged value, and when its write began.
    pub(super) acknowledged: Option<(Bytes, Millis)>,
    /// The values of writes whose outcome is unknown. Each may still take effect.
    doubtful: Vec<Bytes>,
    /// True if the acknowledged value is the origin's, so that it cannot be lost.
    pub(super) is_at_origin: bool,
}

/// The shared state of a run.
pub(super) struct Workload {
    pub(super) world: Arc<World>,
    pub(super) plan: Plan,
    keys: Mutex<BTreeMap<String, Expected>>,
    made_values: Mutex<u64>,
}

impl Workload {
    /// Fills the origin, and pins some of its objects.
    pub(super) async fn prepare(world: &Arc<World>, plan: Plan) -> Outcome<Arc<Self>> {
        let workload = Arc::new(Self {
            world: world.clone(),
            plan,
            keys: Mutex::default(),
            made_values: Mutex::default(),
        });
        // So that the saves stay in the backlog until the faults end.
        workload.origin().refusal = Some(503);
        for key in (0..OBJECTS).map(object_key).chain((0..SAVES).map(save_key)) {
            let value = workload.new_value();
            workload
                .origin()
                .objects
                .insert(client::split(&key).1, value.clone());
            let expected = Expected {
                acknowledged: Some((value, 0)),
                doubtful: Vec::new(),
                is_at_origin: true,
            };
            workload.keys.lock().insert(key, expected);
        }
        let pin = Pin {
            name: PINNED.into(),
            ..Pin::default()
        };
        set_pins(world, &[pin]).await?;
        Ok(workload)
    }

    /// Starts the clients, which end with the faults.
    pub(super) fn start_clients(self: &Arc<Self>) -> Vec<JoinHandle<()>> {
        let mut clients = Vec::from_iter((0..WRITERS).map(|id| task::spawn(self.clone().keep(id))));
        clients.push(task::spawn(self.clone().load()));
        clients.push(task::spawn(self.clone().save()));
        clients
    }

    /// Writes and reads values that exist nowhere else.
    async fn keep(self: Arc<Self>, writer: u64) {
        while self.is_running().await {
            let bucket = one_of(&[MOVED, DIRECT]);
            let key = format!("{bucket}/value-{writer}-{}", range(0, KEYS_PER_WRITER));
            if self.expected(&key).acknowledged.is_none() || chance(30) {
                let _ = self.write(&key).await;
            } else {
                let _ = self.read(&key).await;
            }
        }
    }

    /// Reads the origin's objects.
    async fn load(self: Arc<Self>) {
        while self.is_running().await {
            let _ = self
                .read(&object_key(range(0, OBJECTS as u64) as usize))
                .await;
        }
    }

    /// Replaces objects of the write-back bucket in the order of their keys, and reads them again.
    async fn save(self: Arc<Self>) {
        let mut saved = Vec::new();
        while self.is_running().await {
            match pick(&saved) {
                Some(number) if saved.len() == SAVES || chance(60) => {
                    let _ = self.read(&save_key(number)).await;
                }
                _ => {
                    let _ = self.write(&save_key(saved.len())).await;
                    saved.push(saved.len());
                }
            }
        }
    }

    /// Waits for a client's next turn, and returns whether the faults still last.
    async fn is_running(&self) -> bool {
        pause(1, self.world.swarm.pace).await;
        !self.world.is_calm()
    }

    /// Writes a new value.
    pub(super) async fn write(&self, key: &str) -> Outcome {
        let (value, began) = (self.new_value(), now());
        let written = client::write(&self.world, key, value.clone()).await;
        let mut keys = self.keys.lock();
        let expected = keys.entry(key.into()).or_default();
        if written.is_ok() {
            self.world.history().acknowledged += 1;
            expected.acknowledged = Some((value, began));
            expected.is_at_origin = false;
        } else {
            self.world.count("refused write");
            expected.doubtful.push(value);
        }
        written
    }

    /// Reads `key`, and returns whether it has a value. Records a violation if the reply is wrong.
    pub(super) async fn read(&self, key: &str) -> Outcome<bool> {
        let read = client::read(&self.world, key).await;
        if let Err(error) = &read
            && client::split(key).0 == MODELS
        {
            self.world.violation(format!(
                "{key} cannot be read, although its origin has it: {error}"
            ));
        }
        let value = read?;
        let expected = self.expected(key);
        let (acknowledged, since) = expected.acknowledged.unzip();
        let violation = match (&value, since) {
            (Some(value), _) if expected.doubtful.contains(value) => None,
            (Some(_), _) if value != acknowledged => Some("has other bytes than were acknowledged"),
            (Some(_), _) | (None, None) => None,
            (None, Some(_)) if expected.is_at_origin && expected.doubtful.is_empty() => {
                Some("is a miss, although its origin has it")
            }
            (None, Some(_)) if !self.plan.may_lose => {
                Some("is lost, although no disk has lost too much")
            }
            (None, Some(since)) if !self.is_reported_lost(key, since).await => {
                Some("is a miss, but no loss was reported")
            }
            (None, Some(_)) => None,
        };
        if let Some(violation) = violation {
            self.world.violation(format!("{key} {violation}"));
        }
        self.world.history().hits += u64::from(value.is_some());
        if self.world.drives.are_used() {
            self.world.count("value on disk");
        }
        Ok(value.is_some())
    }

    /// Returns whether the leader reports the loss of `key`. For an unflushed write it does so in the flusher's next round.
    async fn is_reported_lost(&self, key: &str, since: Millis) -> bool {
        if !self.world.was_lost(key, since) {
            pause(1_000, 1_001).await;
        }
        self.world.was_lost(key, since)
    }

    pub(super) fn expected(&self, key: &str) -> Expected {
        self.keys.lock().get(key).cloned().unwrap_or_default()
    }

    /// Returns the known keys that start with `prefix`, in order.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let keys = self.keys.lock();
        keys.keys()
            .filter(|key| key.starts_with(prefix))
            .cloned()
            .collect()
    }

    pub(super) fn origin(&self) -> MutexGuard<'_, OriginState> {
        let origin = self.world.writable_origin.as_ref();
        origin.expect("this scenario has one").state()
    }

    pub(super) async fn leader(&self) -> Outcome<LeaderClient> {
        let run = audit::leader(&self.world)
            .await
            .ok_or("there is no leader")?;
        Ok(platform::leader_client(&run))
    }

    fn new_value(&self) -> Bytes {
        let mut made_values = self.made_values.lock();
        *made_values += 1;
        stamped(*made_values, self.plan.size()).into()
    }
}

fn object_key(number: usize) -> String {
    match number {
        0 | 1 => format!("{PINNED}file-{number}"),
        _ => format!("{MODELS}/file-{number}"),
    }
}

fn save_key(number: usize) -> String {
    format!("{BUCKET}/save-{number}")
}
