//! Fuzzes the load generator's parsers: a parsed trace must respect its limits, and a cluster's
//! slots must belong to its servers.
#![no_main]

use infinicache_bench::{
    replay::trace::{Trace, TraceLimits},
    resp::slots::Slots,
};
use libfuzzer_sys::fuzz_target;

const LIMITS: TraceLimits = TraceLimits {
    requests: 100,
    largest: 1000,
};

fuzz_target!(|data: &[u8]| {
    let slots = Slots::parse(&String::from_utf8_lossy(data));
    if let Some(server) = slots.server_of(b"key") {
        assert!(server < slots.servers.len());
    }
    if let Ok(trace) = Trace::read(data, LIMITS) {
        assert!((1..=LIMITS.requests).contains(&trace.entries.len()));
        assert!(trace.entries.is_sorted_by_key(|entry| entry.at));
        assert!(trace.largest() <= LIMITS.largest);
        assert!(trace.entries.iter().all(|entry| entry.key < trace.keys));
    }
});
