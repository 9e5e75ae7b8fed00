//! Serves one connection: handles its setup, holds it while the cache wakes, then forwards it.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{backoff::Backoff, clock, watch};
use infinicache_resp::{Outbox, reply};
use infinicache_socket::{Keepalive, Stream, connect_to, link};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{Semaphore, SemaphorePermit},
    time,
};

use crate::{
    command::{self, Parsed},
    greeting::{Greeting, Reaction},
    login::Login,
    metrics::DoormanMetrics,
    sleeper::Waking,
    splice::{IDLE_TIMEOUT, LINGER, splice},
};

/// How long a client waits for the cache to wake.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it may then wait for a permit and for the proxy to accept its greeting.
const JOIN_TIMEOUT: Duration = Duration::from_mins(1);

/// How many held clients are passed to a proxy concurrently. Thousands at a time would delay the
/// renewal of its lease, and it would stop serving.
pub(crate) const CONCURRENT_JOINS: usize = 32;

/// The backoff between attempts to wake the cache and reach a proxy.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(2)).with_jitter();

/// The first byte that a TLS client sends: the content type of a handshake record.
pub(crate) const TLS_HANDSHAKE: u8 = 0x16;

const LATE: &[u8] = b"-LOADING the cache is waking from hibernation, try again\r\n";

pub(crate) const FULL: &[u8] = b"-ERR max number of clients reached\r\n";

const PROTOCOL_ERROR: &[u8] = b"ERR Protocol error: invalid command";

/// The maximum size of a proxy's reply during the replay, in bytes. `HELLO` has the longest.
const LONGEST_REPLY: usize = 4096;

/// Serves the clients of one cache.
pub(crate) struct Host {
    pub(crate) login: watch::Sender<Login>,
    pub(crate) waking: Waking,
    /// Has [`CONCURRENT_JOINS`] permits.
    pub(crate) joining: Semaphore,
    pub(crate) metrics: Arc<DoormanMetrics>,
}

impl Host {
    /// Serves a client.
    ///
    /// # Errors
    ///
    /// Fails if the client or the proxy connection fails.
    pub(crate) async fn serve(
        &self,
        mut client: Stream,
        is_crowded: impl Fn() -> bool,
    ) -> io::Result<()> {
        let login = self.login.borrow();
        let mut greeting = Greeting::new(&login);
        let pending = match login {
            Login::Tls => handshake_start(&mut client).await?,
            _ => greet(&mut client, &mut greeting).await?,
        };
        let Some(pending) = pending else {
            return Ok(());
        };
        let began = clock::now();
        let is_tls = login == Login::Tls || link::is_handshake(&pending);
        let replayed = (!is_tls).then_some(&greeting);
        let (mut proxy, permit) = match self.reach(replayed, began + HOLD_TIMEOUT).await {
            Some((Reached::Joined(proxy), permit)) => (proxy, permit),
            Some((Reached::Refused(why), permit)) => {
                drop(permit);
                return refuse(client, &why).await;
            }
            None => {
                self.metrics.late.inc();
                // A TLS client could not read the error.
                return refuse(client, if is_tls { &[] } else { LATE }).await;
            }
        };
        let held = clock::now() - began;
        self.metrics.held.observe(held.as_secs_f64());
        // A plaintext connection is established by now. A TLS handshake still needs its permit.
        let permit = is_tls.then_some(permit);
        proxy.write_all(&pending).await?;
        splice(client, proxy, permit, is_crowded).await
    }

    /// Wakes the cache and replays the greeting, if any, to a proxy. Returns `None` if the cache is
    /// not awake by `deadline`, or its proxy does not respond in time.
    pub(crate) async fn reach(
        &self,
        greeting: Option<&Greeting<'_>>,
        deadline: Instant,
    ) -> Option<(Reached, SemaphorePermit<'_>)> {
        let mut backoff = BACKOFF;
        while clock::now() < deadline {
            let woken = time::timeout_at(deadline.into(), self.waking.wake()).await;
            if let Ok(address) = woken.ok()? {
                let joining = async {
                    let permit = self.joining.acquire().await.map_err(io::Error::other)?;
                    let proxy = connect_to(address, Keepalive::INTERNAL, &|_| Ok(())).await?;
                    let reached = match greeting {
                        None => Reached::Joined(proxy),
                        Some(greeting) => replay_greeting(proxy, greeting).await?,
                    };
                    io::Result::Ok((reached, permit))
                };
                if let Ok(joined) = time::timeout(JOIN_TIMEOUT, joining).await.ok()? {
                    return Some(joined);
                }
            }
            // The wake may have failed temporarily, or the cache may have hibernated again.
            backoff.sleep().await;
        }
        None
    }
}

