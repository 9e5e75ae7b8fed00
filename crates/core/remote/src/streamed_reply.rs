//! Streams the reply to `IC.READ`, by which the leader relays bytes that are not on the nodes.

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_pages::PageError;
use infinicache_wire::pages::{CHANGED, READ, ReadRequest, UPSTREAM};

use crate::{
    connection::Connection,
    error_reply::{parse_error_reply, redirection},
    leader_client::LeaderClient,
};

/// Converts an error of a request to the leader.
pub(crate) fn page_error(error: Error) -> PageError {
    match redirection(&error) {
        Some(_) => PageError::Interrupted("the leader changed".into()),
        None => error.into(),
    }
}

/// A reply of which a part has been read. It has no timeout, because its source may be slow.
pub(crate) struct StreamedReply {
    pub(crate) leader: LeaderClient,
    /// The connection and its generation, until the reply is complete.
    connection: Option<(Connection, u64)>,
    left: u64,
}

impl StreamedReply {
    /// Sends `request`, and waits until the leader has the first bytes.
    pub(crate) async fn begin(
        leader: LeaderClient,
        key: &Bytes,
        request: &ReadRequest,
    ) -> Result<Self, PageError> {
        let json = serde_json::to_vec(request).expect("plain data serializes to JSON");
        let words = [READ.into(), key.clone(), json.into()];
        let (mut connection, generation) =
            leader.control().check_out().await.map_err(page_error)?;
        let endpoint = leader.control().endpoint();
        let begun = endpoint.unless_stuck(generation, connection.begin_bulk(&words));
        let text = match begun.await.flatten().map_err(broken)? {
            Ok(left) if left == request.range.end - request.range.start => {
                let connection = Some((connection, generation));
                return Ok(Self {
                    leader,
                    connection,
                    left,
                });
            }
            Ok(_) => return Err(PageError::Refused("the leader sent another range".into())),
            Err(text) => text,
        };
        leader.control().check_in(connection, generation);
        Err(match text.split_once(' ') {
            Some((CHANGED, _)) => PageError::Changed,
            Some((UPSTREAM, reason)) => PageError::Unavailable(reason.into()),
            _ => page_error(parse_error_reply(&text)),
        })
    }

    /// Returns the next bytes, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, PageError> {
        let Some((mut connection, generation)) = self.connection.take() else {
            return Ok(None);
        };
        let (control, left) = (self.leader.control(), &mut self.left);
        let reading = async {
            let part = connection.read_part(*left).await?;
            *left -= part.len() as u64;
            if *left == 0 {
                connection.end_bulk().await?;
            }
            Ok(part)
        };
        let part = control.endpoint().unless_stuck(generation, reading).await;
        let part = part.flatten().map_err(broken)?;
        match self.left {
            0 => control.check_in(connection, generation),
            _ => self.connection = Some((connection, generation)),
        }
        Ok(Some(part))
    }
}

fn broken(error: std::io::Error) -> PageError {
    PageError::Interrupted(format!("the connection to the leader broke: {error}"))
}
