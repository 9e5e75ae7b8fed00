//! Fuzzes what the library's directory function parses: names of sources, patterns, keys, and the
//! commit files of saves.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| infinicache_client::directory::fuzzing::check(text));
