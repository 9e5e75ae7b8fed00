use std::cell::{Cell, RefCell};

use tokio::time;

use super::*;

/// Fake nodes. `wakes` has the time that each takes to wake: zero if awake, `None` if never.
struct Nodes {
    wakes: Vec<Option<Duration>>,
    began: Instant,
    woken: RefCell<Vec<usize>>,
    draws: Cell<usize>,
}

const AWAKE: Option<Duration> = Some(Duration::ZERO);

impl Nodes {
    fn new(wakes: impl IntoIterator<Item = Option<Duration>>) -> Self {
        Self {
            wakes: wakes.into_iter().collect(),
            began: clock::now(),
            woken: RefCell::default(),
            draws: Cell::new(0),
        }
    }

    fn is_awake(&self, node: usize) -> bool {
        self.wakes[node].is_some_and(|takes| clock::now() >= self.began + takes)
    }

    fn usable(&self) -> Vec<Usable> {
        let usable = |node| Usable {
            class: NodeClass::Memory,
            node,
            member: self.is_awake(node).then(|| self.member(node)),
            capacity: None,
            configured_capacity: None,
            waking: false,
            doubtful: false,
            is_being_replaced: false,
            site: Site::default(),
        };
        (0..self.wakes.len()).map(usable).collect()
    }

    fn member(&self, node: usize) -> Arc<Member> {
        Arc::new(Member::of(MemberId(node as u32)))
    }

    async fn ensure(&self, node: usize, until: Instant) -> Option<Arc<Member>> {
        if !self.is_awake(node) {
            self.woken.borrow_mut().push(node);
            let awake = self.wakes[node].map(|takes| self.began + takes);
            let awake = awake.filter(|awake| *awake <= until);
            time::sleep_until(awake.unwrap_or(until).into()).await;
            awake?;
        }
        Some(self.member(node))
    }

    /// Searches for `width` nodes, preferring sleeping ones. Returns them and the elapsed time.
    async fn search(&self, width: usize) -> (Result<Vec<u32>, Error>, Duration) {
        let search = Search {
            width,
            timeout: Duration::from_secs(20),
            usable: || self.usable(),
            draw: |usable: &[Usable]| {
                self.draws.set(self.draws.get() + 1);
                let mut drawn: Vec<usize> = (0..usable.len()).collect();
                drawn.sort_by_key(|&index| usable[index].member.is_some());
                drawn.truncate(width);
                (drawn.len() == width).then_some(drawn)
            },
            ensure: |node, until| self.ensure(node, until),
        };
        let found = search.run().await;
        let ids = |members: Vec<Arc<Member>>| members.iter().map(|it| it.id.0).collect();
        (found.map(ids), clock::now() - self.began)
    }
}

fn seconds(seconds: u64) -> Option<Duration> {
    Some(Duration::from_secs(seconds))
}

#[tokio::test(start_paused = true)]
async fn falls_back_to_awake_nodes_after_one_timeout() {
    // Like a pool on one host: three nodes are awake, and every draw prefers sleeping ones.
    let nodes = Nodes::new((0..14).map(|node| if node < 3 { AWAKE } else { seconds(60) }));
    let (found, took) = nodes.search(3).await;
    assert_eq!(found.unwrap(), [0, 1, 2]);
    assert_eq!(took, WAKE_TIMEOUT);
    assert_eq!(nodes.woken.borrow().len(), 3, "{:?}", nodes.woken);
}

#[tokio::test(start_paused = true)]
async fn uses_a_node_that_wakes_in_time() {
    let half = Some(WAKE_TIMEOUT / 2);
    let nodes = Nodes::new([AWAKE, AWAKE, half]);
    let (found, took) = nodes.search(2).await;
    assert_eq!(found.unwrap(), [2, 0]);
    assert_eq!(took, WAKE_TIMEOUT / 2);
}

#[tokio::test(start_paused = true)]
async fn waits_for_required_nodes_to_wake() {
    let nodes = Nodes::new([seconds(5), seconds(5), seconds(5), AWAKE]);
    let (found, took) = nodes.search(3).await;
    assert_eq!(found.unwrap(), [0, 1, 2]);
    assert_eq!(took, seconds(5).unwrap());
}

#[tokio::test(start_paused = true)]
async fn search_always_terminates() {
    for sleepers in [2, 12] {
        let nodes = Nodes::new((0..13).map(|node| (node >= sleepers).then_some(Duration::ZERO)));
        let (found, took) = nodes.search(12).await;
        assert!(matches!(found, Err(Error::TimedOut(_))), "{found:?}");
        assert_eq!(took, seconds(20).unwrap());
        assert!(nodes.draws.get() < 4, "{} draws", nodes.draws.get());
    }
    let (found, took) = Nodes::new([AWAKE]).search(2).await;
    assert!(matches!(found, Err(Error::Unreachable(_))), "{found:?}");
    assert_eq!(took, Duration::ZERO);
}
