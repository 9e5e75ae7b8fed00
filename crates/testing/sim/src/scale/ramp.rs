//! Tests how soon cold reads reach the concurrency of their origin.

use std::time::Duration;

use tokio::time::sleep;

use super::{Model, Reader, Shape};

const PAGE_BYTES: u64 = 8 << 20;

/// The time in which one connection fetches a page from the simulated S3, and stores it.
const ROUND_TRIP: Duration = Duration::from_millis(140);

/// Returns the requests at the origin in each of the first six round trips, while one client sends a plain `GET`
/// for each file.
fn requests_by_round_trip(model: Model) -> Vec<u64> {
    let shape = Shape {
        nodes: 16,
        hosts: 8,
        model,
        ..Shape::REFERENCE
    };
    shape.run(async |cluster| {
        let count = async {
            let requests = || cluster.requested.bytes_of(0..model.files) / PAGE_BYTES;
            let mut counts = Vec::new();
            for _ in 0..6 {
                let before = requests();
                sleep(ROUND_TRIP).await;
                counts.push(requests() - before);
            }
            counts
        };
        tokio::select! {
            biased;
            counts = count => counts,
            load = cluster.load("origin", 1, Reader::Files) => panic!("the load is too short: {load:?}"),
        }
    })
}

#[test]
fn plain_gets_have_100_requests_under_way_within_six_round_trips() {
    for (files, file_bytes) in [(16, 512 << 20), (4, 2 << 30)] {
        let counts = requests_by_round_trip(Model { files, file_bytes });
        assert!(
            counts.iter().any(|count| *count >= 100),
            "{files} files: {counts:?}"
        );
    }
}
