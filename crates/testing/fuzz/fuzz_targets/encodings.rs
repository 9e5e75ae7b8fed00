//! Fuzzes text file decoding: no CR remains, and UTF-8 and UTF-16 give the same result.
#![no_main]

use infinicache_host::text::{decode, ensure_complete, secret};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let _ = secret::password(&secret::decode(bytes));
    let Ok(text) = decode(bytes) else { return };
    assert!(!text.contains(&b'\r'));
    assert!(ensure_complete(&text, &text).is_ok());
    if let Ok(utf8) = str::from_utf8(bytes) {
        let marked = format!("\u{FEFF}{utf8}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(decode(&utf16).ok(), Some(text));
    }
});
