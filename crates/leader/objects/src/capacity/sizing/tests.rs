use super::*;

const DELAY: Duration = Duration::from_secs(120);

fn widths(data: usize, parity: usize, min_nodes: Option<usize>) -> Widths {
    Widths::new(Code::new(data, parity).unwrap(), min_nodes)
}

/// Returns a supply of 14 nodes of 1,000 bytes each, of which `awake` are awake.
fn supply(awake: usize, used: u64) -> Supply {
    Supply {
        awake,
        coming: 14 - awake,
        node_bytes: 1000,
        used,
        incoming: 0,
    }
}

fn sizing(awake: usize, used: u64) -> Sizing {
    let mut sizing = Sizing::new(widths(10, 2, Some(0)));
    sizing.observe(supply(awake, used));
    sizing
}

#[test]
fn widths_range_from_minimum_to_full_code() {
    let steps = |data, parity, min| widths(data, parity, min).steps().collect::<Vec<_>>();
    assert_eq!(steps(10, 2, Some(0)), [3, 4, 6, 9, 12]);
    assert_eq!(steps(10, 2, Some(5)), [5, 7, 10, 12]);
    assert_eq!(steps(10, 2, Some(20)), [12]);
    assert_eq!(steps(10, 2, None), [12]);
    assert_eq!(steps(3, 0, Some(0)), [1, 2, 3]);
}

#[test]
fn narrow_code_keeps_its_parity() {
    let code = |text: &str| text.parse::<Code>().unwrap();
    assert_eq!(within(code("10+2"), 4), code("2+2"));
    assert_eq!(within(code("4+3"), 3), code("1+3"));
    assert_eq!(within(code("2+2"), 12), code("2+2"));
}

#[test]
fn empty_pool_wants_three_nodes_and_wakes_none() {
    let sizing = sizing(0, 0);
    assert_eq!((sizing.wanted_nodes(), sizing.nodes_to_wake()), (3, 0));
}

#[test]
fn code_widens_once_new_nodes_are_awake() {
    assert_eq!(sizing(3, 1800).wanted_nodes(), 3);
    let mut sizing = sizing(3, 1801);
    let state = |it: &Sizing| (it.width(), it.wanted_nodes(), it.nodes_to_wake());
    assert_eq!(state(&sizing), (3, 4, 1));
    sizing.observe(supply(4, 1801));
    assert_eq!(state(&sizing), (4, 4, 0));
}

#[test]
fn wide_pool_wants_spares_but_no_replacements() {
    let mut sizing = sizing(12, 6000);
    assert_eq!((sizing.wanted_nodes(), sizing.nodes_to_wake()), (14, 0));
    sizing.observe(Supply {
        coming: 0,
        ..supply(12, 11_900)
    });
    assert_eq!((sizing.wanted_nodes(), sizing.nodes_to_wake()), (17, 3));
}

#[test]
fn code_narrows_to_largest_width_seen_during_delay() {
    let (mut sizing, start) = (sizing(12, 6000), Instant::now());
    sizing.observe(supply(12, 100));
    sizing.content_fits(start, 6, DELAY);
    sizing.content_fits(start + DELAY / 2, 3, DELAY);
    assert_eq!(sizing.width(), 12);
    sizing.content_fits(start + DELAY, 3, DELAY);
    sizing.observe(supply(12, 100));
    assert_eq!(sizing.width(), 6);
}

#[test]
fn width_request_restarts_the_delay() {
    let (mut sizing, start) = (sizing(12, 6000), Instant::now());
    sizing.content_fits(start, 3, DELAY);
    sizing.request_width(12);
    sizing.content_fits(start + DELAY, 3, DELAY);
    assert_eq!(sizing.width(), 12);
}

#[test]
fn writes_stop_waiting_until_a_node_starts() {
    let (mut sizing, start) = (sizing(3, 3000), Instant::now());
    sizing.blocked(start);
    assert!(!sizing.is_exhausted());
    sizing.blocked(start + NODE_TIMEOUT);
    sizing.observe(supply(3, 2900));
    assert!(sizing.is_exhausted() && !sizing.expects_node(start + 100 * NODE_TIMEOUT));
    sizing.observe(supply(4, 2900));
    assert!(!sizing.is_exhausted() && sizing.expects_node(start + 100 * NODE_TIMEOUT));
}

#[test]
fn full_pool_evicts_until_it_can_grow_or_shrinks() {
    let raised = Supply {
        coming: 6,
        ..supply(14, 13_900)
    };
    for relief in [raised, supply(14, 13_400)] {
        let mut sizing = sizing(14, 13_900);
        sizing.blocked(Instant::now());
        sizing.observe(supply(14, 13_600));
        assert!(sizing.is_exhausted());
        sizing.observe(relief);
        assert!(!sizing.is_exhausted());
    }
}

/// Returns a supply of 64 nodes of 64 GiB each.
fn large_nodes(awake: usize, used: u64) -> Supply {
    Supply {
        awake,
        coming: 64 - awake,
        node_bytes: 64 << 30,
        used,
        incoming: 0,
    }
}

#[test]
fn large_content_gets_nodes_for_its_bandwidth() {
    let nodes = |min_nodes, used| {
        let mut sizing = Sizing::new(widths(10, 2, min_nodes));
        sizing.observe(large_nodes(3, used));
        3 + sizing.nodes_to_wake()
    };
    assert_eq!(
        [Some(0), Some(64), None].map(|min| nodes(min, 100 << 20)),
        [3, 64, 3]
    );
    assert_eq!(
        [Some(0), Some(64), None].map(|min| nodes(min, 40 << 30)),
        [14, 64, 40]
    );
}

#[test]
fn nodes_that_got_no_chunk_sleep_until_the_content_changes() {
    let mut sizing = Sizing::new(widths(10, 2, Some(64)));
    sizing.observe(large_nodes(64, 2 << 30));
    sizing.observe(large_nodes(12, 2 << 30));
    assert_eq!(sizing.nodes_to_wake(), 0);
    sizing.observe(large_nodes(12, 3 << 30));
    assert_eq!(sizing.nodes_to_wake(), 52);
}

#[test]
fn expected_content_requests_its_nodes_at_once_but_not_forever() {
    let mut sizing = Sizing::new(widths(10, 2, Some(0)));
    let now = Instant::now();
    sizing.observe(large_nodes(0, 0));
    sizing.expect(1300 << 30, now);
    assert_eq!((sizing.wanted_nodes(), sizing.nodes_to_wake()), (31, 31));
    sizing.expire(now + NODE_TIMEOUT);
    sizing.content_fits(now, 3, Duration::ZERO);
    assert_eq!((sizing.wanted_nodes(), sizing.nodes_to_wake()), (3, 0));
}
