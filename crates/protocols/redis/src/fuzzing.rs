//! Entry points for the fuzz targets, covering the code that parses untrusted input.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_cache::ClearScope;
use infinicache_connection::{Connection, Error, Timeouts};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, DuplexStream, duplex},
    runtime::{Builder, Runtime},
    time,
};
use tokio_util::sync::CancellationToken;

use super::{
    fixture::{Sizes, TestCache},
    pattern,
    pattern::Case,
};
use crate::{
    acl::acl_text::AclText,
    commands::keys::rdb,
    dispatch::dispatch,
    session::{Next, RedisSession, ServerContext, reply::Flow},
};

/// The time limit for a session, because a script or a pause can last forever.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum bytes buffered for the client, which does not read until the session ends.
const MAX_OUTPUT_BYTES: usize = 64 << 20;

/// The number of sessions after which the cache is replaced. Each session leaves some state behind,
/// but a new cache for each one would exhaust the machine's ports.
const SESSIONS_PER_CACHE: usize = 1_000;

/// The cache that consecutive sessions share.
static SHARED: Mutex<Option<SharedCache>> = Mutex::new(None);

struct SharedCache {
    cache: TestCache,
    runtime: Runtime,
    sessions: usize,
}

impl SharedCache {
    fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("failed to start a runtime");
        let sizes = Sizes {
            node: 64 << 20,
            ..Sizes::default()
        };
        Self {
            cache: runtime.block_on(TestCache::start(sizes)),
            runtime,
            sessions: 0,
        }
    }
}

/// Returns what the server sends to a client that sends `request` and nothing more.
pub fn session(request: &[u8]) -> Vec<u8> {
    let mut slot = SHARED.lock();
    let reused = slot.take().filter(|it| it.sessions < SESSIONS_PER_CACHE);
    let mut shared = reused.unwrap_or_else(SharedCache::start);
    shared.sessions += 1;
    let cache = &shared.cache;
    let (sent, is_reset) = shared.runtime.block_on(async {
        let (ours, mut theirs) = duplex(MAX_OUTPUT_BYTES);
        let _ = time::timeout(TIMEOUT, serve(cache, request, ours)).await;
        let mut sent = Vec::new();
        let _ = time::timeout(TIMEOUT, theirs.read_to_end(&mut sent)).await;
        cache.cache.set_memory_limit(None);
        let cleared = time::timeout(TIMEOUT, cache.keyspace.clear(ClearScope::All)).await;
        (sent, matches!(cleared, Ok(Ok(()))))
    });
    if is_reset {
        *slot = Some(shared);
    }
    sent
}

async fn serve(cache: &TestCache, request: &[u8], client: DuplexStream) {
    let state = ServerContext::new(cache.cache.clone(), cache.server_settings());
    let timeouts = Timeouts {
        stall: TIMEOUT,
        idle: None,
    };
    let connection = Connection::new(request, client, timeouts);
    let name = String::new;
    let end = CancellationToken::new();
    let mut session = RedisSession::new(Arc::new(state), connection, name(), name(), end);
    match commands(&mut session).await {
        Err(Error::Protocol(reason)) => session.connection.refuse(reason).await,
        _ => session.connection.close().await,
    }
}

async fn commands(session: &mut RedisSession<&[u8], DuplexStream>) -> Result<(), Error> {
    let draining = CancellationToken::new();
    loop {
        session.send_replies().await?;
        let flow = match session.next(&draining).await? {
            Next::Command(command, _) => dispatch(session, command).await?,
            Next::Messages => Flow::Continue,
            Next::End => return Ok(()),
        };
        if !matches!(flow, Flow::Continue | Flow::Immediate) {
            return Ok(());
        }
    }
}

/// Parses an ACL file and returns its users in canonical form, or `None` if it is invalid.
pub fn users(text: &[u8]) -> Option<Vec<u8>> {
    let users = AclText::parse(text).ok()?.users;
    Some(users.lines().collect::<Vec<_>>().join(&b'\n'))
}

/// Returns the `DUMP` payload for a value.
pub fn dump(text: &[u8]) -> Vec<u8> {
    rdb::write(text)
}

/// Decodes a `RESTORE` payload. Returns `None` if it is invalid or exceeds `longest` bytes.
pub fn restore(payload: Vec<u8>, longest: usize) -> Option<Bytes> {
    rdb::read(&payload.into(), longest).ok()
}

/// Appends the version and checksum trailer to a payload.
pub fn seal(payload: &[u8]) -> Vec<u8> {
    rdb::finish(payload.to_vec())
}

/// Returns whether `text` matches a `KEYS` pattern.
pub fn fits(pattern: &[u8], text: &[u8]) -> bool {
    pattern::matches(pattern, text, Case::Sensitive)
}
