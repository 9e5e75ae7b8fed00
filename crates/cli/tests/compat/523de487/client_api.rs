//! The public API that `infinicache-client` gained between 0.2.0 and 523de487. It is compatible as
//! long as this file compiles.
//!
//! Generic parameters have exactly the released bounds, so a stricter bound is an error too. Do not
//! edit this file to make it compile.
#![allow(dead_code, deprecated, reason = "compiled, never run")]

use std::{
    collections::BTreeMap,
    fmt::Debug,
    ops::RangeBounds,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use infinicache_client::{
    Bucket, BucketClient, BucketOptions, Error, ListOptions, ObjectInfo, ObjectOptions, ObjectPage,
    ObjectWriter,
};

fn traits() {
    fn owned<T: Debug + Send + Unpin + 'static>() {}
    fn handle<T: Clone + Debug + Send + Sync + Unpin + 'static>() {}
    fn options<T: Clone + Debug + Default + Send + Sync + Unpin + 'static>() {}
    fn value<T: Clone + Debug + Eq + Send + Sync + Unpin + 'static>() {}
    owned::<ObjectWriter>();
    handle::<Bucket>();
    handle::<BucketClient>();
    options::<BucketOptions>();
    options::<ListOptions>();
    options::<ObjectOptions>();
    value::<ObjectInfo>();
    value::<ObjectPage>();
}

const _: fn(&Bucket, &str, &ObjectOptions) -> ObjectWriter = Bucket::writer;
const _: fn() -> Result<BucketClient, Error> = BucketClient::from_env;
const _: fn(BucketOptions, usize) -> BucketOptions = BucketOptions::budget;
const _: fn(BucketOptions, Duration) -> BucketOptions = BucketOptions::deadline;
const _: fn(BucketOptions, bool) -> BucketOptions = BucketOptions::direct;
const _: fn(BucketOptions, Duration) -> BucketOptions = BucketOptions::failover_wait;
const _: fn(ListOptions, usize) -> ListOptions = ListOptions::limit;
const _: fn(ObjectOptions) -> ObjectOptions = ObjectOptions::if_absent;
const _: fn(ObjectOptions) -> ObjectOptions = ObjectOptions::write_through;

fn fields(info: ObjectInfo, page: ObjectPage) {
    let _: String = info.key;
    let _: u64 = info.size;
    let _: String = info.etag;
    let _: SystemTime = info.modified_at;
    let _: Option<String> = info.content_type;
    let _: BTreeMap<String, String> = info.metadata;
    let _: Option<bool> = info.is_flushed;
    let _: Vec<ObjectInfo> = page.objects;
    let _: Vec<String> = page.prefixes;
    let _: Option<String> = page.next_token;
}

fn builders<S: Into<String>, T: Into<String>, A: AsRef<str>>(
    text: impl Fn() -> S,
    other: impl Fn() -> T,
    file: impl Into<PathBuf>,
    addresses: impl IntoIterator<Item = A>,
) -> Result<Bucket, Error> {
    let _: ListOptions = ListOptions::default()
        .prefix(text())
        .delimiter(text())
        .start_after(text())
        .token(text());
    let _: ObjectOptions = ObjectOptions::default()
        .if_match(text())
        .content_type(text())
        .metadata(text(), other());
    let client: BucketClient = BucketOptions::default()
        .access_key(text(), other())
        .authorities(file)
        .build::<A>(addresses)?;
    Ok(client.bucket(text()))
}

/// Compiles if the future can be sent to another thread, and has this result.
fn returns<T>(_: impl Future<Output = Result<T, Error>> + Send) {}

fn requests(client: &BucketClient, bucket: &Bucket, key: &str, ranges: &mut [(u64, &mut [u8])]) {
    returns::<Vec<String>>(client.list_buckets());
    returns::<()>(client.create_bucket(key));
    returns::<()>(client.delete_bucket(key));
    returns::<ObjectInfo>(bucket.stat(key));
    returns::<ObjectPage>(bucket.list(&ListOptions::default()));
    returns::<()>(bucket.delete(key));
    returns::<()>(bucket.delete_many(&[key]));
    returns::<()>(bucket.copy(key, bucket, key));
    returns::<Bytes>(bucket.get(key));
    returns::<(Bytes, ObjectInfo)>(bucket.get_range(key, Some(key), ..));
    returns::<ObjectInfo>(bucket.read_ranges_into(key, Some(key), ranges));
    returns::<String>(bucket.put(key, vec![Bytes::new()], &ObjectOptions::default()));
    let mut writer = bucket.writer(key, &ObjectOptions::default());
    returns::<()>(writer.write(Bytes::new()));
    returns::<String>(writer.finish());
}

async fn generic<K: AsRef<str>>(bucket: &Bucket, keys: &[K], range: impl RangeBounds<u64>) {
    let _ = bucket.delete_many::<K>(keys).await;
    let _ = bucket.get_range("", None, range).await;
}
