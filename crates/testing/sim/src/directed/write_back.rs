//! Scenarios in which one client writes to a write-back bucket, so that the origin knows the order.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join;
use infinicache_host::simulation::range;
use infinicache_wire::write_back::{BacklogReply, BacklogRequest};
use parking_lot::MutexGuard;

use super::{
    hosts::{Outcome, eventually, kill_host, metric, report, send},
    stage::{fail_over, instances, pause, until, until_healthy},
};
use crate::{
    decisions::{give_up, queued_writes},
    draw::{chance, one_of},
    history::BUCKET,
    platform::{self, kill_node, kill_proxy, leader_client, start_proxy},
    s3::{self, Failure, Request, Upload},
    scenario::Directed,
    swarm::{Size, Swarm},
    world::{Run, World},
    writable_origin::{FORBIDDEN, OriginState},
};

/// The sizes of an object that is flushed with one request, and of one that is flushed in parts.
pub(super) const SMALL: usize = 100;
pub(super) const LARGE: usize = 40_000;

pub(super) fn swarm(directed: Directed) -> Swarm {
    let of = |shape| Swarm::directed(shape, Size::Small);
    match directed {
        Directed::WriteBack => Swarm {
            node_memory: 1 << 20,
            ..of((6, 4, 2))
        },
        Directed::LostBacklog | Directed::LostAfterFlush => of((5, 4, 1)),
        Directed::IdleBacklog => of((5, 1, 1)),
        // Its changes go through, because they cannot survive the only host.
        Directed::RetriedDeleteAtOrigin => Swarm {
            hosts: "a",
            ..of((3, 1, 2))
        },
        _ => Swarm {
            hosts: one_of(&["abc", "a"]),
            ..of((3, 1, 2))
        },
    }
}

/// Every write must be readable immediately and arrive in order, although the origin refuses it, the
/// cache is filled and flushed, and two nodes die with the leader.
pub(super) async fn faults(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes,ttl=1s").await?;
    for round in 0..3 {
        writer.origin().refusal = one_of(&[None, Some(403), Some(429), Some(500)]);
        for _ in 0..5 {
            writer.change_randomly().await?;
        }
        if round == 0 {
            for filler in 0..24 {
                send(&world, &[b"SET", &[b'f', filler], &vec![0; 200_000]]).await?;
            }
            send(
                &world,
                &[b"FLUSHALL", one_of(&["SYNC", "ASYNC"]).as_bytes()],
            )
            .await?;
        }
        writer.check_reads().await?;
        if chance(50) {
            writer.origin().refusal = None;
        }
        let mut victims = vec![0, 1, 2];
        while !victims.is_empty() {
            pause(0, 700).await;
            if victims.remove(range(0, victims.len() as u64) as usize) > 0 {
                kill_node(&world, &one_of(&instances(&world)));
            } else if round == 1 {
                // As in a rolling update.
                writer.leader().term.cancel();
            } else {
                kill_proxy(&world, &writer.leader());
                start_proxy(&world);
            }
        }
        writer.check_reads().await?;
        writer.origin().refusal = None;
        let value = writer.expect("commit", Some(SMALL));
        writer
            .repeat(|at| s3::put_through(at, "commit", value.clone()))
            .await?;
        writer.until_flushed().await?;
        writer.wake().await?;
    }
    writer.end().await
}

/// A request that arrives after the next change of its key must have no effect.
pub(super) async fn late_request(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.origin().delays_next = true;
    writer.put("a", SMALL).await?;
    // After a delete, the request's condition holds again.
    let is_deleted = chance(50);
    if is_deleted {
        writer.delete("a").await?;
    } else {
        writer.put("a", SMALL).await?;
    }
    until(|| writer.origin().delayed.is_some()).await;
    for _ in 0..range(0, 3) {
        fail_over(&world, &writer.leader()).await;
        pause(0, 2_000).await;
    }
    if is_deleted {
        pause(5_000, 10_000).await;
    } else {
        writer.until_flushed().await?;
    }
    writer.origin().deliver();
    writer.end().await
}

/// A write without a reply must be sent again, although the origin has an object of its size.
pub(super) async fn doubtful_overwrite(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.put("a", SMALL).await?;
    writer.until_flushed().await?;
    writer.origin().delays_next = true;
    writer.put("a", SMALL).await?;
    writer.end().await
}