/// Sends a last reply and closes the connection.
pub(crate) async fn refuse(mut client: Stream, error: &[u8]) -> io::Result<()> {
    client.write_all(error).await?;
    client.shutdown().await?;
    // Closing with unread requests would reset the connection, and the error could be lost.
    let mut discarded = tokio::io::sink();
    time::timeout(LINGER, tokio::io::copy(&mut client, &mut discarded)).await??;
    Ok(())
}

/// Waits for the first byte of a TLS handshake. Returns `None` for a port probe or a plain client.
async fn handshake_start(client: &mut Stream) -> io::Result<Option<Vec<u8>>> {
    let mut first = vec![0];
    let count = time::timeout(IDLE_TIMEOUT, client.read(&mut first)).await??;
    Ok((first[..count] == [TLS_HANDSHAKE]).then_some(first))
}

/// Replies to setup commands. Returns the input from the first command that needs the cache, or
/// `None` if the connection ends before that.
async fn greet(client: &mut Stream, greeting: &mut Greeting<'_>) -> io::Result<Option<Vec<u8>>> {
    let mut received = Vec::with_capacity(command::MAX_LEN);
    loop {
        if link::is_handshake(&received) {
            return Ok(Some(received));
        }
        let mut replies = Outbox::default();
        let mut done = 0;
        loop {
            let (reaction, length) = match command::first(&received[done..]) {
                Parsed::Incomplete => break,
                Parsed::Long => (Reaction::Wake, 0),
                Parsed::Invalid => {
                    replies.error(PROTOCOL_ERROR);
                    client.write_all_buf(&mut replies).await?;
                    return Ok(None);
                }
                Parsed::Command(arguments, length) => {
                    let bytes = &received[done..done + length];
                    let arguments: Vec<&[u8]> = arguments.iter().map(|it| &it[..]).collect();
                    (greeting.handle(&arguments, bytes), length)
                }
            };
            reaction.reply(&mut replies);
            if matches!(reaction, Reaction::Quit | Reaction::Wake) {
                client.write_all_buf(&mut replies).await?;
                return Ok((reaction == Reaction::Wake).then(|| received.split_off(done)));
            }
            done += length;
        }
        client.write_all_buf(&mut replies).await?;
        received.drain(..done);
        // An incomplete command is always shorter than this buffer.
        let mut piece = [0; command::MAX_LEN];
        // Close idle connections to free their slots. A connection pool will reconnect.
        match time::timeout(IDLE_TIMEOUT, client.read(&mut piece)).await?? {
            0 => return Ok(None),
            count => received.extend_from_slice(&piece[..count]),
        }
    }
}

/// The result of connecting to a proxy.
pub(crate) enum Reached {
    Joined(Stream),
    /// The proxy returned this error for the replayed setup commands or for the connection.
    Refused(Vec<u8>),
}

/// Replays the greeting, and waits until the proxy serves the connection.
async fn replay_greeting(mut proxy: Stream, greeting: &Greeting<'_>) -> io::Result<Reached> {
    for request in greeting.replay() {
        let response = round_trip(&mut proxy, request).await?;
        if response.first() == Some(&b'-') {
            return Ok(Reached::Refused(response));
        }
    }
    // Use PING, as the client's own command may block or have no reply. NOAUTH counts too.
    let response = round_trip(&mut proxy, b"PING\r\n").await?;
    if response == FULL {
        return Ok(Reached::Refused(response));
    }
    Ok(Reached::Joined(proxy))
}

async fn round_trip(proxy: &mut Stream, request: &[u8]) -> io::Result<Vec<u8>> {
    proxy.write_all(request).await?;
    let mut response = Vec::new();
    while reply::length(&response, LONGEST_REPLY)
        .map_err(io::Error::other)?
        .is_none()
    {
        let mut piece = [0; 512];
        let count = proxy.read(&mut piece).await?;
        if count == 0 || response.len() > LONGEST_REPLY {
            return Err(io::ErrorKind::InvalidData.into());
        }
        response.extend_from_slice(&piece[..count]);
    }
    Ok(response)
}
