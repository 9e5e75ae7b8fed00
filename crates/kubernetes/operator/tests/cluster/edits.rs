//! Edits live caches at random, while they hold data that is never evicted and pods fail to start.
//!
//! - [`fields`]: the edits;
//! - [`content`]: the chunks on the nodes, and what the leader does with them.
//!
//! A seed determines a run. `EDITS_SEED` and `EDITS_COUNT` select other seeds than the first 12.

pub(crate) mod content;
mod fields;

use std::{env, thread};

use fastrand::Rng;
use infinicache_operator::{kinds::Kind, resource::nodes::Runtime};
use serde_json::{Value, json};
use tokio::runtime::Builder;

use self::content::{Content, Promise};
use crate::{api::admission::admitted, world::World};

/// The memory that pods may request while the cluster is not full. The largest edits exceed it.
const CLUSTER_MEMORY: u64 = 64 << 30;

/// A cache with its data, and what has happened to it.
pub(crate) struct LiveCache {
    pub(crate) world: World,
    pub(crate) content: Content,
    /// The spec as the user has written it.
    spec: Value,
    history: Vec<String>,
}

impl Drop for LiveCache {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.history.join("\n"));
        }
    }
}

impl LiveCache {
    /// Creates a cache on three hosts, and waits until it serves.
    pub(crate) async fn new(spec: Value, seed: u64) -> Self {
        let world = World::new();
        world.api.state().store.memory = Some(CLUSTER_MEMORY);
        for host in ["a", "b", "c"] {
            world.add_host(host, json!({})).await;
        }
        let data = json!({ "credentials": "eA==", "tls.crt": "eA==", "tls.key": "eA==" });
        world.add_in(Some("acme"), Kind::SECRET, "keys", json!({ "data": data }));
        world.write("media", spec.clone());
        let mut cache = Self {
            world,
            content: Content::new(seed),
            history: vec![format!("seed {seed}: {spec}")],
            spec,
        };
        assert_eq!(cache.settle().await, None);
        cache
    }

    /// Merges `patch` into the spec, unless the API server would reject the result.
    pub(crate) fn edit(&mut self, patch: &Value) {
        let mut spec = self.spec.clone();
        json_patch::merge(&mut spec, patch);
        let document = json!({ "metadata": { "name": "media" }, "spec": spec });
        if admitted("caches", document).is_ok() {
            self.history.push(format!("edit {patch}"));
            self.world.write("media", spec.clone());
            self.spec = spec;
        }
    }

    /// Lets the operator, the cluster and the leader act once. Returns whether any of them was busy.
    pub(crate) async fn round(&mut self, seconds: i64) -> bool {
        let before = self.world.api.state().writes.len();
        let reconciled = self.world.reconcile("media").await.unwrap();
        let pods = self.world.names(Kind::POD);
        self.world.act();
        self.world.pass(seconds);
        let state = self.world.api.state();
        let writes = state.writes[before..].iter();
        let writes = writes.filter(|write| !write.contains("caches") && !write.contains("events"));
        self.history
            .extend(writes.map(|write| format!("  {write}")));
        drop(state);
        let is_leader_busy = self.content.act(&self.world);
        reconciled.steps > 0 || is_leader_busy || pods != self.world.names(Kind::POD)
    }

    /// Runs until the cache has its spec, or stays stalled. Returns the reason and message of `Stalled`.
    pub(crate) async fn settle(&mut self) -> Option<[String; 2]> {
        let mut calm_rounds = 0;
        let mut stalled_rounds = 0;
        for _ in 0..150 {
            let is_busy = self.round(300).await;
            let stalled = self.world.condition("media", "Stalled");
            calm_rounds = if is_busy { 0 } else { calm_rounds + 1 };
            stalled_rounds = if stalled.is_some() {
                stalled_rounds + 1
            } else {
                0
            };
            // Failed revisions are retried for ever, so a stalled cache may never be calm.
            if let Some([_, reason, message]) = stalled {
                if calm_rounds >= 3 || stalled_rounds >= 25 {
                    return Some([reason, message]);
                }
            } else if calm_rounds >= 3 && self.unfinished().is_none() {
                return None;
            }
        }
        panic!("neither finished nor stalled: {:?}", self.unfinished());
    }

