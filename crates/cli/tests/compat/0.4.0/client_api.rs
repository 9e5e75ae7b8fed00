//! The public API that `infinicache-client` gained between 0.3.0 and 0.4.0. It is compatible as
//! long as this file compiles.
//!
//! Generic parameters have exactly the released bounds, so a stricter bound is an error too. Do not
//! edit this file to make it compile.
#![allow(dead_code, deprecated, reason = "compiled, never run")]

use std::{
    fmt::{Debug, Display},
    io,
    ops::Range,
    path::Path,
    sync::Arc,
    time::SystemTime,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use infinicache_client::{
    Bucket, BucketClient, BucketOptions, Client, ClientOptions, Error, Name, ObjectInfo,
    ObjectName, ObjectOptions, ReadTotals, Repository,
    directory::{Commit, DirectoryOptions, Event, FileEntry, Manifest, Origin, OriginFile, Source},
    inventory::{CachedEntry, EntryKind, Eviction, Inventory, Usage},
};
use serde::{Serialize, de::DeserializeOwned};

fn traits() {
    fn event<T: Debug + Send + Sync + Unpin>() {}
    fn handle<T: Clone + Debug + Send + Sync + Unpin + 'static>() {}
    fn options<T: Clone + Debug + Default + Send + Sync + Unpin + 'static>() {}
    fn value<T: Clone + Debug + Eq + Send + Sync + Unpin + 'static>() {}
    fn name<T: Clone + Debug + Display + Eq + Send + Sync + Unpin + 'static>() {}
    fn plain<T: Copy + Debug + Eq + Send + Sync + Unpin + 'static>() {}
    fn has_default<T: Default>() {}
    fn serializes<T: Serialize>() {}
    fn round_trips<T: Serialize + DeserializeOwned>() {}
    event::<Event<'_>>();
    handle::<OriginFile>();
    handle::<Source>();
    options::<DirectoryOptions>();
    value::<CachedEntry>();
    value::<Commit>();
    value::<FileEntry>();
    value::<Inventory>();
    value::<Manifest>();
    name::<Name>();
    name::<ObjectName>();
    name::<Repository>();
    plain::<EntryKind>();
    plain::<Eviction>();
    plain::<ReadTotals>();
    plain::<Usage>();
    has_default::<ReadTotals>();
    has_default::<Usage>();
    serializes::<Commit>();
    round_trips::<FileEntry>();
    round_trips::<Manifest>();
}

#[allow(clippy::type_complexity, reason = "it is the released signature")]
const _: fn(&BucketClient, Option<&str>, Option<&str>) -> Result<BucketClient, Error> =
    BucketClient::mirror;
const _: fn(&BucketClient) -> ReadTotals = BucketClient::read_totals;
const _: fn() -> BucketOptions = BucketOptions::anonymous_from_env;
const _: fn() -> Result<BucketOptions, Error> = BucketOptions::from_env;
const _: fn(BucketOptions, u16) -> BucketOptions = BucketOptions::node_port;
const _: fn(BucketOptions, fn(&str)) -> BucketOptions = BucketOptions::on_other_server;
const _: fn(BucketOptions) -> BucketOptions = BucketOptions::only_given_addresses;
const _: fn(BucketOptions) -> BucketOptions = BucketOptions::require_cache;
const _: fn(DirectoryOptions, Arc<dyn Origin>) -> DirectoryOptions =
    DirectoryOptions::bucket_fallback;
const _: fn(DirectoryOptions, &str) -> DirectoryOptions = DirectoryOptions::exclude;
const _: fn(DirectoryOptions, &str) -> DirectoryOptions = DirectoryOptions::include;
const _: fn(&FileEntry) -> String = FileEntry::version;
const _: fn(&Manifest) -> Result<(), Error> = Manifest::check;
const _: fn(&Name) -> Option<Vec<u8>> = Name::key;
const _: fn(&Name) -> Option<ObjectName> = Name::object;
const _: fn(&Repository) -> String = Repository::full_name;
const _: fn(&Repository, &str) -> String = Repository::url_at;
const _: fn(&Source) -> bool = Source::found_nodes_unreachable;
const _: fn(&BucketClient, &str, DirectoryOptions) -> Result<Source, Error> = Source::new;
const _: fn(&Source) = Source::use_fallback;

/// Users implement this trait, so it cannot gain a required method.
struct Fallback;

impl Origin for Fallback {
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<OriginFile>>> {
        Box::pin(async move {
            Ok(vec![OriginFile {
                path: prefix.to_owned(),
                size: 0_u64,
                etag: String::new(),
                modified_at: SystemTime::UNIX_EPOCH,
            }])
        })
    }

    fn read<'a>(
        &'a self,
        _path: &'a str,
        _etag: &'a str,
        _range: Range<u64>,
    ) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async { Ok(Bytes::new()) })
    }
}

