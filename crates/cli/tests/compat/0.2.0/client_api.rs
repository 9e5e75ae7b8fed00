//! The public API of `infinicache-client` 0.2.0. It is compatible as long as this file compiles.
//!
//! Generic parameters have exactly the released bounds, so a stricter bound is an error too. Do not
//! edit this file to make it compile.
#![allow(dead_code, deprecated, reason = "compiled, never run")]

use std::{
    error,
    fmt::{Debug, Display},
    hash::Hash,
    io,
    ops::{Range, RangeBounds},
    panic::{RefUnwindSafe, UnwindSafe},
    path::PathBuf,
    str::FromStr,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::{Stream, stream};
use infinicache_client::{
    CacheStore, Client, ClientOptions, Download, Error, ErrorKind, KeyStream, Metadata, PutOptions,
    Version,
};
use object_store::ObjectStore;
use tokio::io::{AsyncBufRead, AsyncRead};

/// Compiles if the type has the bounds.
macro_rules! implements {
    ($type:ty: $($bounds:tt)+) => {
        const _: () = {
            const fn check<T: $($bounds)+ + Send + Unpin + 'static>() {}
            check::<$type>();
        };
    };
}

implements!(CacheStore: Clone + Debug + Display + ObjectStore + Sync);
implements!(Client: Clone + Debug + Sync);
implements!(ClientOptions: Clone + Debug + Default + Sync);
implements!(Download: AsyncBufRead + AsyncRead + Debug + Stream<Item = Result<Bytes, Error>>);
implements!(Error: Debug + Display + error::Error + Sync);
implements!(ErrorKind: Copy + Debug + Eq + Hash + Sync + RefUnwindSafe + UnwindSafe);
implements!(KeyStream: Debug + Stream<Item = Result<Bytes, Error>>);
implements!(Metadata: Clone + Debug + Eq + Sync + RefUnwindSafe + UnwindSafe);
implements!(PutOptions: Copy + Debug + Default + Eq + Sync + RefUnwindSafe + UnwindSafe);
implements!(Version: Copy + Debug + Display + FromStr<Err = Error> + Hash + Ord + Sync);
implements!(Version: RefUnwindSafe + UnwindSafe);
implements!(io::Error: From<Error>);

const _: fn(Client) -> CacheStore = CacheStore::new;
const _: fn(CacheStore, Duration) -> CacheStore = CacheStore::ttl;

const _: fn(&Client) -> usize = Client::buffered_bytes;

const _: fn(ClientOptions, usize) -> ClientOptions = ClientOptions::budget;
const _: fn(ClientOptions, usize) -> ClientOptions = ClientOptions::connections;
const _: fn(ClientOptions, Duration) -> ClientOptions = ClientOptions::deadline;
const _: fn(ClientOptions, bool) -> ClientOptions = ClientOptions::direct;
const _: fn(ClientOptions, Duration) -> ClientOptions = ClientOptions::failover_wait;
const _: fn(ClientOptions, usize) -> ClientOptions = ClientOptions::links;

const _: fn(&Download) -> &Metadata = Download::metadata;
const _: fn(&Download) -> Range<u64> = Download::range;

const _: fn(&Error) -> bool = Error::is_miss;
const _: fn(&Error) -> bool = Error::is_retryable;
const _: fn(&Error) -> ErrorKind = Error::kind;

const _: [ErrorKind; 12] = [
    ErrorKind::Contended,
    ErrorKind::InvalidInput,
    ErrorKind::Io,
    ErrorKind::Lost,
    ErrorKind::NoRoom,
    ErrorKind::NotFound,
    ErrorKind::OutcomeUnknown,
    ErrorKind::PreconditionFailed,
    ErrorKind::Protocol,
    ErrorKind::TimedOut,
    ErrorKind::Unauthorized,
    ErrorKind::Unreachable,
];

const _: fn(Metadata) -> Option<SystemTime> = |metadata| metadata.expires_at;
const _: fn(Metadata) -> SystemTime = |metadata| metadata.modified_at;
const _: fn(Metadata) -> u64 = |metadata| metadata.size;
const _: fn(Metadata) -> Version = |metadata| metadata.version;

const _: fn(PutOptions) -> PutOptions = PutOptions::if_absent;
const _: fn(PutOptions) -> PutOptions = PutOptions::if_present;
const _: fn(PutOptions, Version) -> PutOptions = PutOptions::if_version;
const _: fn(PutOptions) -> PutOptions = PutOptions::keep_ttl;
const _: fn(PutOptions, u64) -> PutOptions = PutOptions::size;
const _: fn(PutOptions, Duration) -> PutOptions = PutOptions::ttl;

/// Stands for any value of type `T`.
fn any<T>() -> T {
    unreachable!("this file is never run")
}

fn generic_options<F: Into<PathBuf>, P: Into<String>>() {
    let _: ClientOptions = ClientOptions::authorities(any(), any::<F>());
    let _: ClientOptions = ClientOptions::password(any(), any::<P>());
}

async fn connect<A: AsRef<str>, I: IntoIterator<Item = A>>() {
    let _: Result<Client, Error> = Client::connect::<A>(any::<I>()).await;
    let _: Result<Client, Error> = ClientOptions::connect::<A>(any(), any::<I>()).await;
}

async fn keys<K: AsRef<[u8]>, I: IntoIterator<Item = K>>(client: &Client) {
    let _: Result<bool, Error> = client.delete(any::<K>()).await;
    let _: Result<u64, Error> = client.delete_many::<K>(any::<I>()).await;
    let _: Result<bool, Error> = client.exists(any::<K>()).await;
    let _: Result<bool, Error> = client.expire(any::<K>(), any::<Duration>()).await;
    let () = client.flush().await;
    let _: KeyStream = client.list(any::<K>());
    let _: Result<bool, Error> = client.persist(any::<K>()).await;
    let _: Result<Metadata, Error> = client.stat(any::<K>()).await;
}

async fn reads<K: AsRef<[u8]>, R: RangeBounds<u64>>(client: &Client) {
    let _: Result<Bytes, Error> = client.get(any::<K>()).await;
    let _: Result<Bytes, Error> = client.get_range(any::<K>(), any::<R>()).await;
    let _: Result<Download, Error> = client.open(any::<K>()).await;
    let _: Result<Download, Error> = client.open_range(any::<K>(), any::<R>()).await;
}

async fn reads_into<K: AsRef<[u8]>>(client: &Client, buffer: &mut [u8]) {
    let _: Result<usize, Error> = client.read_into(any::<K>(), buffer).await;
    let _: Result<usize, Error> = client.read_range_into(any::<K>(), 0_u64, buffer).await;
}

async fn batches<K, V, I, E>(client: &Client, options: PutOptions)
where
    K: AsRef<[u8]>,
    V: Into<Bytes>,
    I: IntoIterator<Item = K>,
    E: IntoIterator<Item = (K, V)>,
{
    type Each<T> = Vec<Result<T, Error>>;
    let _: Each<bool> = client.exists_many::<K>(any::<I>()).await;
    let _: Each<Bytes> = client.get_many::<K>(any::<I>()).await;
    let _: Result<Each<Metadata>, Error> = client.stat_many::<K>(any::<I>()).await;
    let _: Each<Version> = client.put_many::<K, V>(any::<E>()).await;
    let _: Each<Version> = client.put_many_with::<K, V>(any::<E>(), options).await;
}

async fn writes<K, V, R, S, E>(client: &Client, options: PutOptions)
where
    K: AsRef<[u8]>,
    V: Into<Bytes>,
    R: AsyncRead + Unpin + Send,
    S: Stream<Item = Result<V, E>> + Send,
    E: Into<Box<dyn error::Error + Send + Sync>>,
{
    type Written = Result<Version, Error>;
    let _: Written = client.put(any::<K>(), any::<V>()).await;
    let _: Written = client.put_with(any::<K>(), any::<V>(), options).await;
    let _: Written = client.put_reader(any::<K>(), any::<R>(), options).await;
    let _: Written = client
        .put_stream::<V, E>(any::<K>(), any::<S>(), options)
        .await;
}

async fn streams(mut download: Download, mut keys: KeyStream) {
    let _: Result<Option<Bytes>, Error> = Download::try_next(&mut download).await;
    let _: Result<Bytes, Error> = Download::bytes(download).await;
    let _: Result<Option<Bytes>, Error> = KeyStream::try_next(&mut keys).await;
}

/// Each of these futures is `Send` only if every future that it awaits is.
fn futures_are_send(client: &Client) {
    fn is_send(_: impl Future + Send) {}
    type Pieces = stream::Empty<io::Result<Bytes>>;

    is_send(connect::<String, Vec<String>>());
    is_send(keys::<String, Vec<String>>(client));
    is_send(reads::<String, Range<u64>>(client));
    is_send(writes::<String, Bytes, tokio::io::Empty, Pieces, io::Error>(client, any()));
    is_send(reads_into::<String>(client, any()));
    is_send(batches::<String, Bytes, Vec<String>, Vec<(String, Bytes)>>(
        client,
        any(),
    ));
    is_send(streams(any(), any()));
}
