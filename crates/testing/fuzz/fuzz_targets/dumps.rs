//! Fuzzes `RESTORE` payloads: values must respect the size limit and round-trip through `DUMP`, and
//! a corrupted payload must be rejected.
#![no_main]

use infinicache_redis::fuzzing::{dump, restore, seal};
use libfuzzer_sys::fuzz_target;

const LONGEST: usize = 10_000;

fuzz_target!(|payload: &[u8]| {
    // The raw input almost never has a valid checksum, so also try it sealed with one.
    restore(payload.to_vec(), LONGEST);
    if let Some(text) = restore(seal(payload), LONGEST) {
        assert!(text.len() <= LONGEST);
        assert_eq!(restore(dump(&text), LONGEST), Some(text));
    }
    let mut dumped = dump(payload);
    assert_eq!(
        restore(dumped.clone(), payload.len()).as_deref(),
        Some(payload)
    );
    dumped[payload.len() / 2] ^= 1;
    assert_eq!(restore(dumped, usize::MAX), None);
});