/// `Name` and `ObjectName` are exhaustive, so they cannot gain a variant or a field.
fn names(name: Name, text: impl AsRef<[u8]>) -> Result<Name, Error> {
    match name {
        Name::Key(key) => drop::<Vec<u8>>(key),
        Name::Object(ObjectName { bucket, key }) => drop::<[String; 2]>([bucket, key]),
        Name::Repository(repository) => {
            let _: &'static str = repository.kind;
            let _: [String; 3] = [repository.id, repository.revision, repository.path];
        }
        Name::Image(url) => drop::<String>(url),
    }
    Name::parse(text)
}

fn directory_fields(manifest: Manifest, file: FileEntry, commit: Commit, event: Event<'_>) {
    let _: String = manifest.url;
    let _: bool = manifest.is_from_fallback;
    let _: Vec<FileEntry> = manifest.files;
    let _: Vec<String> = manifest.missing;
    let _: [String; 3] = [file.name, file.path, file.etag];
    let _: u64 = file.size;
    let _: [String; 3] = [commit.repository, commit.hash, commit.path];
    let _: Vec<String> = commit.names;
    let _: bool = commit.is_from_fallback;
    match event {
        Event::Progress { done, total } => {
            let _: [u64; 2] = [done, total];
        }
        Event::Fallback(error) | Event::Unlisted(error) => {
            let _: &Error = error;
        }
        _ => {}
    }
}

fn inventory_fields(
    inventory: Inventory,
    entry: CachedEntry,
    usage: Usage,
    eviction: Eviction,
    totals: ReadTotals,
) {
    let _: Vec<CachedEntry> = inventory.entries;
    let _: [Usage; 3] = [
        inventory.unlisted,
        inventory.unnamed_models,
        inventory.total,
    ];
    let _: bool = inventory.has_origin;
    let _: String = entry.name;
    let _: [EntryKind; 5] = [
        entry.kind,
        EntryKind::Model,
        EntryKind::Object,
        EntryKind::Prefix,
        EntryKind::TopLevel,
    ];
    let _: Usage = entry.usage;
    let _: bool = entry.is_flushed;
    let _: [u64; 7] = [
        usage.objects,
        usage.bytes,
        usage.cached_bytes,
        usage.parked_bytes,
        usage.pinned_bytes,
        usage.unflushed_bytes,
        usage.only_copy_bytes,
    ];
    let _: Option<SystemTime> = usage.last_read;
    let _: u64 = eviction.freed_bytes;
    let _: Usage = eviction.left;
    let _: [u64; 2] = [totals.from_nodes, totals.through_gateway];
}

fn builders<S: Into<String>>(
    text: impl Fn() -> S,
    observer: impl Fn(Event<'_>) + Send + Sync + 'static,
) -> DirectoryOptions {
    let _: BucketOptions = BucketOptions::default().mirror_url(text());
    DirectoryOptions::default()
        .hub_fallback(text())
        .hub_token(text())
        .mirror_url(text())
        .on_event(observer)
}

/// Compiles if the future can be sent to another thread, and has this result.
fn returns<T>(_: impl Future<Output = Result<T, Error>> + Send) {}

/// Like [`returns`], for a batch that has a result for each object.
fn returns_each<T>(_: impl Future<Output = Vec<Result<T, Error>>> + Send) {}

fn requests(client: &Client, buckets: &BucketClient, options: &ClientOptions, name: &str) {
    returns::<Client>(Client::from_env());
    returns::<Vec<String>>(options.locate(Vec::<String>::new()));
    returns::<Inventory>(client.cached(name));
    returns::<Inventory>(client.cached_object(name));
    returns::<Eviction>(client.evict(name));
    returns::<Inventory>(buckets.cached(name));
    returns::<Inventory>(buckets.cached_object(name));
    returns::<Eviction>(buckets.evict(name));
    returns::<()>(buckets.check_mirror());
    returns::<bool>(buckets.has_gateway());
    returns::<String>(buckets.mirror_url());
    returns::<Manifest>(buckets.fetch_directory(name, name, DirectoryOptions::default()));
}

async fn generic_requests<K: AsRef<[u8]>>(
    client: &Client,
    buckets: &BucketClient,
    name: impl Fn() -> K,
    path: impl AsRef<Path>,
) -> Result<Manifest, Error> {
    client.cached(name()).await?;
    client.cached_object(name()).await?;
    client.evict(name()).await?;
    let options = DirectoryOptions::default();
    buckets.fetch_directory("", path, options).await
}

fn batches(bucket: &Bucket, keys: &[String], buffers: Vec<(String, &mut [u8])>) {
    let objects = Vec::<(String, Bytes)>::new();
    returns_each::<String>(bucket.put_many(objects, &ObjectOptions::default()));
    returns_each::<Bytes>(bucket.get_many(keys));
    returns_each::<ObjectInfo>(bucket.read_many_into(buffers));
    returns_each::<ObjectInfo>(bucket.stat_many(keys));
}

fn steps(source: &Source, files: &[FileEntry], range: Range<u64>, path: &Path) {
    returns::<Commit>(source.commit());
    returns::<Manifest>(source.resolve());
    returns::<Manifest>(source.fetch(path));
    returns::<()>(source.fill(files, path));
    returns::<Bytes>(source.read(&files[0], range));
}
