//! The way in to a proxy: connections are dialled, and not too often.
//!
//! After a failure the connector refuses for a while, and twice as long after the
//! next one. A caller that comes meanwhile is refused at once, so that a proxy that
//! is gone costs its users no waiting, and one that comes back no stampede.

use std::{
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, clock, random};
use infinicache_socket::{Keepalive, maybe_tls::plain, tls::TlsClient};
use infinicache_wire::{
    Secret,
    front::{self, FrontCommand},
};
use parking_lot::{Mutex, MutexGuard};
use redis_protocol::resp2::types::BytesFrame;
use tokio::time;

use crate::{
    address::Login,
    connection::{Connection, Halves},
    error_reply::{redirection, refusal},
};

/// How long dialling may take, looking the name up included.
pub(crate) const DIAL_DEADLINE: Duration = Duration::from_secs(5);

/// How long a proxy is left alone at most that could not be reached, if nothing else is asked for.
pub const LONGEST_PAUSE: Duration = Duration::from_secs(3);

/// How long to wait for a proxy that takes its port over from its front.
const HAND_OVER: Duration = Duration::from_millis(20);

/// How long the connector waits after a failure.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), LONGEST_PAUSE);

/// Dials one proxy.
#[derive(Debug)]
pub(crate) struct Connector {
    address: String,
    login: Option<Login>,
    /// With what the certificate names.
    tls: Option<(TlsClient, String)>,
    /// What the processes of the pool share, if this one knows it: it needs no login then.
    secret: Option<Secret>,
    /// The database that every connection selects.
    database: u32,
    /// Timeout for each command that sets up a connection, such as `AUTH`.
    setup_timeout: Duration,
    backoff: Backoff,
    pause: Mutex<Pause>,
}

impl Connector {
    /// The connector of the proxy at `address`, under TLS if there is `tls`.
    pub(crate) fn new(
        address: String,
        login: Option<Login>,
        tls: Option<(TlsClient, String)>,
    ) -> Self {
        Self {
            address,
            login,
            tls,
            secret: None,
            database: 0,
            setup_timeout: DIAL_DEADLINE,
            backoff: BACKOFF,
            pause: Mutex::default(),
        }
    }

    /// The same for a process that may know the pool's secret, with pauses up to this one.
    pub(crate) fn with(self, secret: Option<Secret>, longest_pause: Duration) -> Self {
        Self {
            secret,
            backoff: Backoff::new(BACKOFF.first(), longest_pause),
            ..self
        }
    }

    /// Makes every connection select `database`, and waits up to `setup_timeout` for the reply to
    /// each command that sets up a connection.
    pub(crate) fn with_setup(self, database: u32, setup_timeout: Duration) -> Self {
        Self {
            database,
            setup_timeout,
            ..self
        }
    }

    /// The connector of another proxy of the same pool.
    pub(crate) fn beside(&self, address: SocketAddr) -> Self {
        Self {
            address: address.to_string(),
            login: self.login.clone(),
            tls: self.tls.clone(),
            secret: self.secret.clone(),
            database: self.database,
            setup_timeout: self.setup_timeout,
            backoff: self.backoff,
            pause: Mutex::default(),
        }
    }

    /// Where it leads.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// A new connection, on which the login has been given if there is one.
    ///
    /// # Errors
    ///
    /// [`Error::Connection`], or [`Error::Unreachable`] at once while the connector waits;
    /// [`Error::Refused`] if the password is not the right one.
    pub(crate) async fn enter(&self) -> Result<Connection, Error> {
        let end = clock::now() + DIAL_DEADLINE;
        loop {
            let entered = self.introduce().await;
            let leader = entered.as_ref().err().and_then(redirection);
            let leads = leader.is_some_and(|leader| leader.to_string() == self.address);
            if !leads || clock::now() >= end {
                return entered;
            }
            // It has begun to lead at this moment, and its front had the port a moment ago.
            time::sleep(HAND_OVER).await;
        }
    }

    async fn introduce(&self) -> Result<Connection, Error> {
        let mut connection = Connection::new(self.dial().await?);
        if let Some(secret) = &self.secret {
            let asking = FrontCommand::Peer(None).encode();
            let challenge = self.ask(&mut connection, &asking).await?;
            let BytesFrame::BulkString(challenge) = challenge else {
                return Err(Error::Protocol("no challenge".into()));
            };
            let proof = FrontCommand::Peer(Some(front::prove(secret, &challenge).into()));
            self.ask(&mut connection, &proof.encode()).await?;
        } else if let Some(Login { user, password }) = &self.login {
            let mut request = vec![Bytes::from_static(b"AUTH")];
            if !user.is_empty() {
                request.push(user.clone().into());
            }
            request.push(password.clone().into());
            self.ask(&mut connection, &request).await?;
        }
        if self.database != 0 {
            let select = ["SELECT".into(), self.database.to_string().into()];
            self.ask(&mut connection, &select).await?;
        }
        Ok(connection)
    }

    /// Sends a request over a connection that was just made, and waits for what is not an error.
    async fn ask(
        &self,
        connection: &mut Connection,
        request: &[Bytes],
    ) -> Result<BytesFrame, Error> {
        match time::timeout(self.setup_timeout, connection.exchange(request)).await {
            Ok(Ok(BytesFrame::Error(text))) => Err(refusal(&text)),
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(self.broken(error)),
            Err(_) => Err(self.broken(late("no answer", self.setup_timeout))),
        }
    }

