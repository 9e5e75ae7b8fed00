use std::{
    fs::File,
    io::{self, IoSliceMut},
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    time::Duration,
};

use infinicache_wire::{InstanceId, LabelledUnit, Secret, WriteId, checksum};
use parking_lot::Mutex;

use super::*;
use crate::{
    device::{Access, Device, Space},
    disk::FileDevice,
    instance::Identity,
    service::Service,
    store::Limits,
};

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
        Self::with_device(Arc::new(
            FileDevice::new(file.try_clone().unwrap()).unwrap(),
        ))
    }

    fn with_device(device: Arc<dyn Device>) -> Self {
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
        let disk = Disk::new(device, CAPACITY, 2 << 20, 0);
        let instance = Instance::new(identity, service.with_disk(Some(disk.clone())));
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
        read(&node.0, chunk(1), unit).await.unwrap().unwrap();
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
        read(&node.0, chunk, unit).await.unwrap().unwrap();
    }
    file.set_len(0).unwrap();
    for unit in (0..12).rev() {
        let found = read(&node.0, chunk, unit).await.unwrap().map(|it| it.bytes);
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
        assert_eq!(writing.await, Reply::Conflict);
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
    assert_eq!(node.1.health.take_damaged(), [chunk(1), chunk(2)]);
    file.write_all_at(&bytes(1, 1_000), 0).unwrap();
    assert_eq!(
        node.get(1).await,
        Some(bytes(1, 1_000)),
        "a failure is not remembered"
    );
}

#[tokio::test]
async fn verification_finds_damage_behind_a_recent_read() {
    let (node, file) = DiskNode::with_file();
    node.put(1, 1_000).await;
    assert!(node.get(1).await.is_some());
    file.set_len(0).unwrap();
    let verify = Request::Get {
        chunk: chunk(1),
        unit: 0,
        want: 0,
    };
    assert_eq!(node.ask(verify).await, Reply::NotFound);
}

#[tokio::test]
async fn transfer_reads_while_replies_hold_all_buffers() {
    let node = DiskNode::on(&tempfile::tempfile().unwrap());
    node.put(1, 200_000).await;
    let unsent = node.get(1).await;
    let read = tokio::time::timeout(Duration::from_secs(60), read(&node.0, chunk(1), 0));
    assert_eq!(read.await.unwrap().unwrap().map(|it| it.bytes), unsent);
}

#[tokio::test]
async fn chunk_is_completed_only_once_its_units_are_on_disk() {
    let node = DiskNode::with_file().0;
    let finish = || node.0.service.finish(chunk(1), 1, Bytes::new());
    let writing = node.put(1, 100);
    assert_eq!(finish(), Reply::Incomplete);
    assert_eq!(writing.await, Reply::DONE);
    assert_eq!(finish(), Reply::DONE);

    let store = Request::Store {
        chunk: chunk(2),
        checksum: checksum(chunk(2), 0, b"unit"),
        labelled: LabelledUnit::new(b"label", b"unit").unwrap(),
    };
    let writing = node.ask(store.clone());
    assert!(!node.0.service.is_complete(chunk(2), 1));
    assert_eq!(
        [writing.await, node.ask(store).await],
        [Reply::DONE, Reply::DONE]
    );
    assert!(node.0.service.is_complete(chunk(2), 1));
}

/// A real file with some faults.
#[derive(Debug)]
struct FaultyFile {
    file: FileDevice,
    faults: Mutex<Faults>,
}

#[derive(Debug, Default)]
struct Faults {
    failing_reads: u32,
    ignores_writes: bool,
    is_full: bool,
}

impl FaultyFile {
    fn with_node() -> (Arc<Self>, DiskNode) {
        let device = Arc::new(Self {
            file: FileDevice::new(tempfile::tempfile().unwrap()).unwrap(),
            faults: Mutex::default(),
        });
        (device.clone(), DiskNode::with_device(device))
    }
}

impl Device for FaultyFile {
    fn dispatch(&self, access: Access, work: Box<dyn FnOnce() + Send>) {
        self.file.dispatch(access, work);
    }

