//! Patterns of `KEYS`: one without anything special in it fits itself alone, and what fits one, fits it
//! behind a `*` too, whatever comes before.
#![no_main]

use infinicache_redis::fuzzing::fits;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (&[u8], &[u8], &[u8])| {
    let (pattern, text, before) = input;
    let escaped: Vec<u8> = pattern.iter().flat_map(|&byte| [b'\\', byte]).collect();
    assert!(fits(&escaped, pattern));
    assert_eq!(fits(&escaped, text), pattern == text);
    if fits(pattern, text) && !text.is_empty() {
        assert!(fits(&[b"*", pattern].concat(), &[before, text].concat()));
    }
});