/// A delete that goes through must not be acknowledged before the origin has it, however often it is sent.
pub(super) async fn retried_delete(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",flush-wait=3s").await?;
    writer.put("a", SMALL).await?;
    writer.until_flushed().await?;
    let head = writer.repeat(|at| Request::new("HEAD", "a").send(at));
    let etag = head.await?.etag();
    let delete = |at| {
        Request::new("DELETE", "a")
            .header("if-match", &etag)
            .send(at)
    };
    writer.origin().refusal = Some(one_of(&[429, 500]));
    writer.expect("a", None);
    for _ in 0..3 {
        if delete(writer.leader().s3()).await.is_ok() {
            return Err("a delete is acknowledged before the origin has it".into());
        }
    }
    writer.origin().refusal = None;
    writer.repeat(delete).await?;
    writer.end().await
}

/// A copy must have the acknowledged bytes, although someone else replaces its source at the origin.
pub(super) async fn replaced_source(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.put("source", LARGE).await?;
    writer.until_flushed().await?;
    writer.origin().refusal = Some(429);
    let value = writer.objects.remove("source").flatten();
    writer.expect_value("copy", value);
    writer.repeat(|at| s3::copy(at, "source", "copy")).await?;
    writer
        .origin()
        .objects
        .insert("source", vec![0; LARGE].into());
    writer.origin().refusal = None;
    writer.end().await
}

/// A lost write must be named by every leader, and hold later ones until an operator decides.
pub(super) async fn loss(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.origin().refusal = Some(403);
    writer.put("shard", 200_000).await?;
    instances(&world)
        .iter()
        .take(2)
        .for_each(|it| kill_node(&world, it));
    for _ in 0..2 {
        if chance(50) {
            fail_over(&world, &writer.leader()).await;
        }
        writer.wake().await?;
    }
    writer.put("commit", SMALL).await?;
    writer.origin().refusal = None;
    pause(10_000, 15_000).await;
    let backlog = report(&world).await?.write_back.remove(0);
    if backlog.lost != [format!("{BUCKET}/shard")] || backlog.held_objects != 1 {
        return Err(format!("a lost write holds nothing: {backlog:?}"));
    }
    let (decision, count) = one_of(&[
        (BacklogRequest::SkipLost, 1),
        (BacklogRequest::DiscardHeld, 2),
    ]);
    let abandoned = Vec::from_iter(writer.origin().expected.drain(..count));
    writer
        .objects
        .extend(abandoned.into_iter().map(|it| (it.0, None)));
    let bucket = Bytes::from(format!("{BUCKET}/"));
    leader_client(&writer.leader())
        .backlog(&bucket, decision)
        .await
        .map_err(|it| it.to_string())?;
    writer.end().await
}

/// A write that the origin has must never appear deleted or replaced by its predecessor, although its
/// nodes die while it is in the backlog.
pub(super) async fn loss_after_flush(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.put("shard", SMALL).await?;
    writer.until_flushed().await?;
    // Concurrent writes are flushed in any order, but leave the backlog in the order of their commits.
    let value = writer.expect("shard", Some(200_000));
    let (forbidden, shard) = join(
        writer.repeat(|at| s3::put(at, FORBIDDEN, vec![0; SMALL])),
        writer.repeat(|at| s3::put(at, "shard", value.to_vec())),
    )
    .await;
    forbidden.and(shard)?;
    pause(3_000, 4_000).await;
    if writer.origin().expected.is_empty() {
        // Two nodes take the bytes with them, and all five also the entry's head.
        for node in instances(&world).iter().take(one_of(&[2, 5])) {
            kill_node(&world, node);
        }
        for _ in 0..50 {
            match s3::get(writer.leader().s3(), "shard").await {
                Ok(read) if read != value => return Err("a read gets the old version".into()),
                Err(Failure::Error(code)) if code == "NoSuchKey" => {
                    return Err("a flushed write appears deleted".into());
                }
                _ => pause(20, 150).await,
            }
        }
        writer.check_reads().await?;
    }
    eventually(|| writer.give_up_forbidden(Vec::new())).await?;
    writer.end().await
}

/// A delete that is given up with a forbidden write must not return with the next leader.
pub(super) async fn given_up(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.put("last-good", LARGE).await?;
    writer.until_flushed().await?;
    writer.origin().refusal = Some(429);
    writer
        .repeat(|at| s3::put(at, FORBIDDEN, vec![0; SMALL]))
        .await?;
    // This write keeps the cursor from passing the delete.
    writer.put("log", SMALL).await?;
    writer.repeat(|at| s3::delete_key(at, "last-good")).await?;
    let decide = || writer.give_up_forbidden(vec![format!("{BUCKET}/last-")]);
    eventually(decide).await?;
    pause(0, one_of(&[60, 1_000])).await;
    fail_over(&world, &writer.leader()).await;
    // If the leader died too soon, the forbidden write is back and still holds the delete.
    eventually(decide).await?;
    writer.check_reads().await?;
    writer.origin().refusal = None;
    writer.end().await
}

