//! Serves one connection to an HTTP port: holds its first request while the cache wakes, then
//! forwards it.

use std::{io, pin::pin, time::Duration};

use infinicache_host::clock;
use infinicache_socket::Stream;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time,
};

use crate::{
    http_request::{self, BAD_REQUEST, Head, Held, HttpApi, PROBE_RESPONSE},
    splice::{IDLE_TIMEOUT, splice},
    visit::{Host, Reached, TLS_HANDSHAKE, refuse},
};

/// The interval between interim responses.
const INTERIM_INTERVAL: Duration = Duration::from_secs(4);

/// The only interim response that all of Python's HTTP clients skip.
const INTERIM: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

const LATE: &str = "the cache is starting, try again";

impl Host {
    /// Serves an HTTP or HTTPS client.
    ///
    /// # Errors
    ///
    /// Fails if the client or the proxy connection fails.
    pub(crate) async fn serve_http(
        &self,
        mut client: Stream,
        api: HttpApi,
        is_crowded: impl Fn() -> bool,
    ) -> io::Result<()> {
        let mut received = Vec::new();
        let head = time::timeout(IDLE_TIMEOUT, read_head(&mut client, &mut received, api));
        let held = match head.await?? {
            Head::Incomplete => return Ok(()),
            Head::Invalid => return refuse(client, BAD_REQUEST).await,
            Head::Probe => return refuse(client, PROBE_RESPONSE).await,
            Head::Request(held) => held,
        };
        let is_tls = received[0] == TLS_HANDSHAKE;
        let began = clock::now();
        let mut reaching = pin!(self.reach(None, held.deadline(began, self.waking.since())));
        let reached = loop {
            match time::timeout(INTERIM_INTERVAL, &mut reaching).await {
                Ok(reached) => break reached,
                Err(_) if held.needs_interim => client.write_all(INTERIM).await?,
                Err(_) => {}
            }
        };
        let Some((Reached::Joined(mut proxy), permit)) = reached else {
            self.metrics.late.inc();
            let response = api.unavailable(LATE, !held.is_head);
            // A TLS client could not read the response.
            return refuse(client, if is_tls { &[] } else { &response }).await;
        };
        let waited = clock::now() - began;
        self.metrics.held.observe(waited.as_secs_f64());
        // The reply to an upload can take long, so only a TLS handshake keeps its permit.
        let permit = is_tls.then_some(permit);
        held.end_connection(&mut received);
        time::timeout(IDLE_TIMEOUT, proxy.write_all(&received)).await??;
        drop(received);
        splice(client, proxy, permit, is_crowded).await
    }
}

/// Reads until `received` has the head of a request or the start of a TLS handshake. Returns
/// [`Head::Incomplete`] if the connection ends before that.
async fn read_head(client: &mut Stream, received: &mut Vec<u8>, api: HttpApi) -> io::Result<Head> {
    let mut piece = [0; 2048];
    loop {
        let count = client.read(&mut piece).await?;
        received.extend_from_slice(&piece[..count]);
        if received.first() == Some(&TLS_HANDSHAKE) {
            return Ok(Head::Request(Held::OPAQUE));
        }
        match http_request::parse(received, api) {
            Head::Incomplete if count > 0 => {}
            head => return Ok(head),
        }
    }
}
