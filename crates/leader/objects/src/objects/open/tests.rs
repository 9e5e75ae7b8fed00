use crate::loss::MayEvict;
use std::pin::pin;

use infinicache_engine::{Condition, WriteOptions};

use infinicache_keys::tenant::Prefix;
use infinicache_wire::pages::Record;
use tokio::time;

use super::*;
use crate::{
    capacity::{Outlook, Share},
    fixture::OneNode,
    metadata::{key_changes::Change, key_locks::HeldKeys},
    object::{Content, ObjectRef, OriginRecord},
    objects::eviction::Evictor,
};

const MIB: u64 = 1 << 20;

impl OneNode {
    /// Stores a value of `size` bytes, which uses twice that on the node.
    async fn stored(&self, key: &[u8], sequence: u64, size: u64) -> Arc<Object> {
        let member = self.pool.awake().await;
        let object = self.object_of(key, sequence, size);
        member.memory.allocate(object.bytes_on(member.id));
        self.cache.shared.metadata.catalog.insert(object.clone());
        object
    }

    /// Returns a value of `size` bytes that is deleted, but still being read.
    async fn deleted_while_read(&self, size: u64) -> Arc<Object> {
        let read = self.stored(b"key", 1, size).await;
        self.cache
            .shared
            .metadata
            .catalog
            .remove(&read, Change::Deleted);
        self.cache
            .shared
            .deletes
            .delete_in_background(&read, "deleted");
        read
    }

    /// Opens a write of the key `key`.
    async fn open(&self, size: u64, blind: bool) -> WriteId {
        self.open_of(b"key", size, blind).await
    }

    /// Opens a write of the given key.
    async fn open_of(&self, key: &'static [u8], size: u64, blind: bool) -> WriteId {
        let (writes, code) = (&self.cache.shared.writes.open, Code::new(1, 0).unwrap());
        let (id, members) = (writes.next_id(), vec![self.pool.awake().await]);
        let key = Bytes::from_static(key);
        let mut write = OpenWrite::new(id, key, Role::Value, code, Some(size), members);
        write.blind = blind;
        writes.insert(Arc::new(write));
        id
    }
}

#[tokio::test]
async fn write_waits_for_readers_of_a_deleted_value() {
    let node = OneNode::new().await;
    let member = node.pool.awake().await;
    let read = node.deleted_while_read(100 * MIB).await;
    let needed = [Share::whole(member.clone(), member.memory.free() + MIB)];
    let other = node.object_of(b"other", 9, 1);
    let mut taking = pin!(node.cache.shared.writes.reservations.reserve_for_object(
        &other,
        &needed,
        MayEvict::AnyValue
    ));
    assert!(futures_util::poll!(&mut taking).is_pending());
    drop(read);
    taking.await.unwrap();
}

#[tokio::test]
async fn write_evicts_if_space_is_not_freed_in_time() {
    let node = OneNode::new().await;
    let member = node.pool.awake().await;
    let _read = node.deleted_while_read(100 * MIB).await;
    drop(node.stored(b"last", 2, 100 * MIB).await);
    time::pause();
    let (other, free) = (node.object_of(b"other", 9, 1), member.memory.free());
    let take = async |bytes| {
        let needed = [Share::whole(member.clone(), bytes)];
        node.cache
            .shared
            .writes
            .reservations
            .reserve_for_object(&other, &needed, MayEvict::AnyValue)
            .await
    };
    let too_much = take(free + 300 * MIB).await.unwrap_err();
    assert!(matches!(too_much, Error::OutOfMemory(_)), "{too_much:?}");
    assert!(node.cache.shared.metadata.find(b"last").is_some());
    take(free + MIB).await.unwrap();
    assert!(node.cache.shared.metadata.find(b"last").is_none());
}

