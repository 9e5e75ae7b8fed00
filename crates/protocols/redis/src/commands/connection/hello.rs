//! ```text
//! HELLO [2 | 3 [AUTH username password] [SETNAME name]]
//! ```
//!
//! Negotiates the protocol version and returns a map of server properties. The new version applies
//! starting with this reply.

use bytes::Bytes;
use infinicache_resp::{self as resp, Protocol};
use redis_protocol::resp2::types::BytesFrame;

use super::{auth, client};
use crate::{
    arguments::{excerpt, word},
    error_reply::{Answer, ErrorReply},
    session::{Client, ServerContext},
    stats::info::REDIS_VERSION,
};

#[derive(Debug, Default)]
struct Hello<'a> {
    protocol: Option<Protocol>,
    user: Option<(&'a Bytes, &'a Bytes)>,
    name: Option<&'a Bytes>,
}

pub(crate) fn run(state: &ServerContext, client: &mut Client, args: &[Bytes]) -> Answer {
    let hello = parse(&args[1..])?;
    if let Some((user, given)) = hello.user {
        auth::check(state, client, &args[0], user, given)?;
    }
    if !client.is_authenticated(state.accounts()) {
        return Err(ErrorReply::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = hello.name {
        client::check_name(name)?;
        client.name = client::detached(name);
    }
    client.protocol = hello.protocol.unwrap_or(client.protocol);
    Ok(server_properties(client))
}

fn parse(args: &[Bytes]) -> Result<Hello<'_>, ErrorReply> {
    let mut hello = Hello::default();
    let Some((version, mut options)) = args.split_first() else {
        return Ok(hello);
    };
    hello.protocol = match resp::integer(version) {
        Some(2) => Some(Protocol::Resp2),
        Some(3) => Some(Protocol::Resp3),
        Some(_) => return Err(ErrorReply::text("NOPROTO unsupported protocol version")),
        None => {
            return Err(ErrorReply::text(
                "ERR Protocol version is not an integer or out of range",
            ));
        }
    };
    while let [option, values @ ..] = options {
        options = match (word(option).as_str(), values) {
            ("AUTH", [user, given, rest @ ..]) => {
                hello.user = Some((user, given));
                rest
            }
            ("SETNAME", [name, rest @ ..]) => {
                hello.name = Some(name);
                rest
            }
            _ => {
                let option = excerpt(option, 128);
                let text = format!("ERR Syntax error in HELLO option '{option}'");
                return Err(ErrorReply::quoting(text));
            }
        };
    }
    Ok(hello)
}

fn server_properties(client: &Client) -> BytesFrame {
    let text = |text: &'static str| BytesFrame::BulkString(text.into());
    BytesFrame::Array(vec![
        text("server"),
        text("redis"),
        text("version"),
        text(REDIS_VERSION),
        text("proto"),
        BytesFrame::Integer(client.protocol as i64),
        text("id"),
        BytesFrame::Integer(client.id as i64),
        text("mode"),
        text("standalone"),
        text("role"),
        text("master"),
        text("modules"),
        BytesFrame::Array(Vec::new()),
    ])
}
