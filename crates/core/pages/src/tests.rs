//! Tests readers against a directory and an origin in memory, in virtual time.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    ops::Range,
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, join_all},
    stream,
};
use infinicache_engine::Budget;
use infinicache_wire::{
    Version,
    pages::{Intent, Record},
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{self, Instant},
};

use super::*;

const MIB: u64 = 1 << 20;
const PAGE: u64 = 2 * MIB;
const LATENCY: Duration = Duration::from_millis(50);

#[derive(Default)]
struct State {
    stored: BTreeMap<u64, Bytes>,
    leased: BTreeSet<u64>,
    fetched: Vec<Range<u64>>,
    is_full: bool,
    are_nodes_down: bool,
    is_hung: bool,
    has_changed: bool,
    /// The ends of the extents, if the object is a list of them.
    extent_ends: Vec<u64>,
    /// The offsets at which an extent was found.
    found_at: Vec<u64>,
    /// True if the leader is fetching the first page with its lookup.
    relays_first_page: bool,
    relayed: Vec<Range<u64>>,
}

struct Object {
    record: Record,
    content: Bytes,
    state: Arc<Mutex<State>>,
}

impl Object {
    fn new(origin: u64, size: u64) -> Arc<Self> {
        let pattern: Vec<u8> = (0..251).collect();
        let content = Bytes::from(pattern.repeat(size as usize / 251 + 1));
        Arc::new(Self {
            record: Record {
                id: Version {
                    epoch: 1,
                    counter: origin,
                },
                size,
                page_bytes: PAGE,
                origin: Some(origin),
                validator: None,
            },
            content: content.slice(..size as usize),
            state: Arc::default(),
        })
    }

    fn part(&self, range: &Range<u64>) -> Bytes {
        self.content.slice(range.start as usize..range.end as usize)
    }

    /// Returns the rest of an extent. A read from its start fails after one byte.
    fn find_extent(&self, state: &mut State, query: &PageQuery) -> Option<Page> {
        let start = query.range.start;
        let end = *state.extent_ends.iter().find(|it| **it > start)?;
        state.found_at.push(start);
        let pieces = if start == 0 || state.extent_ends.contains(&start) {
            let moved = PageError::Interrupted("moved".into());
            vec![Ok(vec![self.part(&(start..start + 1))]), Err(moved)]
        } else {
            vec![Ok(vec![self.part(&(start..end))])]
        };
        Some(Page::Stored(stream::iter(pieces).boxed(), end))
    }

    fn fetched_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.fetched.iter().map(|it| it.end - it.start).sum()
    }

    async fn read(self: &Arc<Self>, pages: &Pages, range: Range<u64>) -> Result<(), PageError> {
        let (mut chunks, mut at) = (pages.read(self.clone(), range.clone()), range.start);
        while let Some(pieces) = chunks.try_next().await? {
            for piece in pieces {
                let end = at + piece.len() as u64;
                assert!(piece == self.part(&(at..end)), "wrong bytes at {at}");
                at = end;
            }
        }
        assert_eq!(at, range.end);
        Ok(())
    }
}

struct PageLease(Arc<Mutex<State>>, u64);

impl Lease for PageLease {
    fn store(&self, blocks: Vec<Bytes>) -> BoxFuture<'_, bool> {
        self.0.lock().stored.insert(self.1, blocks.concat().into());
        async { true }.boxed()
    }
}

impl Drop for PageLease {
    fn drop(&mut self) {
        self.0.lock().leased.remove(&self.1);
    }
}

