//! What a front needs besides: to speak for a client, and to refer to values.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use infinicache_engine::{Error, Pool, Upload, hand_over};
use infinicache_wire::{control::Located, front};
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use tokio::time;

use crate::{
    connection::{Halves, Owner},
    error_reply::refusal,
    proxy::{LocatedValue, Proxy},
};

/// How long the proxy may take to begin a client's session.
const BEGIN: Duration = Duration::from_secs(10);

/// What keeps writes open whose values were sent: the proxy gives up those of a connection that has
/// ended, unless it has taken them over.
#[derive(Debug, Default)]
pub struct SentValues(Vec<Owner>);

/// A connection over which a front speaks for a client.
#[derive(Debug)]
pub struct Spoken {
    /// The socket.
    pub halves: Halves,
    /// What has been received over it.
    pub received: BytesMut,
    /// What no other run of the proxy has.
    pub run: Bytes,
}

impl Proxy {
    /// A connection over which to speak for a client that has connected from `peer`.
    ///
    /// # Errors
    ///
    /// What keeps the proxy from serving the client.
    pub async fn speak_for(&self, peer: &str) -> Result<Spoken, Error> {
        let connector = self.control().connector();
        let mut connection = connector.enter().await?;
        let request = [
            Bytes::from_static(front::COMMAND.as_bytes()),
            peer.to_owned().into(),
        ];
        let answer = time::timeout(BEGIN, connection.exchange(&request)).await;
        match answer.map_err(|late| connector.broken(late.into()))? {
            Ok(BytesFrame::SimpleString(run)) => {
                let (halves, received) = connection.into_inner();
                Ok(Spoken {
                    halves,
                    received,
                    run,
                })
            }
            Ok(BytesFrame::Error(text)) => Err(refusal(&text)),
            Ok(other) => Err(Error::Protocol(format!(
                "a {:?} begins no session",
                other.kind()
            ))),
            Err(error) => Err(connector.broken(error)),
        }
    }

    /// Leaves a value that was sent to the proxy: a command refers to it.
    pub fn leave(&self, value: Upload<impl Pool>, sent: &mut SentValues) {
        let owner = self.sent(hand_over(value));
        let is_new = |owner: &Owner| !sent.0.iter().any(|it| Arc::ptr_eq(&it.0, &owner.0));
        if let Some(owner) = owner.filter(is_new) {
            sent.0.push(owner);
        }
    }

    /// The value that a reply refers to.
    ///
    /// # Errors
    ///
    /// [`Error::Protocol`] if it makes no sense.
    pub fn referred(&self, located: Located) -> Result<LocatedValue, Error> {
        LocatedValue::new(self.clone(), located, None)
    }
}
