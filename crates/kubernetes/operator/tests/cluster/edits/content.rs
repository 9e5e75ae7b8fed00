//! Models the chunks of values that are never evicted, and panics when such a value is lost or stranded.
//!
//! A pod that stops hands its chunks over only if a proxy leads and another pod has room, and even then its
//! drain may time out. Repair takes a random time. The leader has the settings of its own pod.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use infinicache_node::config::capacity_within;
use infinicache_operator::{kinds::Kind, names::LINKS_LABEL};
use infinicache_wire::cache_report::{MAX_NODES_ANNOTATION, NODE_LABEL};
use serde_json::{Value, json};

use crate::world::{
    World, key,
    kubernetes::{of_kind, requested},
    pool::{listed, proxy},
};

/// The most that a run stores, which the first spec of each has room for.
const MAX_BYTES: u64 = 512 << 20;

/// The rounds for which Knative keeps a pod that gets no requests.
const IDLE_ROUNDS: u32 = 4;

/// The reason why a value is never evicted, and its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Promise {
    Unflushed(&'static str),
    Pinned,
    NeverEvicted(&'static str),
}

#[derive(Debug)]
struct Object {
    promise: Promise,
    size: u64,
    data: usize,
    /// The UID of the pod with each chunk, unless that is missing.
    holders: Vec<Option<String>>,
}

impl Object {
    fn chunk_size(&self) -> u64 {
        self.size / self.data as u64
    }

    fn is_degraded(&self) -> bool {
        self.holders.contains(&None)
    }
}

/// A running pod of a memory node.
struct Member {
    pod: String,
    node: String,
    capacity: u64,
    is_in_pool: bool,
}

pub(crate) struct Content {
    pub(crate) is_origin_up: bool,
    rng: Rng,
    objects: Vec<Object>,
    /// The members, by the UIDs of their pods.
    members: BTreeMap<String, Member>,
    /// The template of each proxy pod that has existed, by its name.
    templates: BTreeMap<String, Value>,
    /// The pod that led last.
    leader: String,
    has_leader: bool,
    wanted_nodes: usize,
    rounds_without_requests: u32,
}

impl Content {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            is_origin_up: false,
            rng: Rng::with_seed(!seed),
            objects: Vec::new(),
            members: BTreeMap::new(),
            templates: BTreeMap::new(),
            leader: String::new(),
            has_leader: false,
            wanted_nodes: 4,
            rounds_without_requests: 0,
        }
    }

    /// Stores a value if the leader would accept it with this `promise`, and returns whether it did.
    pub(crate) fn write(&mut self, world: &World, promise: Promise, size: u64) -> bool {
        let is_accepted = self.has_leader
            && !world.pools().of("media").is_loading
            && self.bytes(|_| true) + size <= MAX_BYTES
            && match promise {
                Promise::Unflushed(bucket) => self.bucket(bucket).contains("write=back"),
                Promise::NeverEvicted(bucket) => {
                    let settings = self.bucket(bucket);
                    settings.contains("evict=never") && !settings.contains("quota=0,")
                }
                Promise::Pinned => true,
            };
        let object = is_accepted.then(|| self.encode(promise, size)).flatten();
        let is_stored = object.is_some();
        self.objects.extend(object);
        self.report(world);
        is_stored
    }

    /// Deletes the objects of a bucket without an origin.
    pub(crate) fn empty_bucket(&mut self, bucket: &'static str) {
        self.objects
            .retain(|object| object.promise != Promise::NeverEvicted(bucket));
    }

    /// Kills the pod of a node if no other is changing, and returns its name.
    pub(crate) fn crash_node(&mut self, world: &World) -> Option<String> {
        let is_calm = self.has_leader
            && world.condition("media", "Reconciling").is_none()
            && world.condition("media", "Stalled").is_none()
            && !self.objects.iter().any(Object::is_degraded);
        let uid = self
            .rng
            .choice(self.members.keys())
            .filter(|_| is_calm)?
            .clone();
        let member = self.members.remove(&uid)?;
        world.api.state().store.remove(&key(Kind::POD, &member.pod));
        self.drop_chunks(&uid);
        self.report(world);
        Some(member.pod)
    }

    /// Follows the changes of the pods, and does some of the leader's work. Returns whether any is left.
    pub(crate) fn act(&mut self, world: &World) -> bool {
        let is_new_leader = self.find_leader(world);
        self.scale_to_zero(world);
        let before = std::mem::replace(&mut self.members, members(world));
        for uid in before.keys() {
            if !self.members.contains_key(uid) {
                if self.has_leader && self.rng.u8(..4) > 0 {
                    self.move_chunks(Some(uid));
                }
                self.drop_chunks(uid);
            }
        }
        let outside = self.members.iter().filter(|(_, member)| !member.is_in_pool);
        let outside = Vec::from_iter(outside.map(|(uid, _)| uid.clone()));
        if is_new_leader {
            outside.iter().for_each(|uid| self.drop_chunks(uid));
        }
        self.assert_nothing_is_lost();

        let mut is_busy = false;
        if self.has_leader {
            let has_backlog = self.bytes(|it| matches!(it, Promise::Unflushed(_))) > 0;
            let is_degraded = self.objects.iter().any(Object::is_degraded);
            is_busy = is_degraded || has_backlog && self.is_origin_up;
            if self.rng.bool() {
                self.flush();
                self.repair(world, &outside);
            }
        }
        self.report(world);
        is_busy
    }

    /// Returns whether another proxy leads than before.
    fn find_leader(&mut self, world: &World) -> bool {
        if let Some(mut deployment) = world.object(Kind::DEPLOYMENT, "media-proxy") {
            let template = deployment["spec"]["template"].take();
            for pod in world.pods("proxy") {
                self.templates
                    .entry(pod)
                    .or_insert_with(|| template.clone());
            }
        }
        let leader = proxy(&world.api.state().store, "media");
        let leader = leader.filter(|_| !world.pools().of("media").is_loading);
        self.has_leader = leader.is_some();
        leader.is_some_and(|leader| std::mem::replace(&mut self.leader, leader) != self.leader)
    }

    /// Lets Knative stop all nodes, if neither a leader nor the operator sends them requests.
    fn scale_to_zero(&mut self, world: &World) {
        let kept_awake = std::mem::take(&mut world.pools().of("media").kept_awake);
        if self.has_leader || !kept_awake.is_empty() || world.names(Kind::NODE).is_empty() {
            self.rounds_without_requests = 0;
            return;
        }
        self.rounds_without_requests += 1;
        if self.rounds_without_requests >= IDLE_ROUNDS {
            for member in self.members.values() {
                world.api.state().store.remove(&key(Kind::POD, &member.pod));
            }
        }
    }

    fn assert_nothing_is_lost(&self) {
        for object in &self.objects {
            assert!(
                object.holders.iter().flatten().count() >= object.data,
                "lost: {object:?}"
            );
            let is_served = match object.promise {
                Promise::Unflushed(bucket) => self.bucket(bucket).contains("=s3://"),
                Promise::NeverEvicted(bucket) => self.bucket(bucket).contains("evict=never"),
                Promise::Pinned => true,
            };
            assert!(is_served, "stranded: {object:?}");
        }
    }

    fn flush(&mut self) {
        if self.is_origin_up {
            self.objects
                .retain(|object| !matches!(object.promise, Promise::Unflushed(_)));
        }
    }

    /// Rebuilds missing chunks, and moves those of the pods `outside` the pool.
    fn repair(&mut self, world: &World, outside: &[String]) {
        self.move_chunks(None);
        outside.iter().for_each(|uid| self.move_chunks(Some(uid)));
        let nodes = listed(&world.api.state().store, "media");
        let limit = nodes.values().filter_map(|node| {
            node["metadata"]["annotations"][MAX_NODES_ANNOTATION]
                .as_str()?
                .parse()
                .ok()
        });
        let limit: usize = limit.max().unwrap_or(0);
        for index in 0..self.objects.len() {
            let object = &self.objects[index];
            let is_outside = object
                .holders
                .iter()
                .flatten()
                .any(|uid| outside.contains(uid));
            if !object.is_degraded() && !is_outside {
                continue;
            }
            // More nodes come first, and then a narrower code.
            self.wanted_nodes = limit;
            world.fill("media", 0);
            if let Some(encoded) = self.encode(object.promise, object.size) {
                self.objects[index] = encoded;
            }
        }
    }

    /// Moves the chunks on the pod `from`, or rebuilds the missing ones, as far as there is room.
    fn move_chunks(&mut self, from: Option<&String>) {
        for index in 0..self.objects.len() {
            while let Some(chunk) = self.objects[index]
                .holders
                .iter()
                .position(|it| it.as_ref() == from)
            {
                let object = &self.objects[index];
                let others = object
                    .holders
                    .iter()
                    .flatten()
                    .filter(|uid| Some(*uid) != from);
                let taken = others.filter_map(|uid| Some(&*self.members.get(uid)?.node));
                let Some(target) = self.place(object.chunk_size(), taken.collect()).pop() else {
                    break;
                };
                self.objects[index].holders[chunk] = Some(target);
            }
        }
    }

    fn drop_chunks(&mut self, uid: &str) {
        let holders = self
            .objects
            .iter_mut()
            .flat_map(|object| &mut object.holders);
        for holder in holders {
            holder.take_if(|holder| holder == uid);
        }
    }

    /// Returns a new object with the leader's parity and the widest code that fits.
    fn encode(&self, promise: Promise, size: u64) -> Option<Object> {
        let parity: usize = self.variable("INFINICACHE_PARITY").parse().ok()?;
        let widest: usize = self.variable("INFINICACHE_DATA").parse().ok()?;
        (1..=widest).rev().find_map(|data| {
            let targets = self.place(size / data as u64, BTreeSet::new());
            let holders = Vec::from_iter(targets.into_iter().rev().take(data + parity).map(Some));
            (holders.len() == data + parity).then_some(Object {
                promise,
                size,
                data,
                holders,
            })
        })
    }

    /// Returns a pod with room for `bytes` for each node that is not `taken`, the emptiest last.
    fn place<'a>(&'a self, bytes: u64, mut taken: BTreeSet<&'a str>) -> Vec<String> {
        let mut targets = Vec::new();
        for (uid, member) in self.members.iter().rev() {
            let free = member.capacity.saturating_sub(self.used(uid));
            if member.is_in_pool && free >= bytes && taken.insert(&member.node) {
                targets.push((free, uid.clone()));
            }
        }
        targets.sort();
        targets.into_iter().map(|(_, uid)| uid).collect()
    }

    fn used(&self, uid: &str) -> u64 {
        let holds = |object: &&Object| object.holders.iter().flatten().any(|holder| holder == uid);
        self.objects
            .iter()
            .filter(holds)
            .map(Object::chunk_size)
            .sum()
    }

    /// Returns the size of the values whose promise is selected.
    pub(crate) fn bytes(&self, is_selected: impl Fn(Promise) -> bool) -> u64 {
        let selected = self
            .objects
            .iter()
            .filter(|object| is_selected(object.promise));
        selected.map(|object| object.size).sum()
    }

    /// Returns an environment variable of the last leader, which is empty if it is not set.
    fn variable(&self, name: &str) -> &str {
        let template = self.templates.get(&self.leader).unwrap_or(&Value::Null);
        let mut variables = template["spec"]["containers"][0]["env"]
            .as_array()
            .into_iter()
            .flatten();
        let found = variables.find(|variable| variable["name"] == name);
        found
            .and_then(|variable| variable["value"].as_str())
            .unwrap_or_default()
    }

    /// Returns the last leader's settings for a bucket, which are empty if it has no such bucket.
    pub(crate) fn bucket(&self, name: &str) -> &str {
        let mut lines = self.variable("INFINICACHE_BUCKETS").lines();
        lines
            .find(|line| line.split(['=', ',']).next() == Some(name))
            .unwrap_or_default()
    }

    fn report(&self, world: &World) {
        let mut held = BTreeMap::new();
        for (uid, member) in &self.members {
            *held.entry(member.node.clone()).or_default() += self.used(uid);
        }
        world.pools().of("media").held = held;
        if self.has_leader {
            world
                .pools()
                .of("media")
                .update_witness("media", &mut world.api.state().store);
        }
        let backlogs = ["ckpt", "saves"].into_iter().filter_map(|bucket| {
            let bytes = self.bytes(|promise| promise == Promise::Unflushed(bucket));
            let backlog = json!({ "bucket": bucket, "objects": u64::from(bytes > 0), "bytes": bytes, "age_seconds": 3600 });
            (bytes > 0 || self.bucket(bucket).contains("write=back")).then_some(backlog)
        });
        let collections = ["jobs", super::fields::RENAMED_JOBS].map(|bucket| {
            let bytes = self.bytes(|promise| promise == Promise::NeverEvicted(bucket));
            json!({ "kind": "bucket", "name": bucket, "stored_bytes": bytes })
        });
        let chunk_bytes = self
            .objects
            .iter()
            .map(|it| it.chunk_size() * it.holders.len() as u64);
        let margins = self
            .objects
            .iter()
            .map(|it| it.holders.iter().flatten().count().saturating_sub(it.data));
        let never_evicted = self.bytes(|promise| matches!(promise, Promise::NeverEvicted(_)));
        let template = self.templates.get(&self.leader).unwrap_or(&Value::Null);
        let report = json!({
            "epoch": 1,
            "wanted_nodes": self.wanted_nodes,
            "write_back": Vec::from_iter(backlogs),
            "collections": collections,
            "kept": { "never_evicted_bytes": never_evicted },
            "kept_size": {
                "bytes": self.bytes(|_| true),
                "chunk_bytes": chunk_bytes.sum::<u64>(),
                "largest_chunk_bytes": self.objects.iter().map(Object::chunk_size).max().unwrap_or(0),
            },
            "degraded_objects": self.objects.iter().filter(|it| it.is_degraded()).count(),
            "losses_survivable": margins.min().unwrap_or(1),
            "links": { "mode": template["metadata"]["labels"][LINKS_LABEL] },
        });
        world.report("media", report);
    }
}

fn members(world: &World) -> BTreeMap<String, Member> {
    let store = &world.api.state().store;
    let member = |(at, pod): (crate::api::store::Key, Value)| {
        let labels = &pod["metadata"]["labels"];
        let node = labels["serving.knative.dev/service"]
            .as_str()
            .or(labels[NODE_LABEL].as_str())?;
        let mut owners = [Kind::NODE, Kind::DEPLOYMENT].into_iter();
        let owner = owners.find_map(|kind| store.objects.get(&key(kind, node)));
        let member = Member {
            pod: at.1,
            node: node.to_owned(),
            capacity: capacity_within(requested(&pod)),
            is_in_pool: owner
                .is_some_and(|it| it["metadata"]["labels"]["infinicache.io/pool"].is_string()),
        };
        let is_member = pod["status"]["phase"] == "Running" && !node.contains("disk");
        is_member.then(|| (pod["metadata"]["uid"].to_string(), member))
    };
    of_kind(store, Kind::POD)
        .into_iter()
        .filter_map(member)
        .collect()
}
