//! Runs boto3 against write-back buckets, with MinIO as the origin.
//!
//! The tests are in `tests/clients/write_back`.

use crate::python::{self, WITH_BOTO3};

/// Runs the tests in a Python module or class.
fn run(name: &str) {
    python::run_tests(WITH_BOTO3, &format!("write_back.{name}"));
}

#[test]
fn all_python_tests_have_wrappers() {
    python::assert_all_tests_have_wrappers("write_back", include_str!("write_back.rs"));
}

#[test]
fn requests() {
    run("test_requests");
}

#[test]
fn full_cache() {
    run("test_full.Full");
}

#[test]
fn full_cache_with_a_directory_as_origin() {
    run("test_full.DirectoryOrigin");
}

#[test]
fn slow_flush() {
    run("test_full.SlowFlush");
}

#[test]
fn flush() {
    run("test_flush");
}

#[test]
fn abandoned_puts() {
    run("test_abandoned");
}

#[test]
fn copies() {
    run("test_copies");
}

#[test]
fn directories() {
    run("test_directories");
}

#[test]
fn reads_of_written_objects() {
    run("test_written.Reads");
}

#[test]
fn memory_of_written_objects() {
    run("test_written.Memory");
}

#[test]
fn revalidation() {
    run("test_revalidation");
}

#[test]
fn origins() {
    run("test_origins");
}

#[test]
fn giving_up() {
    run("test_give_up");
}

#[test]
fn workers() {
    run("test_workers");
}

#[test]
fn losses() {
    run("test_restarts.Losses");
}

#[test]
fn stops() {
    run("test_restarts.Stops");
}

#[test]
fn worker_two_nodes_and_the_leader_are_killed() {
    python::run_module(WITH_BOTO3, "write_back.rounds --rounds 3 --caches 1");
}

mod long {
    use crate::python::{self, WITH_BOTO3};

    /// Tries more orders and times of the failures than the short form.
    #[test]
    fn worker_two_nodes_and_the_leader_are_killed() {
        python::run_module(WITH_BOTO3, "write_back.rounds --rounds 12 --caches 3");
    }
}

/// `scripts/test-full upgrade` builds the earlier releases, and runs these.
mod upgrade {
    use super::run;

    #[test]
    #[ignore = "needs INFINICACHE_OLD_BINARY"]
    fn from_before_write_back() {
        run("test_upgrades.BeforeWriteBack");
    }

    #[test]
    #[ignore = "needs INFINICACHE_PREVIOUS_BINARY"]
    fn from_before_workers() {
        run("test_upgrades.BeforeWorkers");
    }

    #[test]
    #[ignore = "needs INFINICACHE_0_3_0_BINARY"]
    fn from_before_page_attributes() {
        run("test_upgrades.BeforePageAttributes");
    }

    #[test]
    #[ignore = "needs INFINICACHE_0_4_0_BINARY"]
    fn from_before_claim_records() {
        run("test_upgrades.BeforeClaimRecords");
    }

    #[test]
    #[ignore = "needs INFINICACHE_LATEST_BINARY"]
    fn from_the_latest_release() {
        run("test_upgrades.LatestRelease");
    }

    #[test]
    #[ignore = "needs INFINICACHE_0_4_0_BINARY"]
    fn of_all_processes_from_before_claim_records() {
        run("test_rolling_upgrade.BeforeClaimRecords");
    }

    #[test]
    #[ignore = "needs INFINICACHE_LATEST_BINARY"]
    fn of_all_processes_from_the_latest_release() {
        run("test_rolling_upgrade.LatestRelease");
    }
}
