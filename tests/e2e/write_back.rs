//! Runs boto3 against write-back buckets, with MinIO as the origin.
//!
//! The tests are in `tests/clients/write_back`. Those of an upgrade run only if
//! `INFINICACHE_OLD_BINARY` and `INFINICACHE_PREVIOUS_BINARY` name builds of earlier releases.

use std::{path::Path, process::Command};

use crate::outside::{self, output_text};

/// Runs a Python module with its arguments.
fn run(line: &str) {
    let python = concat!(env!("CARGO_TARGET_TMPDIR"), "/../tools/s3/bin/python");
    let output = outside::run(
        Command::new("timeout")
            .args(["290", python, "-B", "-m"])
            .args(line.split(' '))
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients"))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("INFINICACHE_TEST_BINARY", outside::infinicache()),
    );
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn requests() {
    run("unittest --verbose --buffer write_back.test_requests");
}

mod long {
    use super::run;

    #[test]
    fn full_cache() {
        run("unittest --verbose --buffer write_back.test_full");
    }

    #[test]
    fn flush() {
        run("unittest --verbose --buffer write_back.test_flush");
    }

    #[test]
    fn copies() {
        run("unittest --verbose --buffer write_back.test_copies");
    }

    #[test]
    fn directories() {
        run("unittest --verbose --buffer write_back.test_directories");
    }

    #[test]
    fn written_objects() {
        run("unittest --verbose --buffer write_back.test_written");
    }

    #[test]
    fn revalidation() {
        run("unittest --verbose --buffer write_back.test_revalidation");
    }

    #[test]
    fn giving_up() {
        run("unittest --verbose --buffer write_back.test_give_up");
    }

    #[test]
    fn workers() {
        run("unittest --verbose --buffer write_back.test_workers");
    }

    #[test]
    fn restarts() {
        run("unittest --verbose --buffer write_back.test_restarts");
    }

    #[test]
    fn worker_two_nodes_and_the_leader_are_killed() {
        run("write_back.rounds --rounds 12 --caches 3");
    }
}
