//! Fuzzes the backing store's log batches and policy files: both must round-trip. Also fuzzes the
//! responses of origins.
#![no_main]

use bytes::Bytes;
use infinicache_store::batch;
use libfuzzer_sys::fuzz_target;

fn read(bytes: Bytes) -> Option<(u64, Vec<batch::LogRecord>)> {
    let mut records = Vec::new();
    Some((batch::decode(bytes, |it| records.push(it))?, records))
}

fuzz_target!(|bytes: &[u8]| {
    infinicache_origin::check_response_headers(bytes);
    infinicache_origin::check_list_document(bytes);
    infinicache_hub::check_hub_input(bytes);
    infinicache_web::json::check_against_tree(bytes);
    infinicache_origin::check_credentials_file(bytes);
    if let Some((time, records)) = read(Bytes::copy_from_slice(bytes)) {
        let written = batch::encode(0, time, records.clone());
        assert_eq!(read(written), Some((time, records)));
    }
    if let Ok(table) = infinicache_policy::parse(&String::from_utf8_lossy(bytes)) {
        let lines: Vec<String> = table.iter().map(|it| format!("{it:#}")).collect();
        assert_eq!(
            infinicache_policy::parse(&lines.join("\n")).ok(),
            Some(table)
        );
    }
});
