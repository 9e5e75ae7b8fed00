//! Sends the clients' requests, and checks each reply against the ledger.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_host::simulation::range;
use infinicache_remote::LeaderClient;
use infinicache_wire::pins::{Pin, PinState};
use parking_lot::{Mutex, MutexGuard};

use super::ledger::{Entry, Ledger, cost};
use crate::{
    audit,
    directed::{
        any_client as client,
        hosts::{Outcome, eventually, report},
        stage::pause,
    },
    draw::{chance, one_of, pick},
    history::{Millis, now},
    mirror::{self, Mirror},
    platform,
    scenario::Feature,
    settings::{Bucket, Content, MODELS, Settings},
    swarm::Size,
    values::{bytes_of, stamped, value_id},
    world::World,
    writable_origin::OriginState,
};

/// The prefix of the pinned keys.
pub(super) const PINNED: &str = "models/pinned/";

/// The most objects of the origin, and the most files of the mirror.
const MAX_OBJECTS: u64 = 40;

/// The shared state of a run.
pub(super) struct Workload {
    pub(super) world: Arc<World>,
    pub(super) settings: Settings,
    ledger: Mutex<Ledger>,
    /// The IDs of the mirror's files.
    files: Vec<u64>,
    clients: u64,
    made_values: Mutex<u64>,
}

impl Workload {
    /// Waits for a leader, and fills the origin.
    pub(super) async fn prepare(world: &Arc<World>, settings: Settings) -> Outcome<Arc<Self>> {
        let origin_bytes = settings.room() * settings.origin_percent / 100;
        let file_count = (origin_bytes / (100 << 10)).clamp(1, MAX_OBJECTS);
        let file = |number| {
            value_id(
                100 + number,
                one_of(&[Size::Small, Size::Medium, Size::Shard]),
            )
        };
        let workload = Self {
            world: world.clone(),
            ledger: Mutex::new(Ledger::new()),
            files: (0..file_count)
                .filter(|_| settings.has(Feature::Mirrors))
                .map(file)
                .collect(),
            clients: range(1, 4),
            made_values: Mutex::default(),
            settings,
        };
        workload.origin().bytes_per_ms = one_of(&[0, 200]);
        if workload.settings.has(Feature::Origins) {
            workload.fill_origin(origin_bytes);
        }
        eventually(|| async {
            let closed = report(world).await?.closed;
            closed.map_or(Ok(()), |reason| Err(reason.to_string()))
        })
        .await?;
        // For the followers to find the leader.
        pause(3_000, 3_001).await;
        Ok(Arc::new(workload))
    }

    fn fill_origin(&self, bytes: u64) {
        let pinned_count = one_of(&[1, 3, 8]);
        let mut total = 0;
        for number in 0..MAX_OBJECTS {
            let key = if number < pinned_count {
                format!("{PINNED}{number}.")
            } else {
                format!("{MODELS}/file-{number}.")
            };
            let value = self.new_value();
            total += value.len() as u64;
            self.origin()
                .objects
                .insert(client::split(&key).1, value.clone());
            self.ledger().entry(&key).value = Some(value);
            if total > bytes {
                break;
            }
        }
    }

    /// Lets all clients send some requests.
    pub(super) async fn run_round(&self) -> Outcome {
        self.update_room().await?;
        let clients = (0..self.clients).map(|client| async move {
            for _ in 0..range(10, 50) / self.clients {
                pause(1, self.world.swarm.pace).await;
                self.send_any(client).await;
            }
        });
        tokio::join!(join_all(clients), self.change_pin()).1
    }

    /// Records the room that the cache states.
    pub(super) async fn update_room(&self) -> Outcome {
        let stated = eventually(|| report(&self.world)).await?.pinnable_bytes;
        let mut ledger = self.ledger();
        ledger.room = ledger.room.min(stated.ok_or("the cache states no room")?);
        ledger.record_pressure(&self.settings);
        Ok(())
    }

