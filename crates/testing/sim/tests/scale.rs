//! Small forms of the measurements in `examples/scale`, and overload. All times are virtual.

use std::time::Duration;

use infinicache_sim::scale::{Model, PodTimes, Reader, Shape, Trace};
use tokio::time::sleep;

/// A cluster whose nodes' links are the limit, with real and checked bytes.
const SMALL: Shape = Shape {
    nodes: 8,
    hosts: 4,
    node_link: 0.25e9,
    model: Model {
        files: 1,
        file_bytes: 128 << 20,
    },
    has_real_bytes: true,
    flags: "--data=4 --parity=1",
    ..Shape::REFERENCE
};

const LINKS: f64 = SMALL.nodes as f64 * SMALL.node_link;

/// A small cluster with a model that is large enough to be located ahead, and to be spread.
const BLANK: Shape = Shape {
    node_link: 2e9,
    model: Model {
        files: 1,
        file_bytes: 2 << 30,
    },
    has_real_bytes: false,
    ..SMALL
};

#[test]
fn one_put_is_read_at_the_speed_of_all_nodes() {
    SMALL.run(async |cluster| {
        cluster.upload(None).await;
        for reader in [Reader::Library, Reader::Ranges(32)] {
            let load = cluster.load("cache", 4, reader).await;
            assert!(
                (0.7..1.0).contains(&(load.rate() / LINKS)),
                "{reader:?}: {load:?}"
            );
        }
    });
}

#[test]
fn ranks_save_at_the_speed_of_all_nodes() {
    let model = Model {
        files: 64,
        file_bytes: 4 << 20,
    };
    Shape { model, ..SMALL }.run(async |cluster| {
        let save = cluster.save("cache", 16, Model { files: 4, ..model }).await;
        assert!(
            (0.6..1.0).contains(&(save.rate() * 1.25 / LINKS)),
            "{save:?}"
        );
        cluster.load("cache", 1, Reader::Library).await;
    });
}

#[test]
fn pages_spread_evenly_and_a_slow_node_is_read_around() {
    SMALL.run(async |cluster| {
        // Pages take turns only among nodes that have joined, and 16 are too few to even out a random start.
        cluster.store().await;
        let cold = cluster.load("origin", 1, Reader::Staged).await;
        sleep(Duration::from_secs(1)).await;
        let cached = cluster.load("origin", 4, Reader::Staged).await;
        assert!(
            cached.imbalance() < 1.1 && cached.rate() > cold.rate(),
            "{cached:?}"
        );
        cluster.set_node_link(0, SMALL.node_link / 10.0);
        let slowed = cluster.load("origin", 4, Reader::Staged).await;
        assert!(slowed.rate() > 0.5 * cached.rate(), "{slowed:?} {cached:?}");
    });
}

#[test]
fn readers_locate_many_ranges_at_once() {
    BLANK.run(async |cluster| {
        cluster.store().await;
        sleep(Duration::from_secs(1)).await;
        for reader in [Reader::Staged, Reader::Ranges(8)] {
            let load = cluster.load("cache", 1, reader).await;
            // A lookup takes over 1,500 bytes, and there are 256 ranges.
            assert!(load.proxy_bytes < 256 * 1000, "{reader:?}: {load:?}");
        }
    });
}

#[test]
fn content_moves_onto_nodes_that_come_later() {
    BLANK.run(async |cluster| {
        (5..8).for_each(|node| cluster.set_reachable(node, false));
        sleep(Duration::from_secs(30)).await;
        assert!(cluster.store().await.imbalance() > 1.5);
        (5..8).for_each(|node| cluster.set_reachable(node, true));
        sleep(Duration::from_secs(150)).await;
        let load = cluster.load("cache", 1, Reader::Library).await;
        assert!(
            load.nodes.iter().all(|node| node.sent > load.bytes / 12),
            "{load:?}"
        );
    });
}

#[test]
fn clients_of_busy_nodes_wait_instead_of_using_the_leader() {
    let model = Model {
        files: 12,
        file_bytes: 4 << 20,
    };
    Shape {
        model,
        max_clients: Some(3),
        ..SMALL
    }
    .run(async |cluster| {
        let save = cluster.save("cache", 12, Model { files: 1, ..model }).await;
        let library = cluster.load("cache", 6, Reader::Library).await;
        let fronts = cluster.load("cache", 4, Reader::Ranges(1)).await;
        for work in [save, library, fronts] {
            assert!(work.proxy_bytes < work.bytes / 50, "{work:?}");
        }
    });
}

