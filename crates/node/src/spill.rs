//! Executes requests on a node that stores its units on disk.
//!
//! Each request updates the store immediately, which preserves request order. Only the reply waits
//! for the disk, in a separate task. A failed write is reported as `Full`. A failed read is
//! reported as `NotFound`, which the reader treats as an erasure.

use std::{fmt::Display, sync::Arc};

use futures_util::{
    FutureExt,
    future::{BoxFuture, ready},
};
use infinicache_host::{clock, task};
use infinicache_wire::{ChunkId, MAX_PAYLOAD, Reply, Request};
use tracing::error;

use crate::{
    disk::Disk,
    instance::Instance,
    store::{StoredUnit, on_disk, stale},
};

/// The number of units that a sequential read takes from the disk at once: 1 MiB, which covers a chunk of a
/// page. It halves the CPU time of reading them one by one.
const READ_UNITS: u32 = 4;

/// Returns whether a disk node handles `request` differently from a memory node.
pub(crate) fn needs_disk(request: &Request) -> bool {
    matches!(
        request,
        Request::Put { .. }
            | Request::Store { .. }
            | Request::Get { .. }
            | Request::Duplicate { .. }
    )
}

/// Executes a request for which [`needs_disk`] is true. `in_memory` applies a write to the store as
/// a memory node would, and is called before this returns.
pub(crate) fn handle(
    instance: Arc<Instance>,
    disk: Arc<Disk>,
    request: Request,
    in_memory: impl FnOnce(Request) -> Reply,
) -> BoxFuture<'static, Reply> {
    let (chunk, number, checksum, bytes) = match request.clone() {
        Request::Put {
            chunk,
            unit,
            checksum,
            bytes,
        } => (chunk, unit, checksum, bytes),
        Request::Store {
            chunk,
            checksum,
            labelled: whole,
        } => (chunk, 0, checksum, whole.unit()),
        Request::Get { chunk, unit, want } => {
            stale::touch(&mut instance.service.store(), clock::now(), chunk);
            let reading = read(&instance, chunk, unit);
            return async move {
                let counted = disk.reserve_reply(want.min(MAX_PAYLOAD as u32)).await;
                let held = reading.await.map(|it| StoredUnit {
                    bytes: counted(it.bytes),
                    ..it
                });
                instance.service.get_reply(chunk, unit, held, want)
            }
            .boxed();
        }
        // Disk nodes do not support `Duplicate`. The proxy then reads the value and rewrites it.
        _ => return ready(Reply::NotFound).boxed(),
    };
    let Some(buffer) = disk.admit(bytes.len()) else {
        instance.service.counters.full.inc();
        return ready(Reply::Full).boxed();
    };
    let reply = in_memory(request);
    if reply != Reply::DONE {
        return ready(reply).boxed();
    }
    // Spawned, so that the unit leaves memory even if the link closes.
    let writing = task::spawn(async move {
        let written = record_error(&instance, disk.write(bytes).await);
        let reply = if written.is_some() {
            Reply::DONE
        } else {
            Reply::Full
        };
        instance
            .service
            .change(|store| on_disk::finish_write(store, chunk, number, checksum, written));
        drop(buffer);
        reply
    });
    writing.map(|reply| reply.unwrap_or(Reply::Full)).boxed()
}

/// Reads the current contents of a unit, from memory or from disk.
pub(crate) fn read(
    instance: &Arc<Instance>,
    chunk: ChunkId,
    number: u32,
) -> impl Future<Output = Option<StoredUnit>> + use<> {
    let store = instance.service.store();
    let in_memory = store.get(chunk, number);
    let on_disk = |number| on_disk::get(&store, chunk, number);
    let group =
        |first: u32, count| Vec::from_iter((first..first.saturating_add(count)).map_while(on_disk));
    let is_recent = |number| on_disk(number).is_none_or(|it| it.unit.was_read_recently());
    let is_sequential = number.checked_sub(1).is_none_or(is_recent);
    let units = group(number, if is_sequential { READ_UNITS } else { 1 });
    // The disk reads the next group while this one is sent. Otherwise the two would take turns.
    if let Some(disk) = &instance.disk
        && number > 0
        && is_sequential
        && is_recent(number)
        && let Some(next) = (number..=number.saturating_add(READ_UNITS)).find(|&it| !is_recent(it))
    {
        let ahead = group(next, READ_UNITS);
        drop(store);
        disk.read_ahead(ahead);
    }
    let instance = instance.clone();
    async move {
        let (Some(disk), Some(first)) = (&instance.disk, units.first()) else {
            return in_memory;
        };
        let checksum = first.checksum;
        let bytes = record_error(&instance, disk.read(units).await)?;
        Some(StoredUnit { bytes, checksum })
    }
}

