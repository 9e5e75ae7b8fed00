//! ```text
//! RESET
//! ```
//!
//! The connection is as it was when it was accepted: its client has to authenticate again, and has
//! no name. What it told of its library stays.

use bytes::Bytes;
use infinicache_cache::{Database, Keyspace};
use infinicache_resp::Protocol;
use redis_protocol::resp2::types::BytesFrame;

use crate::session::{Client, ServerContext};

pub(crate) fn run(
    state: &ServerContext,
    keyspace: &mut Keyspace,
    client: &mut Client,
) -> BytesFrame {
    *keyspace = keyspace.select(Database::default());
    client.protocol = Protocol::default();
    client.name = Bytes::new();
    client.account = state.accounts().default_account().clone();
    client.is_known = client.account.needs_no_password();
    BytesFrame::SimpleString("RESET".into())
}