/// Writers must stop at the bound, and the last proxy must not stop before the flush.
pub(super) async fn bound(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes,backlog=100KiB,flush-wait=3s").await?;
    writer.origin().refusal = Some(429);
    writer.put("a", LARGE).await?;
    writer.put("b", LARGE).await?;
    let leader = writer.leader();
    let third = s3::put(leader.s3(), "c", vec![0; LARGE]).await;
    if !matches!(&third, Err(Failure::Error(code)) if code == "SlowDown") {
        return Err(format!("a write beyond the bound got {third:?}"));
    }
    leader.term.cancel();
    pause(1_000, 2_000).await;
    writer.origin().refusal = None;
    until(|| !leader.process.is_alive()).await;
    if !writer.origin().expected.is_empty() {
        return Err("the last proxy stopped before the flush".into());
    }
    until(|| world.leader().is_some()).await;
    writer.put("larger", 3 * LARGE).await?;
    writer.end().await
}

/// An acknowledged write must survive a host. It must not wait for the origin if there are three.
pub(super) async fn lost_host(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, "").await?;
    let has_hosts = world.swarm.hosts == "abc";
    writer.origin().refusal = has_hosts.then_some(403);
    writer.put("a", LARGE).await?;
    if has_hosts {
        // A gateway whose commit was the last of a leader asks the next one.
        fail_over(&world, &writer.leader()).await;
        eventually(|| async {
            let is_safe = writer.is_first_write_safe().await?;
            is_safe
                .then_some(())
                .ok_or("a safe write waits for its flush after a failover".into())
        })
        .await?;
    }
    kill_host(&world, 'a');
    if has_hosts {
        fail_over(&world, &writer.leader()).await;
        if eventually(|| writer.is_first_write_safe()).await? {
            return Err("a new leader acknowledges a write that lacks a host".into());
        }
    }
    world.state().dead_hosts.clear();
    fail_over(&world, &writer.leader()).await;
    writer.origin().refusal = None;
    writer.end().await
}

/// A backlog must keep its nodes beyond `--consolidate-after`, and the cache from hibernating.
pub(super) async fn idle(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.origin().refusal = Some(403);
    for name in ["a", "b", "c", "d", "e", "f"] {
        writer.put(name, LARGE).await?;
    }
    send(&world, &[b"FLUSHALL"]).await?;
    pause(125_000, 126_000).await;
    if metric(&world, "members_scaled_down_total").await? > 0
        || report(&world).await?.is_idle_for(Duration::ZERO)
    {
        return Err("a cache with a backlog gives up its nodes".into());
    }
    writer.origin().refusal = None;
    writer.end().await
}

/// The only client of the bucket. It repeats each change until that is acknowledged.
pub(super) struct Writer<'a> {
    world: &'a Arc<World>,
    objects: BTreeMap<String, Option<Bytes>>,
    changes: u8,
}

impl<'a> Writer<'a> {
    pub(super) async fn begin(world: &'a Arc<World>, settings: &'static str) -> Outcome<Self> {
        let writer = Self {
            world,
            objects: BTreeMap::new(),
            changes: 0,
        };
        writer.origin().settings = settings;
        platform::start(world);
        (0..world.replicas).for_each(|_| drop(start_proxy(world)));
        writer.wake().await?;
        Ok(writer)
    }

    /// Waits until all nodes are members, and nothing needs a repair.
    pub(super) async fn wake(&self) -> Outcome {
        eventually(|| async {
            send(self.world, &[b"SET", b"wide", &vec![0; 140_000]]).await?;
            until_healthy(self.world).await;
            let is_awake = report(self.world)
                .await?
                .nodes
                .iter()
                .all(|it| it.member.is_some());
            is_awake.then_some(()).ok_or("a node does not wake".into())
        })
        .await
    }