    async fn send_any(&self, client: u64) {
        if let Some(file) = pick(&self.files).filter(|_| chance(25)) {
            return self.read_file(file).await;
        }
        let buckets = &self.settings.buckets;
        let favorite = buckets.get(self.settings.favorite_bucket);
        let bucket = favorite
            .filter(|_| chance(70))
            .cloned()
            .unwrap_or_else(|| one_of(buckets));
        let prefix = match bucket.content {
            Content::Origin => format!("{MODELS}/"),
            _ => format!("{}/{client}-", bucket.name),
        };
        let existing = pick(&self.keys(&prefix));
        let value = self.new_value();
        let has_room = {
            let ledger = self.ledger();
            let taken = ledger.taken_from_values(&self.settings);
            taken + cost(&self.settings, value.len() as u64)
                <= ledger.room * self.settings.value_percent / 100
        };
        match existing {
            Some(key) if bucket.content == Content::Origin || chance(30) => {
                // Several reads make an object popular.
                for _ in 0..one_of(&[1, 1, 4]) {
                    let _ = self.read(&key).await;
                }
            }
            Some(key) if !has_room || chance(5) => self.change(&bucket, &key, None).await,
            Some(key) if chance(15) => self.change(&bucket, &key, Some(value)).await,
            _ if has_room => {
                let key = format!("{prefix}{}.", self.made_values.lock());
                self.change(&bucket, &key, Some(value)).await;
            }
            _ => {}
        }
    }

    /// Writes `value`, or deletes the key. Records a violation if that fails without a reason.
    async fn change(&self, bucket: &Bucket, key: &str, value: Option<Bytes>) {
        let began = now();
        {
            let mut ledger = self.ledger();
            let entry = ledger.entry(key);
            entry.doubtful.push(value.clone());
            entry.used = Some(began..Millis::MAX);
            entry.is_kept = bucket.content == Content::WriteBack;
            ledger.record_pressure(&self.settings);
        }
        let changed = match &value {
            Some(value) => client::write(&self.world, key, value.clone()).await,
            None => client::delete(&self.world, key).await,
        };
        let mut ledger = self.ledger();
        ledger.record_pressure(&self.settings);
        let entry = ledger.entry(key);
        entry.used = Some(began..now());
        let Err(error) = changed else {
            entry.doubtful.pop();
            entry.value = value;
            entry.written = began..now();
            self.world.history().acknowledged += 1;
            return;
        };
        self.world.count("refused write");
        // Room for `evict=never` is promised whatever else is written, and a write-back bucket can write through.
        let exceeded_at = match bucket.content {
            Content::Values => ledger.values_exceeded_at,
            Content::KeptValues => ledger.kept_exceeded_at,
            Content::Origin | Content::WriteBack => None,
        };
        let lacks_room =
            ledger.has_exceeded_quota(bucket.name, began) || exceeded_at >= Some(began);
        if !ledger.is_failing && !lacks_room {
            self.world
                .violation(format!("{key} fits, but was refused: {error}"));
        }
    }

    /// Reads `key`, and returns whether it has a value. Records a violation if the reply is wrong.
    pub(super) async fn read(&self, key: &str) -> Outcome<bool> {
        let began = self.begin_read(key);
        let read = client::read(&self.world, key).await;
        let mut ledger = self.ledger();
        ledger.entry(key).used = Some(began..now());
        let bucket = self.settings.bucket_of(key).expect("the key has a bucket");
        let entry = &ledger.keys[key];
        let violation = match &read {
            Ok(value) => self.judge(&ledger, bucket, entry, value, began),
            // A value can be evicted or expire while it is read.
            Err(_) if ledger.is_failing || self.may_be_gone(&ledger, bucket, entry) => None,
            Err(_) => Some("cannot be read"),
        };
        if let Some(violation) = violation {
            let error = read.as_ref().err();
            self.world
                .violation(format!("{key} {violation}: {error:?}"));
        }
        self.world.history().hits += u64::from(matches!(read, Ok(Some(_))));
        Ok(read?.is_some())
    }

    fn begin_read(&self, key: &str) -> Millis {
        let mut ledger = self.ledger();
        ledger.entry(key).used = Some(now()..Millis::MAX);
        ledger.record_pressure(&self.settings);
        now()
    }