#[tokio::test]
async fn read_lease_does_not_delay_eviction() {
    let node = OneNode::new().await;
    let member = node.pool.awake().await;
    let object = node.stored(b"key", 1, 100 * MIB).await;
    node.cache
        .shared
        .metadata
        .read_leases
        .grant(&ObjectRef(object));
    let needed = [Share::whole(member.clone(), member.memory.free() + MIB)];
    let other = node.object_of(b"other", 9, 1);
    let mut taking = pin!(node.cache.shared.writes.reservations.reserve_for_object(
        &other,
        &needed,
        MayEvict::AnyValue
    ));
    let taken = futures_util::poll!(&mut taking);
    assert!(matches!(taken, std::task::Poll::Ready(Ok(()))), "{taken:?}");
}

#[tokio::test]
async fn blind_write_evicts_old_value_only_when_needed() {
    let node = OneNode::new().await;
    drop(node.stored(b"key", 1, 300 * MIB).await);
    let write = node.open(600 * MIB, true).await;
    let ensure_capacity =
        async |bytes| node.cache.shared.writes.ensure_capacity(write, bytes).await;
    ensure_capacity(100 * MIB).await.unwrap();
    assert!(node.cache.shared.metadata.find(b"key").is_some());
    ensure_capacity(600 * MIB).await.unwrap();
    assert!(node.cache.shared.metadata.find(b"key").is_none());

    let options = WriteOptions {
        condition: Some(Condition::Present),
        ..WriteOptions::default()
    };
    let refused = node
        .cache
        .shared
        .commits
        .commit(write, 600 * MIB, &options, &HeldKeys::default())
        .await;
    assert!(matches!(refused, Err(Error::OutOfMemory(_))), "{refused:?}");
    assert!(
        node.cache.shared.writes.open.get(write).is_none(),
        "the write was aborted"
    );
}

#[tokio::test]
async fn conditional_write_does_not_evict_old_value() {
    let node = OneNode::new().await;
    let old = node.stored(b"key", 1, 300 * MIB).await;
    let bytes = old.bytes_on(node.member);
    let write = node.open(600 * MIB, false).await;
    let refused = node.cache.shared.writes.ensure_capacity(write, MIB).await;
    let Err(Error::OutOfMemory(text)) = refused else {
        panic!("{refused:?}");
    };
    assert!(
        text.contains(&format!("{bytes} by the previous value")),
        "{text}"
    );
    assert!(node.cache.shared.metadata.find(b"key").is_some());
}

#[tokio::test]
async fn oversized_blind_write_keeps_old_value() {
    let node = OneNode::new().await;
    drop(node.stored(b"key", 1, 300 * MIB).await);
    node.pool.awake().await.memory.allocate(300 * MIB);
    let write = node.open(800 * MIB, true).await;
    let refused = node.cache.shared.writes.ensure_capacity(write, MIB).await;
    assert!(matches!(refused, Err(Error::OutOfMemory(_))), "{refused:?}");
    assert!(node.cache.shared.metadata.find(b"key").is_some());
}

#[tokio::test]
async fn value_with_tombstones_is_not_evicted() {
    let node = OneNode::new().await;
    let member = node.pool.awake().await;
    node.cache.shared.metadata.catalog.insert(node.object(100));
    let earlier = WriteId {
        epoch: 1,
        sequence: 0,
    };
    let holders = [(0, node.member)];
    node.cache
        .shared
        .deletes
        .add_tombstone(b"key", earlier, 1, holders);
    let too_much = member.memory.free() + 1;
    let take = || {
        let share = Share::whole(member.clone(), too_much);
        node.cache.shared.writes.reservations.reserve_shares(
            &[share],
            Evictor::of(b"other"),
            |_| (),
        )
    };
    assert!(take().is_err_and(|insufficient| insufficient.outlook == Outlook::Uncertain));
    assert!(node.cache.shared.metadata.find(b"key").is_some());
    let [(chunk, member)] = node
        .cache
        .shared
        .metadata
        .tombstones
        .of(b"key")
        .unwrap()
        .chunks_left()[..]
    else {
        panic!("one chunk is left");
    };
    node.cache.shared.deletes.chunk_freed(chunk, member);
    assert!(take().is_err());
    assert!(
        node.cache.shared.metadata.find(b"key").is_none(),
        "it was evicted"
    );
}

