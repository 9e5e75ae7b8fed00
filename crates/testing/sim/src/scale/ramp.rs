//! Tests how soon cold reads reach the concurrency of their origin.

use std::time::Duration;

use tokio::time::sleep;

use super::{Model, Reader, Shape};

const PAGE_BYTES: u64 = 8 << 20;

/// The time in which one connection fetches a page from the simulated S3, and stores it.
const ROUND_TRIP: Duration = Duration::from_millis(140);

/// The period in which the first requests are counted, and the number of those in which S3 answers none.
const SAMPLE_TIME: Duration = Duration::from_millis(5);
const SAMPLES_OF_ONE_WAVE: usize = 5;

/// Returns the requests at the origin in each of the `periods`, while one client sends a plain `GET` for each
/// file to its front, or else to a proxy.
fn requests_in(periods: &[Duration], model: Model, has_fronts: bool) -> Vec<u64> {
    let request_bytes = PAGE_BYTES.min(model.file_bytes as u64);
    let shape = Shape {
        nodes: 16,
        hosts: 8,
        has_fronts,
        model,
        ..Shape::REFERENCE
    };
    shape.run(async |cluster| {
        let count = async {
            let requests = || cluster.requested.bytes_of(0..model.files) / request_bytes;
            let mut counts = Vec::new();
            for period in periods {
                let before = requests();
                sleep(*period).await;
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
        let counts = requests_in(&[ROUND_TRIP; 6], Model { files, file_bytes }, true);
        assert!(
            counts.iter().any(|count| *count >= 100),
            "{files} files: {counts:?}"
        );
    }
}

#[test]
fn plain_gets_of_many_files_start_with_as_many_requests_as_the_limits_allow() {
    // A front fetches first pages itself, so its memory for pages limits the first wave: 63 MiB, or seven whole pages.
    for (files, file_bytes, has_fronts, expected) in [
        (200, 1 << 20, false, 64),
        (64, 16 << 20, false, 64),
        (200, 1 << 20, true, 63),
        (64, 16 << 20, true, 7),
    ] {
        let model = Model { files, file_bytes };
        let counts = requests_in(&[SAMPLE_TIME; 24], model, has_fronts);
        let started = counts.iter().skip_while(|count| **count == 0);
        let wave: u64 = started.take(SAMPLES_OF_ONE_WAVE).sum();
        assert!(
            wave >= expected,
            "{files} files, fronts: {has_fronts}, {counts:?}"
        );
    }
}

#[test]
fn front_without_memory_for_first_pages_has_64_requests_under_way_within_three_round_trips() {
    for (files, file_bytes) in [(200, 4 << 20), (64, 16 << 20), (200, 16 << 20)] {
        let counts = requests_in(&[ROUND_TRIP; 3], Model { files, file_bytes }, true);
        assert!(
            counts.iter().any(|count| *count >= 64),
            "{files} files of {file_bytes} bytes: {counts:?}"
        );
    }
}

#[test]
fn plain_gets_exceed_the_memory_for_reading_ahead_within_three_round_trips() {
    let model = Model {
        files: 8,
        file_bytes: 100 << 20,
    };
    for has_fronts in [true, false] {
        // A gateway has memory for 15 pages, and each lookup brings another.
        let counts = requests_in(&[ROUND_TRIP; 3], model, has_fronts);
        assert!(
            counts.iter().any(|count| *count >= 32),
            "fronts: {has_fronts}, {counts:?}"
        );
    }
}
