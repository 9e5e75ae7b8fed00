//! Fuzzes the data that nodes send during recovery: inventories, labels, views and promises.
//!
//! Nothing may panic. An inventory page must encode to its original bytes, and labels, views and
//! promises must round-trip.
#![no_main]

use bytes::Bytes;
use infinicache_wire::{
    MAX_PAYLOAD, MembershipView,
    inventory::{Page, read_page},
    view::PromiseInfo,
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let bytes = Bytes::copy_from_slice(&data[..data.len().min(MAX_PAYLOAD)]);
    if let Ok(entries) = read_page(bytes.clone()) {
        let mut page = Page::default();
        for entry in &entries {
            assert!(page.push(entry.chunk, entry.units, entry.expiry, &entry.label));
            infinicache_membership::label::reads_back(entry.label.clone());
        }
        assert_eq!(page.into_bytes(), bytes);
    }
    infinicache_membership::label::reads_back(bytes.clone());
    infinicache_cache::check_written_label(&String::from_utf8_lossy(&bytes));
    if let Ok(view) = MembershipView::from_bytes(&bytes) {
        assert_eq!(MembershipView::from_bytes(&view.to_bytes()), Ok(view));
    }
    if let Ok(promise) = PromiseInfo::from_bytes(&bytes) {
        assert_eq!(PromiseInfo::from_bytes(&promise.to_bytes()), Ok(promise));
    }
});