#[tokio::test]
async fn chunks_of_a_write_never_share_a_node() {
    let node = OneNode::new().await;
    let member = node.pool.awake().await;
    let failed = Arc::new(Member::of(MemberId(member.id.0 + 1)));
    let (writes, code) = (&node.cache.shared.writes.open, Code::new(1, 1).unwrap());
    let members = vec![member.clone(), failed];
    let write = OpenWrite::new(
        writes.next_id(),
        Bytes::new(),
        Role::Value,
        code,
        None,
        members,
    );
    let write = Arc::new(write);
    writes.insert(write.clone());
    // Placed before the other chunk was.
    let same_node = node.cache.shared.writes.try_substitute(&write, 1, &member);
    assert!(matches!(same_node, Ok(Ok(None))));
    let alone = node.cache.shared.writes.substitute(write.id, 1).await;
    assert!(matches!(alone, Err(Error::Unreachable(_))), "{alone:?}");
}

#[tokio::test]
async fn exiting_member_is_replaced_by_its_successor() {
    let node = OneNode::new().await;
    let member = node.pool.awake().await;
    let (writes, code) = (&node.cache.shared.writes.open, Code::new(1, 0).unwrap());
    let members = vec![member.clone()];
    let write = OpenWrite::new(
        writes.next_id(),
        Bytes::new(),
        Role::Value,
        code,
        None,
        members,
    );
    let id = write.id;
    writes.insert(Arc::new(write));
    let disposal = async { node.pool.kill(&member) };
    let (placed, ()) = tokio::join!(node.cache.shared.writes.substitute(id, 0), disposal);
    assert_ne!(placed.unwrap().member, member.id);
}