/// Counts a disk error. Logs only when the count is a power of two, to limit the log volume.
fn record_error<T>(instance: &Instance, outcome: Result<T, impl Display>) -> Option<T> {
    if let Err(error) = &outcome {
        let errors = instance.service.counters.disk_errors.inc() + 1;
        if errors.is_power_of_two() {
            error!(%error, errors, "disk I/O failed");
        }
    }
    outcome.ok()
}

#[cfg(test)]
mod tests {
    use std::{fs::File, os::unix::fs::FileExt, time::Duration};

    use bytes::Bytes;
    use infinicache_wire::{InstanceId, Secret, WriteId, checksum};

    use super::*;
    use crate::{device::FileDevice, instance::Identity, service::Service, store::Limits};

    const CAPACITY: u64 = 1 << 20;

    struct DiskNode(Arc<Instance>, Arc<Disk>);

    fn chunk(sequence: u64) -> ChunkId {
        ChunkId {
            write: WriteId { epoch: 1, sequence },
            index: 0,
        }
    }

    fn bytes(sequence: u64, length: usize) -> Bytes {
        (0..length as u64)
            .map(|at| ((at + sequence) % 251) as u8)
            .collect()
    }

    impl DiskNode {
        fn on(file: &File) -> Self {
            let [name, pod, host, zone] = Default::default();
            let secret = Secret::new(b"the secret of this test").unwrap();
            let identity = Identity {
                name,
                instance: InstanceId(1),
                pod,
                host,
                zone,
                secret,
            };
            let [pending_timeout, dead_timeout] = [Duration::from_secs(60); 2];
            let service = Service::new(Limits {
                capacity: CAPACITY,
                pending_timeout,
                dead_timeout,
            });
            let device = Arc::new(FileDevice::new(file.try_clone().unwrap()));
            let disk = Disk::new(device, CAPACITY, 2 << 20);
            let instance = Instance::new(identity, service, Some(disk.clone()));
            Self(Arc::new(instance), disk)
        }

        /// Returns a node, and a descriptor of its file that needs no alignment.
        fn with_file() -> (Self, File) {
            let file = tempfile::NamedTempFile::new().unwrap();
            (Self::on(&file.reopen().unwrap()), file.into_file())
        }

        fn ask(&self, request: Request) -> BoxFuture<'static, Reply> {
            handle(self.0.clone(), self.1.clone(), request, |it| {
                self.0.service.handle(clock::now(), it)
            })
        }

