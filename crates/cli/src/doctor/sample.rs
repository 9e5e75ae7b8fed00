//! A part of a model, and the timed passes over it.

use std::{
    cmp::Reverse,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use infinicache_client::{Bucket, BucketClient, Error, ObjectInfo, ObjectReader, load};
use infinicache_wire::{pages::PAGE_BYTES, s3_direct::MAX_INLINE_BYTES};
use tokio_util::task::AbortOnDropHandle;

use super::usage::{Counters, Usage};
use crate::progress::Progress;

/// The number of concurrent reads, each of one page.
pub(super) const READERS: usize = 8;

/// The limit on a sample. It is far beyond any CPU cache, but of a 1 TB model it evicts and costs little.
const MAX_BYTES: u64 = 1 << 30;

/// The limit on a sample's files, each of which takes a lookup.
const MAX_FILES: usize = 128;

/// The time after which a pass starts no further read. With a slow origin, this shortens the sample.
const MAX_PASS_TIME: Duration = Duration::from_secs(10);

/// How long a repeated pass lasts at least. The kernel counts CPU time in steps of 10 ms.
const MIN_PASS_TIME: Duration = Duration::from_secs(1);

/// The result of reading a sample once or several times.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    pub(super) readers: usize,
    pub(super) bytes: u64,
    /// Those of the bytes that came straight from the nodes.
    pub(super) from_nodes: u64,
    pub(super) time: Duration,
    pub(super) usage: Usage,
}

impl Pass {
    /// Returns the speed in bytes per second.
    pub(super) fn speed(&self) -> f64 {
        self.bytes as f64 / self.time.as_secs_f64()
    }

    /// Returns whether nearly all bytes came from the nodes. Small files never do.
    pub(super) fn is_direct(&self) -> bool {
        self.from_nodes as f64 >= 0.9 * self.bytes as f64
    }
}

/// The starts of a model's largest files.
pub(super) struct Sample {
    client: BucketClient,
    files: Vec<(Bucket, ObjectInfo)>,
    /// The ranges, each with the index of its file.
    pieces: Vec<(usize, Range<u64>)>,
}

/// What the readers of one pass share.
struct Work {
    readers: Vec<ObjectReader>,
    pieces: Vec<(usize, Range<u64>)>,
    /// The number of reads that have been started.
    started: AtomicUsize,
    began: Instant,
    /// Until its start, the readers begin again with the first piece. After its end, they start no read.
    duration: Range<Duration>,
    progress: Progress,
}

impl Sample {
    /// Chooses from files that each have a `BUCKET/KEY` and a size, and looks up their versions.
    pub(super) async fn choose(
        client: &BucketClient,
        mut entries: Vec<(String, u64)>,
    ) -> Result<Self, Error> {
        entries.sort_by_key(|(_, size)| Reverse(*size));
        let mut total = 0;
        let chosen = entries.iter().take(MAX_FILES).take_while(|(_, size)| {
            let has_room = total < MAX_BYTES;
            total = total.saturating_add(*size);
            has_room
        });
        Self::of(client, &entries[..chosen.count()], MAX_BYTES).await
    }

    /// Returns all bytes of the files, in the order in which a loader reads them.
    pub(super) async fn whole(
        client: &BucketClient,
        entries: &[(String, u64)],
    ) -> Result<Self, Error> {
        let mut sample = Self::of(client, entries, u64::MAX).await?;
        let sizes = Vec::from_iter(
            sample
                .pieces
                .iter()
                .map(|(_, range)| range.end - range.start),
        );
        let order = load::order(&sizes).into_iter();
        sample.pieces = order.map(|index| sample.pieces[index].clone()).collect();
        Ok(sample)
    }

    /// Returns the first `room` bytes of the files.
    async fn of(
        client: &BucketClient,
        entries: &[(String, u64)],
        mut room: u64,
    ) -> Result<Self, Error> {
        let lookups = stream::iter(entries).map(async |(path, _)| {
            let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
            let bucket = client.bucket(bucket);
            let info = bucket.stat(key).await?;
            Ok::<_, Error>((bucket, info))
        });
        let files: Vec<_> = lookups.buffered(READERS).try_collect().await?;
        let mut pieces = Vec::new();
        for (index, (_, info)) in files.iter().enumerate() {
            let end = info.size.min(room);
            room -= end;
            let starts = (0..end).step_by(PAGE_BYTES as usize);
            pieces.extend(starts.map(|start| (index, start..end.min(start + PAGE_BYTES))));
        }
        Ok(Self {
            client: client.clone(),
            files,
            pieces,
        })
    }

