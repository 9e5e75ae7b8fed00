//! The state that the tasks of a run share.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use infinicache_client::BucketClient;
use infinicache_remote::LeaderClient;
use infinicache_wire::write_back::{BacklogReply, BacklogRequest};
use parking_lot::{Mutex, MutexGuard};
use tracing::info;

use super::{
    ledger::{Effect, Event, Ledger, Seen},
    plan::{Plan, THROUGH},
};
use crate::{
    audit,
    directed::{Outcome, eventually, pause},
    faults,
    history::{Millis, now},
    platform,
    swarm::Size,
    values::{bytes_of, value_id},
    world::World,
    writable_origin::{OriginFault, OriginState},
};

/// How long a write or a flush may take after the last fault. It allows for several doubts of 30 s in
/// a row.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(400);

/// The shared state of a run.
pub(super) struct Job {
    pub(super) world: Arc<World>,
    pub(super) plan: Plan,
    pub(super) state: Mutex<JobState>,
}

#[derive(Default)]
pub(super) struct JobState {
    pub(super) ledger: Ledger,
    /// The library's client for each gateway.
    pub(super) libraries: BTreeMap<SocketAddr, BucketClient>,
    pub(super) made_values: u64,
    /// The number of values with which the cache bucket was filled.
    pub(super) fillers: u64,
    /// No write that begins at this time or later may fail.
    pub(super) healthy_since: Millis,
    /// No write that begins at this time or later may be refused for lack of room.
    pub(super) origin_works_since: Millis,
    pub(super) has_lost_host: bool,
    /// When the administrator has given up writes, and the prefix of their keys in the cache.
    pub(super) decisions: Vec<(Millis, String)>,
}

impl Job {
    /// Waits like `infinicache flush`, for each bucket.
    pub(super) async fn until_flushed(&self) -> Outcome {
        let began = now();
        for bucket in self.plan.buckets {
            let prefix = format!("{bucket}/");
            loop {
                let asking = async {
                    let leader = self.leader().await?;
                    let reply = leader
                        .backlog(&prefix.clone().into(), BacklogRequest::Flush(None))
                        .await;
                    reply.map_err(|error| error.to_string())
                };
                let reply = asking.await;
                let waited = now() - began;
                if reply == Ok(BacklogReply::Ready) {
                    break;
                } else if Duration::from_millis(waited) > PROGRESS_TIMEOUT {
                    return Err(format!(
                        "no progress: the backlog of {bucket} stays: {reply:?}"
                    ));
                }
                pause(500, 1_000 + waited / 4).await;
            }
            self.record(&prefix, Event::Flushed(began));
        }
        Ok(())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, JobState> {
        self.state.lock()
    }

    pub(super) fn origin(&self) -> MutexGuard<'_, OriginState> {
        self.world
            .writable_origin
            .as_ref()
            .expect("this scenario has one")
            .state()
    }

    pub(super) fn record(&self, key: &str, event: Event) {
        self.state().ledger.record(now(), key, event);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.world.is_calm()
    }

    pub(super) fn written_buckets(&self) -> Vec<&'static str> {
        [self.plan.buckets, &[THROUGH]].concat()
    }

    pub(super) fn new_value(&self, size: Size) -> u64 {
        let mut state = self.state();
        state.made_values += 1;
        value_id(state.made_values, size)
    }

    pub(super) fn random_put(&self) -> Effect {
        Effect::Put(self.new_value(self.world.swarm.sizes.pick()))
    }

    /// Creates an object without the cache, and returns its value. Its bucket must have no backlog.
    pub(super) fn store_at_origin(&self, key: &str, size: Size) -> u64 {
        let id = self.new_value(size);
        self.origin().objects.insert(key, bytes_of(id).into());
        let ledger = &mut self.state().ledger;
        let index = ledger.begin(now(), key, Effect::Put(id));
        ledger.acknowledge(now(), key, index);
        ledger.record(now(), key, Event::Arrived(Seen::Value(id)));
        id
    }

    pub(super) fn set_origin_fault(&self, fault: Option<(OriginFault, u64)>) {
        info!(?fault, "the origin's fault changes");
        self.origin().fault = fault;
        let since = &mut self.state().origin_works_since;
        *since = if fault.is_some() {
            Millis::MAX
        } else {
            now().min(*since)
        };
    }

    pub(super) async fn leader(&self) -> Outcome<LeaderClient> {
        let run = audit::leader(&self.world)
            .await
            .ok_or("there is no leader")?;
        Ok(platform::leader_client(&run))
    }

    pub(super) async fn fail_over(&self) -> Outcome {
        let world = &self.world;
        let leader =
            eventually(|| async { Ok(audit::leader(world).await.ok_or("there is no leader")?) })
                .await?;
        platform::kill_proxy(world, &leader);
        platform::start_proxy(world);
        faults::until_healthy(world).await;
        Ok(())
    }
}