    /// Returns what is wrong with the reply `value` to a read that `began` then.
    fn judge(
        &self,
        ledger: &Ledger,
        bucket: &Bucket,
        entry: &Entry,
        value: &Option<Bytes>,
        began: Millis,
    ) -> Option<&'static str> {
        let has_origin = matches!(bucket.content, Content::Origin | Content::WriteBack);
        let has_expired = |ttl| !has_origin && began > entry.written.end + ttl;
        // An origin has an older value if an unflushed write was lost.
        let may_be_older = has_origin && ledger.lost_nodes_until >= Some(entry.written.start);
        match value {
            _ if entry.doubtful.contains(value) => None,
            _ if may_be_older && bucket.content == Content::WriteBack => None,
            Some(_) if *value != entry.value => Some("has other bytes than were acknowledged"),
            Some(_) if bucket.ttl.is_some_and(has_expired) => Some("has outlived its time"),
            Some(_) => None,
            None if entry.value.is_none() || self.may_be_gone(ledger, bucket, entry) => None,
            None => Some("has disappeared before its time"),
        }
    }

    /// Returns whether the acknowledged value of `entry` may have expired, or may have been evicted or lost.
    fn may_be_gone(&self, ledger: &Ledger, bucket: &Bucket, entry: &Entry) -> bool {
        let since = entry.written.start;
        let may_be_lost = ledger.lost_nodes_until >= Some(since);
        let may_have_expired = bucket.ttl.is_some_and(|ttl| now() >= since + ttl);
        match bucket.content {
            Content::Origin => false,
            Content::WriteBack => may_be_lost,
            Content::KeptValues => may_be_lost || may_have_expired,
            Content::Values => {
                may_be_lost
                    || may_have_expired
                    || ledger.values_exceeded_at >= Some(since)
                    || ledger.has_exceeded_quota(bucket.name, since)
            }
        }
    }

    /// Reads all of a mirrored file, whose bytes the mirror checks.
    async fn read_file(&self, file: u64) {
        let key = mirror::key_of(file);
        self.ledger().entry(&key).value = Some(bytes_of(file).into());
        let began = self.begin_read(&key);
        let reading = async {
            let mirror = Mirror::new(&self.world, &self.leader().await?);
            let object = mirror.declare(file).await.map_err(|it| it.to_string())?;
            let read = mirror.read(file, &object, 0..object.state().record.size);
            read.await.map_err(|error| error.to_string())
        };
        let read = client::within_timeout(reading).await;
        let mut ledger = self.ledger();
        ledger.entry(&key).used = Some(began..now());
        if let Err(error) = read
            && !ledger.is_failing
        {
            self.world
                .violation(format!("{key} cannot be read: {error}"));
        }
    }

    /// Adds the pin at some time of the round, or rarely removes it.
    async fn change_pin(&self) -> Outcome {
        if !self.settings.has(Feature::Pins) {
            return Ok(());
        }
        pause(0, 10 * self.world.swarm.pace).await;
        let should_pin = chance(80);
        if should_pin {
            let keys = self.keys(PINNED);
            let mut ledger = self.ledger();
            keys.iter().for_each(|key| ledger.entry(key).is_kept = true);
            ledger.record_pressure(&self.settings);
        }
        let change = |pins: &mut Vec<Pin>| match pins.first() {
            None if should_pin => pins.push(Pin {
                name: PINNED.into(),
                ..Pin::default()
            }),
            Some(_) if !should_pin => pins.clear(),
            _ => {}
        };
        eventually(|| async {
            let leader = self.leader().await?;
            let changed = client::within_timeout(async {
                let changed = leader.change_pins(change).await;
                changed.map_err(|error| error.to_string())
            });
            changed.await.map_err(|it| format!("cannot pin: {it}"))
        })
        .await
    }

    /// Returns the state of the pin, if there is one.
    pub(super) async fn pin(&self) -> Outcome<Option<PinState>> {
        if !self.settings.has(Feature::Pins) {
            return Ok(None);
        }
        let pins = eventually(|| async {
            let pins = self.leader().await?.pins().await;
            pins.map_err(|error| format!("cannot list the pins: {error}"))
        });
        Ok(pins.await?.pop().map(|pin| pin.state))
    }

    /// Returns the keys that start with `prefix` and have or may have a value.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let ledger = self.ledger();
        let entries = ledger.keys.iter().filter(|(key, entry)| {
            key.starts_with(prefix) && (entry.value.is_some() || !entry.doubtful.is_empty())
        });
        entries.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    pub(super) fn origin(&self) -> MutexGuard<'_, OriginState> {
        let origin = self.world.writable_origin.as_ref();
        origin.expect("this scenario has one").state()
    }

    pub(super) async fn leader(&self) -> Outcome<LeaderClient> {
        let run = audit::leader(&self.world).await;
        Ok(platform::leader_client(&run.ok_or("there is no leader")?))
    }

    fn new_value(&self) -> Bytes {
        let mut made_values = self.made_values.lock();
        *made_values += 1;
        stamped(*made_values, self.settings.size()).into()
    }
}