/// Returns those of `keys` that have a value, without counting an access.
fn present(node: &OneNode, keys: &[&'static str]) -> Vec<&'static str> {
    let catalog = &node.cache.shared.metadata.catalog;
    let keys = keys.iter().copied();
    keys.filter(|key| catalog.peek(key.as_bytes()).is_some())
        .collect()
}

#[tokio::test]
async fn quota_evicts_only_the_tenants_coldest_values() {
    let node = OneNode::new().await;
    let (metadata, writes) = (&node.cache.shared.metadata, &node.cache.shared.writes);
    let quota = |bytes| {
        [(Prefix::new(b"acme:").unwrap(), Some(bytes))]
            .into_iter()
            .collect()
    };
    node.parts.limits.set_tenants(quota(30 * MIB));
    let all = ["other", "acme:1", "acme:2", "acme:3"];
    for (sequence, key) in (1..).zip(all) {
        drop(node.stored(key.as_bytes(), sequence, 10 * MIB).await);
    }
    assert!(metadata.find(b"acme:1").is_some());

    let same = node.open_of(b"acme:3", 10 * MIB, true).await;
    writes.ensure_capacity(same, 10 * MIB).await.unwrap();
    assert_eq!(
        present(&node, &all),
        all,
        "the replaced value does not count toward the quota"
    );
    writes.abort(same);

    let new = node.open_of(b"acme:new", 10 * MIB, true).await;
    writes.ensure_capacity(new, 0).await.unwrap();
    assert_eq!(
        present(&node, &all),
        all,
        "a declared size reserves nothing"
    );
    writes.ensure_capacity(new, MIB).await.unwrap();
    assert_eq!(present(&node, &all), ["other", "acme:1", "acme:3"]);
    writes.ensure_capacity(new, 10 * MIB).await.unwrap();
    assert_eq!(present(&node, &all), ["other", "acme:1", "acme:3"]);
    assert_eq!(node.parts.limits.tenants()[0].tally.evicted, 1);

    let second = node.open_of(b"acme:second", 10 * MIB, true).await;
    writes.ensure_capacity(second, 10 * MIB).await.unwrap();
    assert_eq!(present(&node, &all).len(), 2, "open writes count");
    writes.abort(second);

    node.parts.limits.set_tenants(quota(10 * MIB));
    let others = node.open_of(b"other", 10 * MIB, true).await;
    writes.ensure_capacity(others, 10 * MIB).await.unwrap();
    assert_eq!(
        present(&node, &all).len(),
        2,
        "another tenant's write does not enforce a lowered quota"
    );
    let too_large = node.open_of(b"acme:large", 11 * MIB, true).await;
    let refused = writes.ensure_capacity(too_large, 0).await.unwrap_err();
    assert!(matches!(refused, Error::OutOfMemory(_)), "{refused:?}");
    assert_eq!(present(&node, &all).len(), 2);
}

#[tokio::test]
async fn quota_evicts_one_page_although_all_heads_are_older() {
    let node = OneNode::new().await;
    let quota = [(Prefix::new(b"acme:").unwrap(), Some(3 * MIB))];
    node.parts.limits.set_tenants(quota.into_iter().collect());
    let all = ["acme:1", "acme:2", "acme:3"];
    let mut pages = Vec::new();
    for (sequence, key) in (1..).zip(all) {
        let record = Record::supplied(node.cache.next_version(), MIB, MIB, 1);
        let origin = Arc::new(OriginRecord::new(key.into(), record, true));
        origin.add_pages([0]);
        pages.push(origin.page_key(0));
        let head = node.object_of(key.as_bytes(), sequence, 0);
        node.insert(head.with_content(Some(Content::Paged(origin))));
    }
    for (sequence, page) in (4..).zip(&pages) {
        drop(node.stored(page, sequence, MIB).await);
    }
    let new = node.open_of(b"acme:new", MIB, true).await;
    let shared = &node.cache.shared;
    shared.writes.ensure_capacity(new, MIB).await.unwrap();
    assert_eq!(present(&node, &all), all);
    let is_stored = |page| shared.metadata.catalog.peek(page).is_some();
    let stored = Vec::from_iter(pages.iter().map(|page| is_stored(page)));
    assert_eq!(stored, [false, true, true]);
}

#[tokio::test]
async fn global_limit_applies_along_with_quotas() {
    let node = OneNode::new().await;
    let (metadata, writes) = (&node.cache.shared.metadata, &node.cache.shared.writes);
    let quota = [(Prefix::new(b"acme:").unwrap(), Some(30 * MIB))];
    node.parts.limits.set_tenants(quota.into_iter().collect());
    let all = ["other", "acme:1", "acme:2"];
    for (sequence, key) in (1..).zip(all) {
        drop(node.stored(key.as_bytes(), sequence, 10 * MIB).await);
    }
    metadata.quotas.limit_all(Some(30 * MIB));
    assert_eq!(metadata.quotas.limit(), Some(30 * MIB));
    let same = node.open_of(b"other", 10 * MIB, true).await;
    writes.ensure_capacity(same, 10 * MIB).await.unwrap();
    assert_eq!(present(&node, &all).len(), 3);
    writes.abort(same);
    let new = node.open_of(b"acme:new", 10 * MIB, true).await;
    writes.ensure_capacity(new, 10 * MIB).await.unwrap();
    assert_eq!(present(&node, &all).len(), 2);

    let too_large = node.open_of(b"large", 31 * MIB, true).await;
    let refused = writes.ensure_capacity(too_large, 0).await.unwrap_err();
    assert!(matches!(refused, Error::OutOfMemory(_)), "{refused:?}");
    metadata.quotas.limit_all(None);
    writes.ensure_capacity(too_large, 0).await.unwrap();
    assert_eq!(present(&node, &all).len(), 2);
}

#[tokio::test]
async fn write_over_quota_fails_while_all_values_are_read() {
    let node = OneNode::new().await;
    let (metadata, writes) = (&node.cache.shared.metadata, &node.cache.shared.writes);
    let quota = [(Prefix::new(b"acme:").unwrap(), Some(10 * MIB))];
    node.parts.limits.set_tenants(quota.into_iter().collect());
    let read = node.stored(b"acme:read", 1, 10 * MIB).await;
    let write = node.open_of(b"acme:new", MIB, true).await;
    time::pause();
    let refused = writes.ensure_capacity(write, MIB).await.unwrap_err();
    assert!(matches!(refused, Error::OutOfMemory(_)), "{refused:?}");
    drop(read);
    writes.ensure_capacity(write, MIB).await.unwrap();
    assert!(metadata.find(b"acme:read").is_none());
}