impl Directory for Object {
    fn record(&self) -> &Record {
        &self.record
    }

    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>> {
        let mut state = self.state.lock();
        if let Some(page) = self.find_extent(&mut state, &query) {
            return async { Ok(page) }.boxed();
        }
        let start = query.index * PAGE;
        let end = query.range.end;
        let range = (query.range.start - start) as usize..(query.range.end - start) as usize;
        let page = match state.stored.get(&query.index).cloned() {
            _ if query.intent == Intent::Bypass => Page::Missing(None),
            None if query.index == 0 && state.relays_first_page => Page::Relayed(PAGE),
            Some(_) if state.are_nodes_down => Page::Stored(
                stream::iter([Err(PageError::Interrupted("down".into()))]).boxed(),
                end,
            ),
            Some(page) => Page::Stored(stream::iter([Ok(vec![page.slice(range)])]).boxed(), end),
            None if query.intent == Intent::Peek => Page::Busy,
            None if state.is_full => Page::Missing(None),
            None if state.leased.insert(query.index) => {
                Page::Missing(Some(Box::new(PageLease(self.state.clone(), query.index))))
            }
            None => Page::Busy,
        };
        async { Ok(page) }.boxed()
    }

    fn fetch(&self, range: Range<u64>, _: Intent) -> Body {
        let (bytes, mut state) = (self.part(&range), self.state.lock());
        state.fetched.push(range);
        let wait = if state.is_hung { 10_000 } else { 1 } * LATENCY;
        let body = if state.has_changed {
            Err(PageError::Changed)
        } else {
            Ok(bytes)
        };
        time::sleep(wait).map(|()| body).into_stream().boxed()
    }

    fn relay(&self, range: Range<u64>) -> Chunks {
        let pieces = vec![self.part(&range)];
        self.state.lock().relayed.push(range);
        stream::iter([Ok(pieces)]).boxed()
    }
}

fn process(budget: u64) -> Pages {
    Pages::new(Budget::new(budget as usize))
}

#[tokio::test(start_paused = true)]
async fn staggered_readers_in_several_processes_fetch_each_byte_once() {
    let size = 20 * PAGE + 7;
    let (object, processes) = (Object::new(1, size), [(); 3].map(|()| process(32 * MIB)));
    join_all((0..9).map(async |number| {
        time::sleep(LATENCY / 3 * number).await;
        let pages = &processes[number as usize % 3];
        object.read(pages, 0..size).await.unwrap();
    }))
    .await;
    assert_eq!(object.fetched_bytes(), size);
    time::sleep(Duration::from_secs(5)).await;
    assert!(processes.iter().all(|it| it.budget().used() == 0));
}

#[tokio::test(start_paused = true)]
async fn overlapping_readers_share_pages_that_are_not_stored() {
    let size = 3 * PAGE + 7;
    let (object, pages) = (Object::new(1, size), process(64 * MIB));
    object.state.lock().is_full = true;
    join_all((0..8).map(async |number| {
        time::sleep(LATENCY / 8 * number).await;
        object.read(&pages, 0..size).await.unwrap();
    }))
    .await;
    assert_eq!(object.fetched_bytes(), size);
}

