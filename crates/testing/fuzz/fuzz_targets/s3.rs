//! Fuzzes the parsers of the S3 gateway: URLs, signatures, headers, `aws-chunked` bodies, batches and XML.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| infinicache_s3::check_request(bytes));