    async fn dial(&self) -> Result<Halves, Error> {
        if let Some(rest) = self.pause().rest(clock::now()) {
            let text = format!(
                "{} could not be reached, next attempt in {rest:?}",
                self.address
            );
            return Err(Error::Unreachable(text));
        }
        let why = match self.connect().await {
            Ok(halves) => {
                self.pause().end();
                return Ok(halves);
            }
            Err(error) => error,
        };
        let random = random::u32().unwrap_or(0);
        self.pause().extend(clock::now(), self.backoff, random);
        Err(self.broken(why))
    }

    /// What became of a connection to the proxy, over which nothing has been asked yet.
    pub(crate) fn broken(&self, source: io::Error) -> Error {
        Error::Connection {
            address: self.address.clone(),
            source,
            is_sent: false,
        }
    }

    async fn connect(&self) -> io::Result<Halves> {
        let connecting = infinicache_socket::connect(&self.address, Keepalive::PROMPT, |_| Ok(()));
        let connected = time::timeout(DIAL_DEADLINE, connecting).await;
        let stream = connected.map_err(|_| late("no connection", DIAL_DEADLINE))??;
        let Some((tls, name)) = &self.tls else {
            return Ok(plain(stream));
        };
        // A hibernating cache answers the handshake only once it has woken.
        let handshake = time::timeout(self.setup_timeout, tls.connect(stream, name)).await;
        handshake.map_err(|_| late("no TLS handshake", self.setup_timeout))?
    }

    fn pause(&self) -> MutexGuard<'_, Pause> {
        // Plain numbers: whatever a panic left there is usable.
        self.pause.lock()
    }
}

/// What did not come before the deadline.
fn late(what: &str, timeout: Duration) -> io::Error {
    let text = format!("{what} within {timeout:?}");
    io::Error::new(io::ErrorKind::TimedOut, text)
}

/// How long no request dials, after failures in a row.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    failures: u32,
    until: Option<Instant>,
}

impl Pause {
    /// How much longer no caller should try.
    pub(crate) fn rest(&self, now: Instant) -> Option<Duration> {
        let rest = self.until?.saturating_duration_since(now);
        (!rest.is_zero()).then_some(rest)
    }

    /// An attempt failed. Several that ran side by side count once.
    pub(crate) fn extend(&mut self, now: Instant, backoff: Backoff, random: u32) {
        if self.rest(now).is_some() {
            return;
        }
        self.until = Some(now + backoff.jittered(self.failures, random));
        self.failures = self.failures.saturating_add(1);
    }

    fn end(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_bound_and_end_with_success() {
        let mut pause = Pause::default();
        let mut now = clock::now();
        assert_eq!(pause.rest(now), None);
        for expected in [50, 100, 200, 400, 800, 1600, 3000, 3000] {
            pause.extend(now, BACKOFF, u32::MAX);
            assert_eq!(pause.rest(now), Some(Duration::from_millis(expected)));
            now += Duration::from_millis(expected);
            assert_eq!(pause.rest(now), None);
        }
        pause.end();
        pause.extend(now, BACKOFF, 0);
        assert_eq!(
            pause.rest(now),
            Some(BACKOFF.first() / 2),
            "half of a pause is certain"
        );
    }

    #[test]
    fn failures_of_one_time_count_once() {
        let mut pause = Pause::default();
        let now = clock::now();
        for _ in 0..100 {
            pause.extend(now, BACKOFF, u32::MAX);
        }
        assert_eq!(pause.rest(now), Some(BACKOFF.first()));
    }

    #[tokio::test]
    async fn no_request_dials_during_a_pause() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connector = Connector::new(listener.local_addr().unwrap().to_string(), None, None);
        drop(listener);
        let refused = connector.dial().await;
        assert!(matches!(refused, Err(Error::Connection { .. })));
        let Err(Error::Unreachable(why)) = connector.dial().await else {
            panic!("connected")
        };
        assert!(why.contains("next attempt in"), "{why}");
    }

    /// A proxy that reads one AUTH and says `answer`.
    async fn asked(user: &str, answer: &'static [u8]) -> Result<Connection, Error> {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let login = Login {
            user: user.into(),
            password: "hunter2".into(),
        };
        let expected: &[u8] = match user {
            "" => b"*2\r\n$4\r\nAUTH\r\n$7\r\nhunter2\r\n",
            _ => b"*3\r\n$4\r\nAUTH\r\n$2\r\nme\r\n$7\r\nhunter2\r\n",
        };
        let connector = Connector::new(address, Some(login), None);
        let proxy = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; expected.len()];
            stream.read_exact(&mut request).await.unwrap();
            assert_eq!(request, expected);
            stream.write_all(answer).await.unwrap();
        };
        tokio::join!(connector.enter(), proxy).0
    }

    #[tokio::test]
    async fn the_password_is_given_before_anything_else() {
        for user in ["", "me"] {
            assert!(asked(user, b"+OK\r\n").await.is_ok());
            let refused = asked(user, b"-WRONGPASS invalid\r\n").await;
            assert!(matches!(refused, Err(Error::Refused(why)) if why.contains("WRONGPASS")));
            let closed = asked(user, b"").await;
            assert!(matches!(closed, Err(Error::Connection { .. })));
        }
    }
}