    fn read_at(&self, parts: &mut [IoSliceMut<'_>], offset: u64) -> io::Result<usize> {
        if let failing @ 1.. = &mut self.faults.lock().failing_reads {
            *failing -= 1;
            return Err(rustix::io::Errno::IO.into());
        }
        self.file.read_at(parts, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.faults.lock().ignores_writes {
            return Ok(());
        }
        self.file.write_at(bytes, offset)
    }

    fn discard(&self, range: Range<u64>) -> io::Result<()> {
        self.file.discard(range)
    }

    fn space(&self) -> io::Result<Space> {
        let space = self.file.space()?;
        let available_bytes = if self.faults.lock().is_full {
            0
        } else {
            space.available_bytes
        };
        Ok(Space {
            available_bytes,
            ..space
        })
    }
}

/// Waits until `holds` returns true, while the node maintains its disk.
async fn maintain_until(node: &DiskNode, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        biased;
        waited = tokio::time::timeout(Duration::from_secs(60), waiting) => waited.unwrap(),
        () = node.1.clone().maintain(|| node.0.service.used()) => {}
    }
}

#[tokio::test]
async fn read_that_fails_once_is_no_damage() {
    let (device, node) = FaultyFile::with_node();
    node.put(1, 1_000).await;
    device.faults.lock().failing_reads = 1;
    assert_eq!(node.get(1).await, Some(bytes(1, 1_000)));
    assert_eq!(node.1.health.take_damaged(), []);
}

#[tokio::test]
async fn read_errors_are_damage_only_once_they_persist() {
    let (device, node) = FaultyFile::with_node();
    node.put(1, 1_000).await;
    let get = Request::Get {
        chunk: chunk(1),
        unit: 0,
        want: u32::MAX,
    };
    let maintain_for = async |seconds| {
        let end = tokio::time::Instant::now() + Duration::from_secs(seconds);
        maintain_until(&node, || tokio::time::Instant::now() >= end).await;
    };
    device.faults.lock().failing_reads = u32::MAX;
    assert_eq!(node.ask(get.clone()).await, Reply::Unreachable);
    device.faults.lock().failing_reads = 0;

    // No client reads anything between the two outages.
    maintain_for(6).await;
    device.faults.lock().failing_reads = u32::MAX;
    assert_eq!(node.ask(get.clone()).await, Reply::Unreachable);
    assert_eq!(node.1.health.take_damaged(), []);

    let began = tokio::time::Instant::now();
    while node.ask(get.clone()).await == Reply::Unreachable {
        assert!(began.elapsed() < Duration::from_secs(60));
        maintain_for(1).await;
    }
    assert_eq!(node.1.health.take_damaged(), [chunk(1)]);
}

#[tokio::test]
async fn disk_that_loses_writes_acknowledges_none_until_it_works_again() {
    let (device, node) = FaultyFile::with_node();
    let is_writable = || node.1.report().map(|report| report.is_writable);
    device.faults.lock().ignores_writes = true;
    for sequence in 0..3 {
        assert_eq!(node.put(sequence, 1_000).await, Reply::Full);
    }
    maintain_until(&node, || is_writable() == Some(false)).await;
    device.faults.lock().ignores_writes = false;
    maintain_until(&node, || is_writable() == Some(true)).await;
}

#[tokio::test]
async fn full_file_system_lowers_the_capacity_and_is_no_disk_error() {
    let (device, node) = FaultyFile::with_node();
    node.put(1, 100_000).await;
    device.faults.lock().is_full = true;
    assert_eq!(node.put(2, 100).await, Reply::Full);
    maintain_until(&node, || node.1.report().is_some()).await;
    let report = node.0.service.report(clock::now());
    assert_eq!(
        (report.capacity_bytes, report.disk_errors),
        (report.used_bytes, 0)
    );
    assert!(!report.disk.unwrap().is_writable);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn freed_space_returns_to_the_file_system() {
    let (node, file) = DiskNode::with_file();
    for sequence in 0..4 {
        node.put(sequence, 200_000).await;
    }
    let taken_bytes = || file.metadata().unwrap().blocks() * 512;
    assert!(taken_bytes() >= 800_000);
    [0, 1, 3]
        .into_iter()
        .for_each(|sequence| node.free(sequence));
    maintain_until(&node, || taken_bytes() < 300_000).await;
    assert_eq!(node.get(2).await, Some(bytes(2, 200_000)));
}
