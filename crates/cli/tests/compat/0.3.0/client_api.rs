//! The public API that `infinicache-client` gained between 523de487 and 0.3.0. It is compatible as
//! long as this file compiles.
//!
//! Generic parameters have exactly the released bounds, so a stricter bound is an error too. Do not
//! edit this file to make it compile.
#![allow(dead_code, deprecated, reason = "compiled, never run")]

use std::{fmt::Debug, ops::Range};

use infinicache_client::{
    Bucket, BucketOptions, Error, ObjectInfo, ObjectOptions, ObjectReader, load,
};

fn traits() {
    fn shared<T: Debug + Send + Sync + Unpin + 'static>() {}
    shared::<ObjectReader>();
}

const _: fn(&Bucket) -> bool = Bucket::found_nodes_unreachable;
const _: fn(&Bucket, &str, &str, Vec<Range<u64>>) -> ObjectReader = Bucket::reader;
const _: fn(ObjectOptions) -> ObjectOptions = ObjectOptions::unordered;
const _: fn(&[u64]) -> Vec<usize> = load::order;
const _: [usize; 3] = [load::REQUEST_BYTES, load::STAGING_BYTES, load::WINDOW];

fn builders(token: impl Into<String>) -> BucketOptions {
    BucketOptions::default().bearer_token(token)
}

/// Compiles if the future can be sent to another thread, and has this result.
fn returns<T>(_: impl Future<Output = Result<T, Error>> + Send) {}

fn requests(bucket: &Bucket, reader: &ObjectReader, key: &str, ranges: &mut [(u64, &mut [u8])]) {
    returns::<()>(bucket.delete_unordered(key));
    returns::<()>(bucket.flush(key));
    returns::<()>(bucket.warm(key));
    returns::<ObjectInfo>(reader.read_ranges_into(ranges));
}