#[tokio::test]
async fn readers_on_two_threads_start_one_fetch_of_each_page() {
    const PAGES: u64 = 20_000;
    let mut object = Object::new(1, 0);
    Arc::get_mut(&mut object).unwrap().record.size = PAGES * PAGE;
    let (pages, runtime) = (process(64 * MIB), Handle::current());
    // Joining a fetch is faster than starting it, so the later thread catches up with the other.
    // The fetches themselves never run, because this test does not yield.
    let fetch_all = || {
        let _entered = runtime.enter();
        let fetch = |index| {
            let query = PageQuery {
                index,
                range: object.record.page(index),
                intent: Intent::Read,
            };
            pages.fetch(object.clone(), query, None, None)
        };
        Vec::from_iter((0..PAGES).map(fetch))
    };
    let (ours, theirs) = thread::scope(|scope| {
        let other = scope.spawn(fetch_all);
        (fetch_all(), other.join().unwrap())
    });
    let repeated = iter::zip(&ours, &theirs).filter(|(one, other)| !Arc::ptr_eq(one, other));
    assert_eq!(repeated.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn cold_read_fetches_pages_concurrently() {
    let (object, started) = (Object::new(1, 32 * PAGE), Instant::now());
    object
        .read(&process(256 * MIB), 0..32 * PAGE)
        .await
        .unwrap();
    assert_eq!(started.elapsed().as_millis() / LATENCY.as_millis(), 2);
}

#[tokio::test(start_paused = true)]
async fn short_read_is_answered_before_its_page_is_complete() {
    let (object, pages) = (Object::new(1, 3 * PAGE), process(64 * MIB));
    object.read(&pages, 2 * PAGE - 9..2 * PAGE).await.unwrap();
    assert!(object.state.lock().stored.is_empty());
    time::sleep(2 * LATENCY).await;
    object.read(&pages, PAGE..2 * PAGE).await.unwrap();
    let split = 2 * PAGE - (256 << 10);
    assert_eq!(object.state.lock().fetched, [split..2 * PAGE, PAGE..split]);
}

#[tokio::test(start_paused = true)]
async fn adjacent_requests_are_read_ahead() {
    let (object, pages) = (Object::new(1, 12 * PAGE), process(256 * MIB));
    for index in 0..5 {
        let page = object.record.page(index);
        object.read(&pages, page).await.unwrap();
    }
    time::sleep(2 * LATENCY).await;
    assert_eq!(object.fetched_bytes(), 7 * PAGE);
}

#[tokio::test(start_paused = true)]
async fn full_or_failing_pool_is_bypassed() {
    let (object, pages) = (Object::new(1, 4 * PAGE), process(16 * MIB));
    object.state.lock().is_full = true;
    object.read(&pages, 0..4 * PAGE).await.unwrap();
    assert_eq!(object.fetched_bytes(), 4 * PAGE);
    object.state.lock().is_full = false;
    object.read(&pages, 0..4 * PAGE).await.unwrap();
    time::sleep(Duration::from_secs(5)).await;
    object.state.lock().are_nodes_down = true;
    object.read(&pages, 5..3 * PAGE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn hung_origins_do_not_delay_another() {
    let pages = process(16 * MIB);
    let mut readers = Vec::new();
    for origin in 1..4 {
        let hung = Object::new(origin, 8 * PAGE);
        hung.state.lock().is_hung = true;
        let mut reader = pages.read(hung, 0..8 * PAGE);
        assert!(time::timeout(LATENCY, reader.next()).await.is_err());
        readers.push(reader);
    }
    let started = Instant::now();
    Object::new(9, PAGE).read(&pages, 0..PAGE).await.unwrap();
    assert!(started.elapsed() < 2 * LATENCY);
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_does_not_pin_memory() {
    for is_full in [false, true] {
        let (object, pages) = (Object::new(1, 16 * PAGE), process(16 * MIB));
        object.state.lock().is_full = is_full;
        let mut stalled = pages.read(object.clone(), 0..16 * PAGE);
        stalled.try_next().await.unwrap();
        time::sleep(LATENCY).await;
        object.read(&pages, 8 * PAGE..16 * PAGE).await.unwrap();
        let rest = stalled.try_fold(0, async |sum, it| Ok(sum + it.concat().len() as u64));
        assert_eq!(rest.await, Ok(15 * PAGE));
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_keeps_its_read_ahead_although_the_pool_evicts_it() {
    let object = Object::new(1, 24 * PAGE);
    let mut chunks = process(256 * MIB).read(object.clone(), 0..24 * PAGE);
    while chunks.try_next().await.unwrap().is_some() {
        time::sleep(Duration::from_secs(1)).await;
        object.state.lock().stored.clear();
    }
    assert_eq!(object.fetched_bytes(), 24 * PAGE);
}

#[tokio::test(start_paused = true)]
async fn held_pages_serve_the_next_reader() {
    let object = Object::new(1, 8 * PAGE);
    let pages = process(256 * MIB);
    let mut first = pages.read(object.clone(), 0..8 * PAGE);
    first.try_next().await.unwrap();
    let mut held = pages.hold(&object.record, &(PAGE..8 * PAGE));
    drop(first);
    time::sleep(LATENCY).await;
    object.state.lock().stored.clear();
    object.read(&pages, PAGE..8 * PAGE).await.unwrap();
    assert_eq!(object.fetched_bytes(), 8 * PAGE);
    held.release_until(8 * PAGE);
    assert_eq!(pages.budget().used(), 0);
}

#[tokio::test(start_paused = true)]
async fn changed_object_ends_the_read() {
    let (object, pages) = (Object::new(1, 4 * PAGE), process(64 * MIB));
    object.read(&pages, 0..PAGE).await.unwrap();
    object.state.lock().has_changed = true;
    let read = object.read(&pages, 0..4 * PAGE).await;
    assert_eq!(read, Err(PageError::Changed));
}

#[tokio::test(start_paused = true)]
async fn unequal_extents_are_read_ahead_and_resumed() {
    let object = Object::new(1, 3 * PAGE);
    object.state.lock().extent_ends = vec![10, 2 * PAGE + 5, 3 * PAGE];
    object.read(&process(64 * MIB), 0..3 * PAGE).await.unwrap();
    // Each extent is found before the previous one is resumed.
    let expected = [0, 10, 1, 2 * PAGE + 5, 11, 2 * PAGE + 6];
    assert_eq!(object.state.lock().found_at, expected);
}

/// Returns the pages of a gateway, and a leader in its process that has the first half of `object`'s
/// only page.
async fn gateway_beside_leader(object: &Object, budget: u64) -> (Pages, Pages, Filling) {
    let (leader, slot) = (process(64 * MIB), LeaderPages::default());
    slot.set(&leader);
    object.state.lock().relays_first_page = true;
    let mut filling = leader.begin(&object.record, 0);
    filling.reserve().await.unwrap();
    let mut half = Blocks::new(stream::iter([Ok(object.part(&(0..MIB)))]).boxed());
    filling.receive(&mut half, 0..MIB, false).await.unwrap();
    let gateway = Pages::with_leader(Budget::new(budget as usize), slot);
    (gateway, leader, filling)
}

#[tokio::test(start_paused = true)]
async fn gateway_reads_the_leaders_page_in_place() {
    let object = Object::new(1, PAGE);
    let (gateway, _leader, mut filling) = gateway_beside_leader(&object, 64 * MIB).await;
    let mut rest = Blocks::new(object.fetch(MIB..PAGE, Intent::Read));
    let (read, received) = tokio::join!(
        object.read(&gateway, 5..PAGE),
        filling.receive(&mut rest, MIB..PAGE, true)
    );
    assert_eq!((read, received), (Ok(()), Ok(())));
    assert_eq!(object.state.lock().relayed, []);
    assert_eq!(gateway.budget().used(), 0);
}

#[tokio::test(start_paused = true)]
async fn gateway_asks_the_leader_again_if_its_fetch_fails() {
    let object = Object::new(1, PAGE);
    let (gateway, _leader, mut filling) = gateway_beside_leader(&object, 64 * MIB).await;
    object.state.lock().has_changed = true;
    let mut rest = Blocks::new(object.fetch(MIB..PAGE, Intent::Read));
    let (read, received) = tokio::join!(
        object.read(&gateway, 0..PAGE),
        filling.receive(&mut rest, MIB..PAGE, true)
    );
    assert_eq!((read, received), (Ok(()), Err(PageError::Changed)));
    assert_eq!(object.state.lock().relayed.pop(), Some(MIB..PAGE));
}

#[tokio::test(start_paused = true)]
async fn stalled_readers_borrow_at_most_a_quarter_of_the_gateways_budget() {
    let object = Object::new(1, PAGE);
    let (gateway, _leader, _filling) = gateway_beside_leader(&object, 8 * MIB).await;
    let mut unsent = Vec::new();
    for _ in 0..5 {
        unsent.push(gateway.read(object.clone(), 0..MIB).try_next().await);
    }
    assert_eq!(object.state.lock().relayed.len(), 3);
    assert_eq!(gateway.budget().used() as u64, 2 * MIB);
}
