//! Scenarios for the workers of a flush, and for writes that are committed or published together.

use std::sync::Arc;

use futures_util::future::{join, join_all};
use infinicache_host::simulation::{Stalls, set_stall_rates};
use infinicache_wire::write_back::ORDER_HEADER;

use super::{
    hosts::{Outcome, eventually, report},
    stage::{fail_over, pause},
    write_back::{LARGE, SMALL, Writer},
};
use crate::{
    audit,
    draw::chance,
    history::BUCKET,
    s3::{self, Request},
    world::World,
};

/// Unordered writes must pass neither those of their own key, nor a commit file.
pub(super) async fn unordered(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.origin().refusal = Some(403);
    for (name, size) in [("a", LARGE), ("a", SMALL), ("commit", LARGE), ("b", SMALL)] {
        let value = writer.expect(name, Some(size));
        let put = |at| {
            let request = Request::in_bucket("PUT", BUCKET, name).body(value.clone());
            if name == "commit" {
                request
            } else {
                request.header(ORDER_HEADER, "any")
            }
            .send(at)
        };
        writer.repeat(put).await?;
    }
    if chance(50) {
        fail_over(&world, &writer.leader()).await;
    }
    writer.origin().refusal = None;
    writer.end().await
}

/// No leader may report a loss for a group that was stored in part, and all acknowledged writes must arrive.
pub(super) async fn interrupted_group(world: Arc<World>) -> Outcome {
    let writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.origin().refusal = Some(403);
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        set_stall_rates(Stalls {
            delays: 60,
            ..Stalls::default()
        });
        let leader = writer.leader();
        let gateway = leader.s3();
        let put = |number| async move {
            let name = format!("{round}-{number}");
            s3::put(gateway, &name, vec![0; SMALL]).await.map(|()| name)
        };
        let killing = async {
            pause(0, 2_000).await;
            set_stall_rates(Stalls::default());
            fail_over(&world, &leader).await
        };
        let (results, _) = join(join_all((0..12).map(put)), killing).await;
        acknowledged.extend(results.into_iter().flatten());
        writer.wake().await?;
    }
    writer.origin().refusal = None;
    eventually(|| async {
        let report = report(&world).await?;
        (!report.has_backlog())
            .then_some(())
            .ok_or(format!("not flushed: {:?}", report.write_back))
    })
    .await?;
    if let Some(name) = acknowledged
        .iter()
        .find(|name| writer.origin().objects.bytes(name).is_none())
    {
        return Err(format!("{name} never reached the origin"));
    }
    // Concurrent writes have no expected order.
    writer.origin().violation = None;
    writer.end().await
}

/// A flush must end without a frozen worker, whose late parts must then change nothing.
pub(super) async fn frozen_worker(world: Arc<World>) -> Outcome {
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    eventually(|| async {
        (report(&world).await?.workers == 1)
            .then_some(())
            .ok_or("the follower takes no tasks".into())
    })
    .await?;
    let leader = audit::leader(&world).await.ok_or("there is no leader")?;
    let follower = world
        .state()
        .runs
        .values()
        .find(|run| run.id != leader.id)
        .cloned()
        .ok_or("there is no follower")?;
    for _ in 0..2 {
        let value = writer.expect("a", Some(LARGE));
        writer
            .repeat(|_| s3::put(leader.s3(), "a", value.to_vec()))
            .await?;
        pause(0, 300).await;
        follower.process.freeze();
    }
    pause(20_000, 21_000).await;
    let is_flushed = writer.origin().expected.is_empty();
    follower.process.thaw();
    if !is_flushed {
        return Err("the flush waits for a frozen worker".into());
    }
    pause(2_000, 3_000).await;
    writer.end().await
}
