//! Operations that only a front uses: forwarding client connections and passing value references.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use infinicache_engine::{Error, Pool, Upload, hand_over};
use infinicache_wire::{control::Located, front, key_lease, pages::Wanted};
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use tokio::time;

use crate::{
    address::Address,
    connection::{Connection, Halves, Owner},
    error_reply::parse_error_reply,
    leader_client::{LeaderClient, located_value::LocatedValue},
};

/// The timeout for the leader to start a client's session.
const SESSION_START_TIMEOUT: Duration = Duration::from_secs(10);

/// Guards that keep uploaded but uncommitted writes open. The leader aborts the writes of a closed
/// connection, even those of commands that are queued for `EXEC`.
#[derive(Debug, Default)]
pub struct SentValues(Vec<Owner>);

/// A connection on which a front forwards one client's commands to the leader.
#[derive(Debug)]
pub struct ForwardedConnection {
    /// The socket.
    pub halves: Halves,
    /// Bytes already received but not yet parsed.
    pub received: BytesMut,
    /// A unique ID of the leader's term.
    pub leader_id: Bytes,
    /// The session's ID and the leader's time, unless the leader is too old to accept `IC.WAIT`.
    pub session_and_time: Option<(u64, u64)>,
}

impl ForwardedConnection {
    /// Creates the connection on which the leader has sent `reply` to `IC.FRONT`.
    fn new(connection: Connection, reply: &[u8]) -> Self {
        let (halves, received) = connection.into_inner();
        let mut words = reply.split(|byte| *byte == b' ');
        let leader_id = Bytes::copy_from_slice(words.next().unwrap_or_default());
        let mut number = || str::from_utf8(words.next()?).ok()?.parse().ok();
        Self {
            halves,
            received,
            leader_id,
            session_and_time: number().zip(number()),
        }
    }
}

impl LeaderClient {
    /// Opens a connection that forwards the commands of the client at `peer`.
    ///
    /// # Errors
    ///
    /// Fails if the leader is unreachable or rejects the client.
    pub async fn forward_client(&self, peer: &str) -> Result<ForwardedConnection, Error> {
        let connector = self.control().endpoint().configured();
        let mut connection = connector.open().await?;
        let mut request = vec![
            Bytes::from_static(front::COMMAND.as_bytes()),
            peer.to_owned().into(),
            Bytes::from_static(front::PAGES.as_bytes()),
        ];
        if let Some(holder) = self.holder() {
            request.extend([
                key_lease::OPTION.into(),
                holder.lock().id.to_string().into(),
            ]);
        }
        request.push(front::WAIT.into());
        let starting = async {
            let mut answer = connection.exchange(&request).await?;
            // Older leaders know two options, one, or none.
            for words in [5, 3, 2].into_iter().filter(|it| *it < request.len()) {
                if matches!(&answer, BytesFrame::Error(text) if text.starts_with("ERR ")) {
                    answer = connection.exchange(&request[..words]).await?;
                }
            }
            Ok(answer)
        };
        let answer = time::timeout(SESSION_START_TIMEOUT, starting).await;
        match answer.map_err(|late| connector.connection_error(late.into()))? {
            Ok(BytesFrame::SimpleString(reply)) => Ok(ForwardedConnection::new(connection, &reply)),
            Ok(BytesFrame::Error(text)) => Err(parse_error_reply(&text)),
            Ok(other) => Err(Error::Protocol(format!(
                "unexpected reply type {:?} when starting a session",
                other.kind()
            ))),
            Err(error) => Err(connector.connection_error(error)),
        }
    }

    /// Returns whether this client has [learned](Self::track_proxies) of proxies that could take over.
    pub fn knows_replicas(&self) -> bool {
        self.control().endpoint().knows_replicas()
    }

    /// Asks the known proxies for the leader, which can take a few seconds. Returns the address of a
    /// proxy that serves requests, with the credentials and TLS name of `configured`.
    pub async fn find_serving_proxy(&self, configured: &Address) -> Option<Address> {
        let address = self.control().endpoint().serving_address().await?;
        Some(configured.with_host_port(address))
    }

    /// Hands an upload over to the leader, so that a forwarded command can refer to it.
    pub fn hand_over_upload(&self, value: Upload<impl Pool>, sent: &mut SentValues) {
        let owner = self.finish_sending(hand_over(value));
        let is_new = |owner: &Owner| !sent.0.iter().any(|it| Arc::ptr_eq(&it.0, &owner.0));
        if let Some(owner) = owner.filter(is_new) {
            sent.0.push(owner);
        }
    }

    /// Locates the current value of a key in any database, for reading it page by page if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the leader or the key's origin does.
    pub async fn locate_range(
        &self,
        key: Bytes,
        wanted: Wanted,
    ) -> Result<Option<LocatedValue>, Error> {
        self.locate_by(key, self.direct().is_some(), false, Some(wanted))
            .await
    }

    /// Resolves a value reference from a reply.
    ///
    /// # Errors
    ///
    /// [`Error::Protocol`] if the reference is invalid.
    pub fn resolve_reference(&self, located: Located) -> Result<LocatedValue, Error> {
        LocatedValue::new(self.clone(), located, None)
    }
}
