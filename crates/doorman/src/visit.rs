//! One connection: it is greeted, held while its cache wakes, and joined to a proxy.

use std::{io, sync::Arc, time::Duration};

use infinicache_host::clock;
use infinicache_resp::{Outbox, reply};
use infinicache_socket::{Keepalive, Stream, connect_to};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time,
};

use crate::{
    command::{self, Sent},
    greeting::{Greeting, Reaction},
    login::Login,
    metrics::DoormanMetrics,
    sleeper::Waking,
    splice::{SILENCE, splice},
};

/// How long a client is held.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long is waited before a proxy that was not reached is asked for again.
const PAUSE: Duration = Duration::from_millis(50);

const LATE: &[u8] = b"-LOADING the cache was asleep and is being woken: try again\r\n";

const NONSENSE: &[u8] = b"ERR Protocol error: no command";

/// Longest reply of a proxy that the doorman waits for: `HELLO` has the longest.
const LONGEST_REPLY: usize = 4096;

/// Serves the clients of one cache.
pub(crate) struct Host {
    pub(crate) login: Login,
    pub(crate) waking: Waking,
    pub(crate) metrics: Arc<DoormanMetrics>,
}

impl Host {
    /// Serves a client.
    ///
    /// # Errors
    ///
    /// If its connection, or that to the proxy, fails.
    pub(crate) async fn serve(&self, mut client: Stream) -> io::Result<()> {
        let mut greeting = Greeting::new(&self.login);
        let Some(asked) = greet(&mut client, &mut greeting).await? else {
            return Ok(());
        };
        let began = clock::now();
        let mut proxy = match time::timeout(HOLD_TIMEOUT, self.reach(&greeting)).await {
            Ok(Ok(Reached::Joined(proxy))) => proxy,
            Ok(Ok(Reached::Refused(why))) => return client.write_all(&why).await,
            _ => {
                self.metrics.late.inc();
                return client.write_all(LATE).await;
            }
        };
        let held = clock::now() - began;
        self.metrics.held.observe(held.as_secs_f64());
        proxy.write_all(&asked).await?;
        splice(client, proxy).await
    }

    /// Has the cache woken, and tells a proxy what its client has said.
    async fn reach(&self, greeting: &Greeting<'_>) -> io::Result<Reached> {
        loop {
            let address = self.waking.wake().await.map_err(io::Error::other)?;
            let joined = async {
                let proxy = connect_to(address, Keepalive::PROMPT, &|_| Ok(())).await?;
                introduce(proxy, greeting).await
            };
            // It may have gone to sleep again at that moment.
            if let Ok(reached) = joined.await {
                return Ok(reached);
            }
            time::sleep(PAUSE).await;
        }
    }
}

/// Answers what needs no cache. What the client has sent from the first command on that does; none if it
/// has gone before.
async fn greet(client: &mut Stream, greeting: &mut Greeting<'_>) -> io::Result<Option<Vec<u8>>> {
    let mut received = Vec::with_capacity(command::LONGEST);
    loop {
        let mut said = Outbox::default();
        let mut done = 0;
        loop {
            let (reaction, length) = match command::first(&received[done..]) {
                Sent::Unclear => break,
                Sent::Long => (Reaction::Wake, 0),
                Sent::Nonsense => {
                    said.error(NONSENSE);
                    client.write_all_buf(&mut said).await?;
                    return Ok(None);
                }
                Sent::Command(arguments, length) => {
                    let bytes = &received[done..done + length];
                    let arguments: Vec<&[u8]> = arguments.iter().map(|it| &it[..]).collect();
                    (greeting.answer(&arguments, bytes), length)
                }
            };
            reaction.reply(&mut said);
            if matches!(reaction, Reaction::Part | Reaction::Wake) {
                client.write_all_buf(&mut said).await?;
                return Ok((reaction == Reaction::Wake).then(|| received.split_off(done)));
            }
            done += length;
        }
        client.write_all_buf(&mut said).await?;
        received.drain(..done);
        // What is not clear is shorter than that.
        let mut piece = [0; command::LONGEST];
        // Those who say nothing make way for others. A pool connects anew.
        match time::timeout(SILENCE, client.read(&mut piece)).await?? {
            0 => return Ok(None),
            count => received.extend_from_slice(&piece[..count]),
        }
    }
}

/// What became of the way to a proxy.
enum Reached {
    Joined(Stream),
    /// It does not take what the client was answered before.
    Refused(Vec<u8>),
}

async fn introduce(mut proxy: Stream, greeting: &Greeting<'_>) -> io::Result<Reached> {
    for told in greeting.told() {
        proxy.write_all(told).await?;
        let mut answer = Vec::new();
        while reply::length(&answer, LONGEST_REPLY)
            .map_err(io::Error::other)?
            .is_none()
        {
            let mut piece = [0; 512];
            let count = proxy.read(&mut piece).await?;
            if count == 0 || answer.len() > LONGEST_REPLY {
                return Err(io::ErrorKind::InvalidData.into());
            }
            answer.extend_from_slice(&piece[..count]);
        }
        if answer.first() == Some(&b'-') {
            return Ok(Reached::Refused(answer));
        }
    }
    Ok(Reached::Joined(proxy))
}