    /// Returns what shows that the cache does not run with its spec.
    fn unfinished(&self) -> Option<String> {
        let condition = |name| self.world.condition("media", name);
        let proxies = self.world.object(Kind::DEPLOYMENT, "media-proxy")?;
        let is_rolled_out = proxies["status"]["replicas"] == proxies["status"]["updatedReplicas"];
        let states = [
            condition("Ready").filter(|[status, ..]| status != "True"),
            condition("Reconciling"),
            condition("LinksEncrypted").filter(|[_, reason, _]| reason == "Switching"),
        ];
        let state = states.into_iter().flatten().next().map(|it| it.join(" "));
        state.or((!is_rolled_out).then(|| "old proxies remain".into()))
    }

    /// Does one random thing that is not an edit.
    fn disturb(&mut self, rng: &mut Rng) {
        let world = &self.world;
        let event = match rng.u8(..8) {
            0 => {
                self.content.is_origin_up = !self.content.is_origin_up;
                format!("origin is up: {}", self.content.is_origin_up)
            }
            1 => {
                let is_loading = rng.bool();
                world.pools().of("media").is_loading = is_loading;
                format!("proxies are loading: {is_loading}")
            }
            2 => {
                let memory = rng.choice([CLUSTER_MEMORY, 6 << 30, 8 << 30]);
                world.api.state().store.memory = memory;
                format!("memory of the cluster: {memory:?}")
            }
            3 => format!("crashed: {:?}", self.content.crash_node(world)),
            _ => {
                let promise = fields::promise(rng);
                let is_stored = self.content.write(world, promise, rng.u64(1..48) << 20);
                format!("stored {promise:?}: {is_stored}")
            }
        };
        self.history.push(event);
    }
}

async fn edit_at_random(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let runtime = rng.choice([Runtime::Knative, Runtime::Pods]).unwrap();
    let first = fields::first_spec(&mut rng, runtime);
    let mut cache = LiveCache::new(first.clone(), seed).await;
    let focus = fields::focus(&mut rng);
    let kinds = [
        Promise::Unflushed("ckpt"),
        Promise::Pinned,
        Promise::NeverEvicted("jobs"),
    ];
    let promises = [rng.choice(kinds).unwrap(), rng.choice(kinds).unwrap()];
    for promise in promises.into_iter().cycle().take(rng.usize(4..=14)) {
        cache.content.write(&cache.world, promise, 32 << 20);
    }
    cache.round(10).await;

    for _ in 0..rng.usize(1..=4) {
        for _ in 0..rng.usize(1..=3) {
            cache.edit(&fields::edit(&mut rng, focus));
        }
        for _ in 0..rng.usize(1..=8) {
            if rng.u8(..3) == 0 {
                cache.disturb(&mut rng);
            }
            cache.round(rng.choice([2, 30, 700]).unwrap()).await;
        }
    }

    cache.history.push("the cluster recovers".into());
    cache.world.pools().of("media").is_loading = false;
    cache.world.api.state().store.memory = Some(CLUSTER_MEMORY);
    let Some([_, message]) = cache.settle().await else {
        return;
    };
    let changed = fields::changed(&first, &cache.spec);
    let is_named = |field: &String| message.contains(field);
    assert!(
        changed.iter().any(is_named),
        "{message:?} names none of {changed:?}"
    );

    cache.history.push(format!("stalled: {message}"));
    cache.content.is_origin_up = true;
    cache.content.empty_bucket(fields::RENAMED_JOBS);
    cache.world.write("media", first);
    assert_eq!(cache.settle().await, None, "the first spec does not end it");
}

#[test]
fn random_edits_finish_or_name_their_field_and_lose_nothing() {
    let number = |name, default| env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = number("EDITS_SEED", 0);
    let fails = |seed: &u64| {
        let run = || {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .start_paused(true)
                .build();
            runtime.unwrap().block_on(edit_at_random(*seed));
        };
        thread::scope(|scope| scope.spawn(run).join().is_err())
    };
    let seeds = first..first + number("EDITS_COUNT", 12);
    assert_eq!(
        Vec::from_iter(seeds.filter(fails)),
        [0; 0],
        "these seeds failed"
    );
}
