//! Fuzzes `KEYS` patterns: a fully escaped pattern matches only itself, and a leading `*` lets any
//! match have an arbitrary prefix.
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
