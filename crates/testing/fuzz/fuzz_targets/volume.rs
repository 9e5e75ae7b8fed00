//! Fuzzes a volume's target, attributes and Secret.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| infinicache_csi::fuzzing::check(&String::from_utf8_lossy(bytes)));