#[test]
fn fronts_share_the_connections_of_a_full_leader_and_return_them() {
    Shape {
        flags: "--data=4 --parity=1 --max-connections=40",
        ..SMALL
    }
    .run(async |cluster| {
        cluster
            .save(
                "cache",
                64,
                Model {
                    files: 4,
                    file_bytes: 100,
                },
            )
            .await;
        assert!(cluster.proxy_connections() >= 35);
        sleep(Duration::from_secs(10)).await;
        assert!(
            cluster.proxy_connections() <= 20,
            "{}",
            cluster.proxy_connections()
        );
    });
}

#[test]
fn fronts_move_the_bytes_of_pins_flushes_and_repair() {
    SMALL.run(async |cluster| {
        let pin = cluster.pin().await;
        let (_, flush) = cluster
            .checkpoint(
                2,
                Model {
                    files: 2,
                    file_bytes: 12 << 20,
                },
            )
            .await;
        assert_eq!(pin.origin_bytes, pin.bytes);
        assert!(flush.origin_bytes >= flush.bytes, "{flush:?}");
        let repair = cluster.repair(cluster.lose_node(0).await).await;
        // With one parity chunk, the load now needs the rebuilt ones.
        cluster.lose_node(1).await;
        assert_eq!(
            cluster
                .load("origin", 1, Reader::Library)
                .await
                .origin_bytes,
            0
        );
        // Some tasks go to the other proxy, and repair reads four bytes for one.
        assert!(
            pin.proxy_bytes < pin.bytes
                && flush.proxy_bytes < flush.bytes
                && repair.proxy_bytes < 4 * repair.bytes,
            "{pin:?} {flush:?} {repair:?}"
        );
    });
}

#[test]
fn cold_load_outgrows_the_window_of_a_reader_and_fetches_each_byte_once() {
    for (reader, hosts) in [(Reader::Staged, 1), (Reader::Ranges(8), 4)] {
        let load = BLANK.run(async |cluster| cluster.load("origin", hosts, reader).await);
        assert_eq!(load.origin_bytes, BLANK.model.bytes() as u64);
        // Their own 8 connections would get 640 MB/s.
        assert!(load.rate() > hosts as f64 * 0.9e9, "{reader:?}: {load:?}");
    }
}

#[test]
fn whole_files_outgrow_the_memory_of_their_front() {
    let model = Model {
        files: 8,
        file_bytes: 512 << 20,
    };
    let load = Shape { model, ..BLANK }
        .run(async |cluster| cluster.load("origin", 1, Reader::Files).await);
    assert_eq!(load.origin_bytes, model.bytes() as u64);
    // The 15 pages that it can hold would get 1.2 GB/s.
    assert!(load.rate() > 1.5e9, "{load:?}");
}

#[test]
fn nodes_stop_after_a_burst_until_the_others_are_well_filled() {
    let seconds = Duration::from_secs;
    let shape = Shape {
        nodes: 16,
        node_capacity: 32 << 20,
        pod_times: Some(PodTimes {
            start: Duration::from_millis(100),
            window: seconds(1),
            retention: seconds(1),
        }),
        has_min_nodes: false,
        hosts: 1,
        model: Model {
            files: 16,
            file_bytes: 16 << 20,
        },
        flags: "--data=4 --parity=1 --min-nodes=0 --keep-unread=6s --consolidate-after=1s",
        ..Shape::REFERENCE
    };
    let burst = (0..16).map(|model| (Duration::from_millis(200 * model as u64), model));
    let remaining = (1..5).flat_map(|round| (0..8).map(move |model| (seconds(5 * round), model)));
    let trace = Trace {
        loads: burst.chain(remaining).collect(),
        model_files: 1,
        interval: seconds(1),
        duration: seconds(25),
    };
    let replayed = shape.run(async |cluster| cluster.replay(&trace).await);

    assert_eq!(replayed.origin_bytes, shape.model.bytes() as u64);
    let settled = replayed.samples.last().unwrap();
    let usage = settled.stored as f64 / (settled.pods as u64 * shape.node_capacity) as f64;
    assert!(usage > 0.55, "{settled:?}");
}