    /// Returns whether nearly all bytes are in ranges that a client would read from the nodes.
    pub(super) fn has_large_files(&self) -> bool {
        let lengths = self.pieces.iter().map(|(_, range)| range.end - range.start);
        let large: u64 = lengths.clone().filter(|it| *it > MAX_INLINE_BYTES).sum();
        large as f64 >= 0.95 * lengths.sum::<u64>() as f64
    }

    /// Reads the sample once, and shortens it to what that has reached.
    pub(super) async fn read_first(&mut self) -> Result<Pass, Error> {
        let once = Duration::ZERO..MAX_PASS_TIME;
        let (pass, reads) = self.read(READERS, once.clone()).await?;
        self.pieces.truncate(reads);
        // The cache stores a page after it has passed the bytes on. Without this, the next pass would race with that.
        self.read(READERS, once).await?;
        Ok(pass)
    }

    /// Reads all of the sample once, however long that takes.
    pub(super) async fn read_once(&self) -> Result<(), Error> {
        self.read(READERS, Duration::ZERO..Duration::MAX).await?;
        Ok(())
    }

    /// Reads the sample with this many concurrent `readers`, as often as a measurement needs.
    pub(super) async fn repeat(&self, readers: usize) -> Result<Pass, Error> {
        Ok(self.read(readers, MIN_PASS_TIME..MAX_PASS_TIME).await?.0)
    }

    /// Returns the shortest time of a few lookups.
    pub(super) async fn round_trip(&self) -> Result<Duration, Error> {
        let mut shortest = Duration::MAX;
        for (bucket, info) in self.files.iter().cycle().take(3) {
            let began = Instant::now();
            bucket.stat(&info.key).await?;
            shortest = shortest.min(began.elapsed());
        }
        Ok(shortest)
    }

    /// Also returns the number of reads.
    async fn read(
        &self,
        readers: usize,
        duration: Range<Duration>,
    ) -> Result<(Pass, usize), Error> {
        let mut plans = vec![Vec::new(); self.files.len()];
        for (file, range) in &self.pieces {
            plans[*file].push(range.clone());
        }
        let reader = |((bucket, info), planned): (&(Bucket, ObjectInfo), _)| {
            bucket.reader(&info.key, &info.etag, planned)
        };
        let longest = self.pieces.iter().map(|(_, range)| range.end - range.start);
        // Bytes other than zero make the kernel provide the memory now, and not during the measurement.
        let buffers = vec![vec![1; longest.max().unwrap_or(0) as usize]; readers];
        let before = self.client.read_totals();
        let counters = Counters::read();
        let work = Arc::new(Work {
            began: Instant::now(),
            readers: self.files.iter().zip(plans).map(reader).collect(),
            pieces: self.pieces.clone(),
            started: AtomicUsize::new(0),
            duration,
            progress: Progress::new("read".into(), None, false),
        });
        let tasks = buffers.into_iter().map(|buffer| {
            let task = AbortOnDropHandle::new(tokio::spawn(work.clone().run(buffer)));
            async { task.await.expect("a reader does not panic") }
        });
        let buffers = try_join_all(tasks).await?;
        let time = work.began.elapsed();
        let usage = counters.usage_since(time);
        drop(buffers);
        let after = self.client.read_totals();
        let from_nodes = after.from_nodes - before.from_nodes;
        let pass = Pass {
            readers,
            bytes: from_nodes + after.through_gateway - before.through_gateway,
            from_nodes,
            time,
            usage,
        };
        Ok((pass, work.started.load(Relaxed)))
    }
}

impl Work {
    /// Reads pieces into `buffer` until the pass ends, and returns it.
    async fn run(self: Arc<Self>, mut buffer: Vec<u8>) -> Result<Vec<u8>, Error> {
        while self.began.elapsed() < self.duration.end {
            let number = self.started.fetch_add(1, Relaxed);
            let is_done =
                number >= self.pieces.len() && self.began.elapsed() >= self.duration.start;
            if is_done || self.pieces.is_empty() {
                break;
            }
            let (file, range) = &self.pieces[number % self.pieces.len()];
            let length = (range.end - range.start) as usize;
            let mut ranges = [(range.start, &mut buffer[..length])];
            self.readers[*file].read_ranges_into(&mut ranges).await?;
            self.progress.advance(length);
        }
        Ok(buffer)
    }
}
