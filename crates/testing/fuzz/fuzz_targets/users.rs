//! Fuzzes the users file parser: a parsed file must round-trip.
#![no_main]

use infinicache_redis::fuzzing::users;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &[u8]| {
    if let Some(written) = users(text) {
        assert_eq!(users(&written), Some(written));
    }
});
