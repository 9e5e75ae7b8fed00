//! Makes the page requests of a mirror, whose own HTTP client cannot be simulated.
//!
//! Files never change, so they are outside the checked history. Instead, every byte that is read must
//! be the file's. The upstream also marks each response with its number, which stands for bytes that
//! were corrupted on their way. A mirror verifies the stored pages once, so reads of them must
//! return the same marks for as long as their declaration is the same.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_engine::{Error, Pool};
use infinicache_host::simulation::range;
use infinicache_pages::{Body, Chunks, PageError, Pages};
use infinicache_remote::{LeaderClient, SuppliedObject, Supplier};
use infinicache_wire::{HiddenDatabase, pages::Intent};
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::{
    draw::{chance, one_of, pick},
    history::now,
    platform::leader_client,
    values::{STAMP_INTERVAL, bytes_of, length_of},
    world::World,
};

/// The IDs of the values that are the files. The first has one page, and the others several.
pub(crate) const FILES: [u64; 3] = [4, 9, 17];

/// The offset of the mark after each stamp of a file.
const MARK: usize = 8;

/// How long the cache may fail during a read.
const CACHE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a mirror uses one proxy at most. It covers any silent connection.
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// One mirror's connection to the cache.
#[derive(Clone)]
pub(crate) struct Mirror {
    world: Arc<World>,
    leader: LeaderClient,
    pages: Pages,
}

/// Reads and discards random files through random proxies, until the fault phase ends.
pub(crate) async fn run(world: Arc<World>) {
    while now() < world.fault_phase() {
        sleep(Duration::from_millis(range(1, 500))).await;
        let runs: Vec<_> = world.state().runs.values().cloned().collect();
        if let Some(run) = pick(&runs) {
            let mirror = Mirror::new(&world, &leader_client(&run));
            let result = timeout(SESSION_TIMEOUT, mirror.until_failure()).await;
            info!(?result, "a mirror disconnects");
        }
    }
}

/// Discards the pages of all files.
pub(crate) async fn discard_all(leader: &LeaderClient) -> Result<(), Error> {
    for file in FILES {
        declare(leader, file).await?.discard().await?;
    }
    Ok(())
}

/// Returns the key of a file in the database of the mirrors.
pub(crate) fn key_of(file: u64) -> String {
    format!("file{file}")
}

async fn declare(leader: &LeaderClient, file: u64) -> Result<SuppliedObject, Error> {
    let (key, size) = (key_of(file).into(), length_of(file) as u64);
    let leader = leader.hidden(HiddenDatabase::Mirrors);
    leader.declare(key, 1, size, None, CACHE_TIMEOUT).await
}

impl Mirror {
    pub(crate) fn new(world: &Arc<World>, leader: &LeaderClient) -> Self {
        Self {
            world: world.clone(),
            leader: leader.clone(),
            pages: Pages::new(leader.budget().clone()),
        }
    }

    pub(crate) async fn declare(&self, file: u64) -> Result<SuppliedObject, Error> {
        declare(&self.leader, file).await
    }

    async fn until_failure(&self) -> Result<(), PageError> {
        while now() < self.world.fault_phase() {
            let file = one_of(&FILES);
            let object = self.declare(file).await?;
            // The pages may change between their declaration and their use.
            sleep(Duration::from_millis(range(1, 4 * self.world.swarm.pace))).await;
            let size = object.state().record.size;
            let start = one_of(&[0, range(0, size)]);
            let end = one_of(&[size, range(start, size) + 1]);
            if chance(10) {
                object.discard().await?;
                self.world.count("discard pages");
            } else if object.state().newest.is_some() && chance(70) {
                self.read_stored(file, &object, start..end).await?;
            } else {
                self.read(file, &object, start..end).await?;
            }
        }
        Ok(())
    }

    /// Reads a range of `file`, and supplies its missing pages.
    pub(crate) async fn read(
        &self,
        file: u64,
        object: &SuppliedObject,
        range: Range<u64>,
    ) -> Result<(), PageError> {
        let world = self.world.clone();
        let chunks = object.read(
            &self.pages,
            range.clone(),
            Arc::new(Upstream { world, file }),
        );
        self.check(file, range, chunks, |_, _| {}).await?;
        self.world.count("read pages");
        Ok(())
    }

    /// Reads a range of `file` from the pages that were all stored when it was declared.
    pub(crate) async fn read_stored(
        &self,
        file: u64,
        object: &SuppliedObject,
        range: Range<u64>,
    ) -> Result<(), PageError> {
        let (world, state) = (&self.world, object.state());
        let newest = state.newest.expect("all pages were stored");
        let compare = |at, mark| {
            let before = world
                .state()
                .marks
                .insert((state.record.id, newest, at), mark);
            if before.is_some_and(|it| it != mark) {
                world.violation(format!("the declared pages of file {file} changed at {at}"));
            }
        };
        let chunks = object.read_stored(range.clone());
        self.check(file, range, chunks, compare).await?;
        world.count("read stored pages");
        Ok(())
    }

    /// Checks that `chunks` are `range` of `file`, as far as they go. Passes the offset and the value
    /// of each mark to `on_mark`.
    async fn check(
        &self,
        file: u64,
        range: Range<u64>,
        mut chunks: Chunks,
        on_mark: impl Fn(usize, u8),
    ) -> Result<(), PageError> {
        let (mut expected, mut at) = (bytes_of(file), range.start as usize);
        while let Some(pieces) = chunks.next().await {
            let bytes = pieces?.concat();
            let end = at + bytes.len();
            for mark in marks(at..end.min(expected.len())) {
                expected[mark] = bytes[mark - at];
                on_mark(mark, expected[mark]);
            }
            if expected.get(at..end) != Some(&bytes) {
                self.world
                    .violation(format!("wrong bytes {at}..{end} of file {file}"));
            }
            at = end;
        }
        if at as u64 != range.end {
            self.world
                .violation(format!("a read of {range:?} of file {file} ended at {at}"));
        }
        Ok(())
    }
}

/// Returns the offsets of the marks in a range of a file.
fn marks(range: Range<usize>) -> impl Iterator<Item = usize> {
    let all = (MARK..range.end).step_by(STAMP_INTERVAL);
    all.filter(move |it| *it >= range.start)
}

/// The upstream of one file. In random scenarios, some of its responses break off.
struct Upstream {
    world: Arc<World>,
    file: u64,
}

impl Supplier for Upstream {
    fn open(self: Arc<Self>, wanted: Range<u64>, _: Intent) -> Body {
        self.world.count("fetch pages");
        let number = {
            let mut state = self.world.state();
            state.fetches += 1;
            state.fetches as u8
        };
        let mut bytes = bytes_of(self.file);
        marks(0..bytes.len()).for_each(|at| bytes[at] = number);
        let mut rest = Bytes::from(bytes).slice(wanted.start as usize..wanted.end as usize);
        let first = rest.split_to(range(0, rest.len() as u64) as usize + 1);
        let rest = match self.world.directed {
            None if chance(5) => Some(Err(PageError::Unavailable("the upstream failed".into()))),
            _ => (!rest.is_empty()).then_some(Ok(rest)),
        };
        let delayed = async |piece| {
            sleep(Duration::from_millis(range(1, 200))).await;
            piece
        };
        stream::iter([Ok(first)].into_iter().chain(rest))
            .then(delayed)
            .boxed()
    }

    fn has_ranges(&self) -> bool {
        true
    }
}