        fn put(&self, sequence: u64, length: usize) -> BoxFuture<'static, Reply> {
            let (chunk, bytes) = (chunk(sequence), bytes(sequence, length));
            self.ask(Request::Put {
                chunk,
                unit: 0,
                checksum: checksum(chunk, 0, &bytes),
                bytes,
            })
        }

        async fn get(&self, sequence: u64) -> Option<Bytes> {
            match self
                .ask(Request::Get {
                    chunk: chunk(sequence),
                    unit: 0,
                    want: u32::MAX,
                })
                .await
            {
                Reply::Done { bytes, .. } => Some(bytes),
                _ => None,
            }
        }

        fn free(&self, sequence: u64) {
            self.0.service.store().free(chunk(sequence));
        }
    }

    #[tokio::test]
    async fn large_unit_fits_into_fragmented_space() {
        let file = tempfile::tempfile().unwrap();
        let (node, mut count) = (DiskNode::on(&file), 0);
        while node.put(count, 19_001).await == Reply::DONE {
            count += 1;
        }
        (0..count).step_by(2).for_each(|it| node.free(it));
        assert_eq!(node.put(count, 200_001).await, Reply::DONE);
        assert_eq!(node.get(count).await, Some(bytes(count, 200_001)));
        for kept in (1..count).step_by(2) {
            assert_eq!(node.get(kept).await, Some(bytes(kept, 19_001)));
            assert_eq!(node.0.service.unit(chunk(kept), 0), None, "in memory");
        }
        assert!(file.metadata().unwrap().len() <= CAPACITY);
    }

    #[tokio::test]
    async fn small_units_fill_the_capacity_although_they_take_whole_blocks() {
        let (node, mut count) = (DiskNode::with_file().0, 0);
        while node.put(count, 2_100).await == Reply::DONE {
            count += 1;
        }
        assert_eq!(
            count,
            CAPACITY / infinicache_wire::footprint(2_100, 2_100, 0)
        );
        for sequence in 0..count {
            assert_eq!(node.get(sequence).await, Some(bytes(sequence, 2_100)));
        }
    }

    #[tokio::test]
    async fn readers_share_recent_reads_within_the_memory() {
        let (node, file) = DiskNode::with_file();
        for sequence in 0..5 {
            node.put(sequence, 200_000).await;
        }
        for sequence in 0..5 {
            node.get(sequence).await.unwrap();
        }
        file.set_len(0).unwrap();
        // Three eighths of 2 MiB hold three units.
        for sequence in (0..5).rev() {
            let expected = (sequence >= 2).then(|| bytes(sequence, 200_000));
            assert_eq!(node.get(sequence).await, expected, "{sequence}");
        }
    }

    /// Returns a node whose chunk 1 has 12 units.
    async fn with_long_chunk() -> (DiskNode, File) {
        let (node, file) = DiskNode::with_file();
        let chunk = chunk(1);
        for unit in 0..12 {
            let bytes = bytes(unit.into(), 20_000);
            let checksum = checksum(chunk, unit, &bytes);
            let put = Request::Put {
                chunk,
                unit,
                checksum,
                bytes,
            };
            assert_eq!(node.ask(put).await, Reply::DONE);
        }
        (node, file)
    }

    #[tokio::test]
    async fn next_group_is_read_before_it_is_requested() {
        let node = with_long_chunk().await.0;
        for unit in [0, 1, 2] {
            read(&node.0, chunk(1), unit).await.unwrap();
        }
        let store = node.0.service.store();
        let is_read = |unit| {
            on_disk::get(&store, chunk(1), unit)
                .unwrap()
                .unit
                .was_read_recently()
        };
        assert_eq!((0..12).position(|unit| !is_read(unit)), Some(8));
    }

    #[tokio::test]
    async fn only_sequential_reads_read_ahead() {
        let (node, file) = with_long_chunk().await;
        let chunk = chunk(1);
        for unit in [0, 6, 9, 10] {
            read(&node.0, chunk, unit).await.unwrap();
        }
        file.set_len(0).unwrap();
        for unit in (0..12).rev() {
            let found = read(&node.0, chunk, unit).await.map(|it| it.bytes);
            let is_recent = [0, 1, 2, 3, 6, 9, 10, 11].contains(&unit);
            assert_eq!(
                found,
                is_recent.then(|| bytes(unit.into(), 20_000)),
                "{unit}"
            );
        }
    }

    #[tokio::test]
    async fn unit_freed_during_write_releases_its_space() {
        let (node, file) = DiskNode::with_file();
        for sequence in 0..20 {
            let writing = node.put(sequence, 200_000);
            node.free(sequence);
            assert_eq!(writing.await, Reply::DONE);
            assert_eq!(node.get(sequence).await, None);
        }
        assert!(file.metadata().unwrap().len() <= CAPACITY);
    }

    #[tokio::test]
    async fn slow_disk_rejects_writes_until_it_catches_up() {
        let node = DiskNode::on(&tempfile::tempfile().unwrap());
        let [first, _, third] = [1, 2, 3].map(|it| node.put(it, 200_000));
        assert_eq!([third.await, first.await], [Reply::Full, Reply::DONE]);
        assert_eq!(node.put(3, 200_000).await, Reply::DONE);
    }

    #[tokio::test]
    async fn failed_write_does_not_stay_in_memory() {
        let node = DiskNode::on(&File::options().write(true).open("/dev/full").unwrap());
        assert_eq!(node.put(1, 100_000).await, Reply::Full);
        assert_eq!(node.0.service.used(), 0);
    }

    #[tokio::test]
    async fn corrupt_or_truncated_unit_is_not_found() {
        let (node, file) = DiskNode::with_file();
        node.put(1, 1_000).await;
        node.put(2, 1_000).await;
        file.write_all_at(&[255], 500).unwrap();
        file.set_len(4_500).unwrap();
        assert_eq!([node.get(1).await, node.get(2).await], [None, None]);
        assert_eq!(node.0.service.counters.disk_errors.get(), 2);
        file.write_all_at(&bytes(1, 1_000), 0).unwrap();
        assert_eq!(
            node.get(1).await,
            Some(bytes(1, 1_000)),
            "a failure is not remembered"
        );
    }

    #[tokio::test]
    async fn transfer_reads_while_replies_hold_all_buffers() {
        let node = DiskNode::on(&tempfile::tempfile().unwrap());
        node.put(1, 200_000).await;
        let unsent = node.get(1).await;
        let read = tokio::time::timeout(Duration::from_secs(60), read(&node.0, chunk(1), 0));
        assert_eq!(read.await.unwrap().map(|it| it.bytes), unsent);
    }
}
