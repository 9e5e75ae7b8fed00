//! Describes a value by the location of its chunks.

use std::time::{SystemTime, UNIX_EPOCH};

use infinicache_remote::{ChunkStat, Stat as Value};
use infinicache_wire::{InstanceId, NodeClass, control::PoolStatus};
use serde_json::json;

use crate::{
    human,
    key::Key,
    table::{
        Align::{Left, Right},
        table,
    },
};

/// Returns the health of a value in one word, based on how many of its chunks remain.
fn health(value: &Value) -> &'static str {
    match value.chunks_held() {
        _ if value.chunks.is_empty() => "parked",
        held if held == value.chunks.len() => "whole",
        held if held >= value.code.data() => "degraded",
        _ => "lost",
    }
}

fn role(chunk: &ChunkStat) -> &'static str {
    if chunk.is_parity { "parity" } else { "data" }
}

/// Returns the instance that holds `chunk`, if exactly one node in `views` matches.
fn instance(chunk: &ChunkStat, views: &[PoolStatus]) -> Option<InstanceId> {
    let nodes = views.iter().flat_map(|view| &view.nodes);
    let mut matching = nodes.filter(|node| {
        node.member.is_some()
            && node.member == chunk.member
            && Some(&node.name) == chunk.node.as_ref()
    });
    let node = matching.next()?;
    node.instance.filter(|_| matching.next().is_none())
}

/// Returns the class of the nodes that hold `value`.
fn class(value: &Value, views: &[PoolStatus]) -> Option<NodeClass> {
    let holder = value.chunks.iter().find_map(|chunk| chunk.node.as_ref())?;
    let mut nodes = views.iter().flat_map(|view| &view.nodes);
    nodes
        .find(|node| node.name == *holder)
        .map(|node| node.class)
}

pub(super) fn text(key: &Key, value: &Value, views: &[PoolStatus], now: SystemTime) -> String {
    let Value {
        size,
        code,
        version,
        chunks,
        ..
    } = value;
    let (human, expires) = (human::bytes(*size), human::expiry(value.expires_at, now));
    if chunks.is_empty() {
        return format!(
            "key      {key}\n\
             size     {size} bytes ({human})\n\
             version  {version}\n\
             expires  {expires}\n\
             health   parked: only in the backing store until it is read\n"
        );
    }
    let (held, width, data) = (value.chunks_held(), chunks.len(), code.data());
    let state = |chunk: &ChunkStat| match (chunk.member, chunk.state) {
        (None, _) => "lost".into(),
        (_, None) => "unknown".into(),
        (_, Some(state)) => format!("{}{}", state.as_str(), human::slow(chunk.is_slow)),
    };
    let row = |chunk: &ChunkStat| {
        [
            chunk.index.to_string(),
            role(chunk).into(),
            human::bytes(chunk.bytes),
            chunk.node.clone().unwrap_or_else(|| "-".into()),
            instance(chunk, views).map_or("-".into(), |instance| instance.to_string()),
            state(chunk),
        ]
    };
    let columns = [
        ("chunk", Right),
        ("role", Left),
        ("size", Right),
        ("node", Left),
        ("instance", Left),
        ("state", Left),
    ];
    let rows: Vec<_> = chunks.iter().map(row).collect();
    format!(
        "key      {key}\n\
         size     {size} bytes ({human})\n\
         code     {code}{class}\n\
         version  {version}\n\
         expires  {expires}\n\
         health   {health}: {held} of {width} chunks held, {data} needed\n\
         \n\
         {table}",
        health = health(value),
        class = class(value, views)
            .filter(|it| !it.is_memory())
            .map_or(String::new(), |it| format!(", class {it}")),
        table = table(columns, &rows),
    )
}

