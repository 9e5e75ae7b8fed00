//! Runs `IC.READ`, by which the leader relays a parked value or an origin's object.

use bytes::Bytes;
use infinicache_cache::Keyspace;
use infinicache_wire::pages::ReadRequest;

use crate::{
    arguments::key,
    dispatch::outcome::{Outcome, ToSend},
    error_reply::ErrorReply,
    value::read::Reading,
};

/// ```text
/// IC.READ key request
/// ```
///
/// Returns a range of one version of the value. See [`infinicache_wire::pages`].
pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Result<Outcome, ErrorReply> {
    let request: ReadRequest = serde_json::from_slice(&args[2]).map_err(|_| ErrorReply::SYNTAX)?;
    match keyspace.read_version(key(&args[1])?, &request).await {
        Ok(reader) => Ok(Outcome::Value {
            value: ToSend::Begun(Reading::Stream(reader)),
            moved: 0,
            hit: None,
        }),
        Err(error) => Err(error.into()),
    }
}
