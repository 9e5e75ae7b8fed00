//! Scenarios in which the next leader depends on internal objects: the parts of a value that is
//! written in pieces, and the marker of an asynchronous flush.
//!
//! Their keys are outside the checked history, so each scenario has its own model. The final audit
//! requires that no internal object is left on the nodes.

use std::{sync::Arc, time::Duration};

use infinicache_host::simulation::{Barrier, range};
use redis_protocol::resp2::types::BytesFrame;
use tokio::{task::JoinHandle, time::timeout};

use super::stage::{begin, fail_over, instances, pause, until_healthy};
use crate::{
    clients::reader,
    draw::one_of,
    platform::kill_node,
    redis::Redis,
    world::{Run, World},
};

const KEY: &str = "pieces";

/// Sends a command. The result is `None` without a reply.
pub(super) fn send(run: &Run, words: &[&[u8]]) -> JoinHandle<Option<BytesFrame>> {
    let (address, words) = (
        run.redis(),
        Vec::from_iter(words.iter().map(|it| it.to_vec())),
    );
    reader().spawn(async move {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let asking = async { Redis::connect(address).await?.ask(&words).await };
        timeout(Duration::from_secs(30), asking).await.ok()?.ok()
    })
}

/// Returns the value of a key, or `None` if the cache keeps failing.
async fn get(run: &Run, key: &str) -> Option<Option<Vec<u8>>> {
    for _ in 0..30 {
        match send(run, &[b"GET", key.as_bytes()]).await {
            Ok(Some(BytesFrame::BulkString(value))) => return Some(Some(value.to_vec())),
            Ok(Some(BytesFrame::Null)) => return Some(None),
            _ => pause(500, 1_000).await,
        }
    }
    None
}

pub(super) async fn is_acknowledged(sent: JoinHandle<Option<BytesFrame>>) -> bool {
    !matches!(sent.await, Err(_) | Ok(None | Some(BytesFrame::Error(_))))
}

/// Appends and overwrites pieces of a value, and kills the proxy or a node during some writes.
pub(super) async fn pieces(world: &Arc<World>) {
    let mut run = begin(world).await;
    world.state().other_keys.push(KEY.into());
    let mut value = Vec::new();
    for step in 1..=14u8 {
        let piece = vec![step; one_of(&[10, 3_000, 9_000, 20_000])];
        let offset = one_of(&[
            value.len(),
            value.len(),
            range(0, value.len() as u64 + 50) as usize,
        ]);
        let mut after = value.clone();
        after.resize(after.len().max(offset + piece.len()), 0);
        after[offset..offset + piece.len()].copy_from_slice(&piece);

        let offset = offset.to_string();
        let sent = send(
            &run,
            &[b"SETRANGE", KEY.as_bytes(), offset.as_bytes(), &piece],
        );
        pause(0, one_of(&[10, 40, 300])).await;
        match range(0, 7) {
            0 | 1 => run = fail_over(world, &run).await,
            2 => kill_node(
                world,
                &instances(world)[range(0, instances(world).len() as u64) as usize],
            ),
            // Long enough for the parts to be merged, or nearly.
            3 if step > 11 => pause(59_000, 63_000).await,
            _ => {}
        }
        let is_acknowledged = is_acknowledged(sent).await;
        until_healthy(world).await;
        match get(&run, KEY).await.map(Option::unwrap_or_default) {
            Some(found) if found == after || found == value && !is_acknowledged => value = found,
            found => {
                let (found, expected) = (found.map(|it| it.len()), after.len());
                return world.violation(format!(
                    "step {step}: read {found:?} bytes that are not the {expected} written"
                ));
            }
        }
    }
}

/// Kills the proxy before, during or after the deletes of an asynchronous flush.
pub(super) async fn flush(world: &Arc<World>) {
    let run = begin(world).await;
    let keys: Vec<String> = (0..24).map(|number| format!("flushed{number}")).collect();
    world.state().other_keys.extend(keys.iter().cloned());
    for key in &keys {
        is_acknowledged(send(&run, &[b"SET", key.as_bytes(), b"old"])).await;
    }
    let _deletes = (range(0, 2) == 0).then(|| Barrier::new(&run.process, "finish_flushes"));
    let is_flushed = is_acknowledged(send(&run, &[b"FLUSHALL", b"ASYNC"])).await;
    let is_rewritten = is_acknowledged(send(&run, &[b"SET", keys[0].as_bytes(), b"new"])).await;
    pause(0, 600).await;
    let run = fail_over(world, &run).await;
    if is_rewritten && get(&run, &keys[0]).await != Some(Some(b"new".into())) {
        world.violation("a value that was set after a flush is gone".into());
    }
    for key in keys[1..].iter().filter(|_| is_flushed) {
        if get(&run, key).await != Some(None) {
            return world.violation(format!("{key} reappeared after a flush"));
        }
    }
}