pub(super) fn json(key: &Key, value: &Value, views: &[PoolStatus]) -> serde_json::Value {
    let chunk = |chunk: &ChunkStat| {
        json!({
            "index": chunk.index,
            "role": role(chunk),
            "bytes": chunk.bytes,
            "node": chunk.node,
            "instance": instance(chunk, views),
            "state": chunk.state,
            "slow": chunk.is_slow,
        })
    };
    let millis = |at: SystemTime| {
        at.duration_since(UNIX_EPOCH)
            .map_or(0, |at| at.as_millis() as u64)
    };
    json!({
        "key": key.to_text(),
        "size": value.size,
        "data": value.code.data(),
        "parity": value.code.parity(),
        "class": class(value, views),
        "version": value.version,
        "expires_at": value.expires_at.map(millis),
        "health": health(value),
        "chunks": value.chunks.iter().map(chunk).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsString, time::Duration};

    use infinicache_engine::Code;
    use infinicache_wire::{
        MemberId, Version, WriteId,
        control::{NodeState, NodeStatus},
    };

    use super::*;

    fn value(held: &[bool]) -> Value {
        let chunk = |(index, held): (usize, &bool)| ChunkStat {
            index,
            is_parity: index == 2,
            bytes: 1 << 20,
            member: held.then_some(MemberId(index as u32)),
            node: held.then(|| format!("node-{index}")),
            state: held.then_some(NodeState::Active),
            is_slow: index == 1,
        };
        Value {
            size: 2 << 20,
            code: Code::new(2, 1).unwrap(),
            version: Version {
                epoch: 10,
                counter: 11,
            },
            write: WriteId {
                epoch: 10,
                sequence: 12,
            },
            expires_at: Some(UNIX_EPOCH + Duration::from_secs(60)),
            chunks: held.iter().enumerate().map(chunk).collect(),
        }
    }

    fn view() -> PoolStatus {
        let node = |number: u32| NodeStatus {
            class: Default::default(),
            name: format!("node-{number}"),
            state: NodeState::Active,
            member: Some(MemberId(number)),
            instance: Some(InstanceId(number.into())),
            host: String::new(),
            zone: String::new(),
            capacity: 100,
            used: 0,
            chunks: 0,
            max_chunks: None,
            heard_ms: None,
            slow: false,
            resting: false,
            wake_failure: None,
        };
        let nodes = (0..3).map(node).collect();
        PoolStatus {
            epoch: 10,
            data: 2,
            parity: 1,
            max_object_bytes: 1,
            nodes,
            proxies: Vec::new(),
        }
    }

    fn key() -> Key {
        OsString::from("backup").into()
    }

    #[test]
    fn text_shows_chunk_locations() {
        let text = text(&key(), &value(&[true, true, false]), &[view()], UNIX_EPOCH);
        let expected = "\
key      \"backup\"
size     2097152 bytes (2.00 MiB)
code     2+1
version  a-b
expires  in 1m 0s
health   degraded: 2 of 3 chunks held, 2 needed

chunk  role        size  node    instance          state
    0  data    1.00 MiB  node-0  0000000000000000  active
    1  data    1.00 MiB  node-1  0000000000000001  active, slow
    2  parity  1.00 MiB  -       -                 lost
";
        assert_eq!(text, expected);
    }

    #[test]
    fn json_shows_chunk_locations() {
        let document = json(&key(), &value(&[true, true, false]), &[view()]);
        assert_eq!(document["size"], 2 << 20);
        assert_eq!(document["expires_at"], 60_000);
        assert_eq!(document["health"], "degraded");
        assert_eq!(document["chunks"][1]["instance"], "0000000000000001");
        assert_eq!(document["chunks"][1]["state"], "active");
        assert_eq!(document["chunks"][2]["role"], "parity");
        assert!(document["chunks"][2]["node"].is_null());
    }

    #[test]
    fn health_depends_on_remaining_chunks() {
        assert_eq!(health(&value(&[true, true, true])), "whole");
        assert_eq!(health(&value(&[false, true, true])), "degraded");
        assert_eq!(health(&value(&[false, false, true])), "lost");
    }

    #[test]
    fn ambiguous_instance_is_omitted() {
        let chunk = value(&[true]).chunks.remove(0);
        assert_eq!(instance(&chunk, &[view()]), Some(InstanceId(0)));
        assert_eq!(instance(&chunk, &[view(), view()]), None);
        assert_eq!(instance(&chunk, &[]), None);
    }
}