    pub(super) fn origin(&self) -> MutexGuard<'a, OriginState> {
        self.world
            .writable_origin
            .as_ref()
            .expect("this scenario has one")
            .state()
    }

    pub(super) fn leader(&self) -> Run {
        self.world.leader().expect("a proxy is running")
    }

    pub(super) async fn repeat<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        request: impl Fn(SocketAddr) -> F,
    ) -> Outcome<T> {
        eventually(|| async {
            let gateways = Vec::from_iter(self.world.state().runs.values().map(Run::s3));
            request(one_of(&gateways))
                .await
                .map_err(|it| format!("a request failed: {it:?}"))
        })
        .await
    }

    /// Announces a write of `size` bytes or a delete to the origin, and returns the bytes.
    pub(super) fn expect(&mut self, name: &str, size: Option<usize>) -> Bytes {
        self.changes += 1;
        let value = size.map(|it| Bytes::from(vec![self.changes; it]));
        self.expect_value(name, value.clone());
        value.unwrap_or_default()
    }

    /// Returns the byte with which the next call of [`Self::expect`] fills its value.
    pub(super) fn next_byte(&self) -> u8 {
        self.changes + 1
    }

    fn expect_value(&mut self, name: &str, value: Option<Bytes>) {
        if self.objects.insert(name.into(), value.clone()).flatten() != value {
            self.origin().expected.push_back((name.into(), value));
        }
    }

    async fn put(&mut self, name: &str, size: usize) -> Outcome {
        let value = self.expect(name, Some(size));
        self.repeat(|at| s3::put(at, name, value.to_vec())).await
    }

    async fn delete(&mut self, name: &str) -> Outcome {
        self.expect(name, None);
        self.repeat(|at| s3::delete_key(at, name)).await
    }

    async fn change_randomly(&mut self) -> Outcome {
        let [name, other] = [(); 2].map(|()| one_of(&["a", "b", "c", "d"]));
        // A flushed source may have been evicted, and then only the origin can copy it.
        let is_unflushed = self.origin().expected.iter().any(|(key, _)| key == other);
        let can_copy = is_unflushed || self.origin().refusal.is_none();
        match (range(0, 5), self.objects.get(other).cloned().flatten()) {
            (0, _) => self.delete(name).await,
            (1, Some(value)) if name != other && can_copy => {
                self.expect_value(name, Some(value));
                self.repeat(|at| s3::copy(at, other, name)).await
            }
            (2, _) => {
                let value = &self.expect(name, Some(LARGE));
                self.repeat(|at| async move {
                    let upload = Upload::create(at, name).await?;
                    let first = upload.put_part(at, 1, value.slice(..SMALL)).await?;
                    let second = upload.put_part(at, 2, value.slice(SMALL..)).await?;
                    upload.complete(at, &[first, second]).await
                })
                .await
            }
            _ => self.put(name, one_of(&[SMALL, LARGE])).await,
        }
    }

    /// Gives up the write of [`FORBIDDEN`] if it is queued, and the later ones with `prefixes`.
    async fn give_up_forbidden(&self, prefixes: Vec<String>) -> Outcome {
        let leader = leader_client(&self.leader());
        let writes = queued_writes(&leader, BUCKET).await?;
        if let Some(decision) = give_up(&writes, &format!("{BUCKET}/{FORBIDDEN}"), prefixes) {
            let decided = leader.backlog(&format!("{BUCKET}/").into(), decision).await;
            decided.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Returns whether the leader would acknowledge the first unflushed write now.
    async fn is_first_write_safe(&self) -> Outcome<bool> {
        let leader = leader_client(&self.leader());
        let writes = queued_writes(&leader, BUCKET).await?;
        let write = writes.first().ok_or("the backlog is empty")?;
        let request = BacklogRequest::Acknowledge(write.version);
        let reply = leader.backlog(&write.name.clone().into(), request).await;
        Ok(reply.map_err(|error| error.to_string())? == BacklogReply::Ready)
    }

    async fn check_reads(&self) -> Outcome {
        for (name, value) in &self.objects {
            let reading = self.repeat(|at| async move {
                match s3::get(at, name).await {
                    Err(Failure::Error(code)) if code == "NoSuchKey" => Ok(None),
                    read => read.map(Some),
                }
            });
            if reading.await?.as_deref() != value.as_deref() {
                return Err(format!("a read of {name} misses its last change"));
            }
        }
        Ok(())
    }

    pub(super) async fn until_flushed(&self) -> Outcome {
        eventually(|| async {
            let report = report(self.world).await?;
            let is_flushed = report.closed.is_none() && !report.has_backlog();
            is_flushed
                .then_some(())
                .ok_or(format!("not flushed: {:?}", report.write_back))
        })
        .await?;
        let origin = self.origin();
        let missing = origin
            .expected
            .front()
            .map(|it| format!("{} never reached the origin", it.0));
        origin.violation.clone().or(missing).map_or(Ok(()), Err)
    }

    /// Drops what is cached, so that the final audit finds anything that the backlog has left.
    pub(super) async fn end(self) -> Outcome {
        self.until_flushed().await?;
        self.check_reads().await?;
        send(self.world, &[b"FLUSHALL"]).await.map(drop)
    }
}
