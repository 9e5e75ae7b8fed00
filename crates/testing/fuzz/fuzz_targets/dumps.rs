//! Payloads of `RESTORE`: what is read is not longer than it may be, and is dumped so that it reads the
//! same. A payload that was changed is refused.
#![no_main]

use infinicache_redis::fuzzing::{dump, restore, seal};
use libfuzzer_sys::fuzz_target;

const LONGEST: usize = 10_000;

fuzz_target!(|payload: &[u8]| {
    // That this has the right checksum is left to chance.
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
