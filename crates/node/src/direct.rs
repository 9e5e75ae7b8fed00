//! The direct listener, where other nodes and clients transfer units without going through the
//! proxy.
//!
//! Two nodes authenticate each other with the pool's secret ([`infinicache_wire::direct`]). A
//! client presents a token issued by the proxy ([`infinicache_wire::token`]). Either may then put
//! and get units and nothing else, because only the proxy decides which chunks exist. An
//! unauthenticated connection costs one small buffer for a few seconds, and the number of
//! connections is limited. Some of them are reserved for nodes.

use std::{net::SocketAddr, sync::Arc};

use infinicache_socket::{Listener, Stream};
use infinicache_wire::{
    ByeReason, Decoder, Kind,
    direct::{DirectCall, DirectProof},
};
use tokio::time::timeout;
use tracing::{debug, warn};

use crate::{
    client_slots::ClientSlots,
    handshake::{HANDSHAKE_DEADLINE, HandshakeError, nonce, read, write},
    instance::Instance,
    link::{CLOSE_TIMEOUT, Link, Rights, shut_down},
    listen::{accept_each, connection_limit},
    tokens::Tokens,
    transfer::Transfers,
};

/// Connections for other nodes, of which a pool has at most 500, and for handshakes.
const RESERVED_FOR_NODES: usize = 1024;

/// Serves `listener`. Dropping the future closes all connections.
pub(crate) async fn serve(
    listener: Listener,
    instance: Arc<Instance>,
    transfers: Arc<Transfers>,
    max_clients: Option<usize>,
) {
    let wanted = max_clients.unwrap_or(instance.link_memory.clients);
    let limit = connection_limit(wanted + RESERVED_FOR_NODES, 2);
    let clients = ClientSlots::new(wanted.min(limit - RESERVED_FOR_NODES.min(limit / 4)));
    accept_each(listener, limit, |stream, peer| {
        serve_connection(
            stream,
            peer,
            Arc::clone(&instance),
            Arc::clone(&transfers),
            Arc::clone(&clients),
        )
    })
    .await;
}

async fn serve_connection(
    stream: Stream,
    peer: SocketAddr,
    instance: Arc<Instance>,
    transfers: Arc<Transfers>,
    clients: Arc<ClientSlots>,
) {
    let accepted = timeout(HANDSHAKE_DEADLINE, accept(stream, &instance, clients)).await;
    let mut link = match accepted.unwrap_or(Err(HandshakeError::TimedOut)) {
        Ok(link) => link,
        // The client retries, so one burst would fill the log.
        Err(HandshakeError::TooMany) => {
            let refused = instance.service.counters.refused_peers.inc() + 1;
            if refused.is_power_of_two() {
                warn!(
                    event = "node_busy",
                    refused, "too many clients; further ones wait"
                );
            }
            return;
        }
        Err(error) => {
            instance.service.counters.refused_peers.inc();
            return warn!(%peer, %error, "rejected a direct connection");
        }
    };
    let ended = link.serve(&instance, &transfers).await;
    if ended.is_err() {
        link.abandon();
    }
    debug!(%peer, ?ended, "direct connection closed");
}

/// Authenticates the peer. Returns its link.
async fn accept(
    stream: Stream,
    instance: &Instance,
    clients: Arc<ClientSlots>,
) -> Result<Link, HandshakeError> {
    stream.set_nodelay(true)?;
    let mut stream = instance.links.accept(stream).await?;
    if stream.binding.is_none() && instance.encrypt_links.borrow().is_required() {
        return Err(HandshakeError::Unencrypted);
    }
    let identity = &instance.identity;
    let mut decoder = Decoder::new();
    let first = read(&mut stream, &mut decoder).await?;
    if first.header.kind == Kind::Token {
        let mut tokens = Tokens::new(instance.link_memory.tokens.share());
        tokens.add(&first, identity)?;
        let Some(slot) = clients.take() else {
            write(&mut stream, ByeReason::Busy.to_frame()).await?;
            let _ = timeout(CLOSE_TIMEOUT, shut_down(&mut stream)).await;
            return Err(HandshakeError::TooMany);
        };
        let rights = Rights::Client(tokens, slot);
        return Ok(Link::new(stream, decoder, rights).within(instance));
    }
    let call = DirectCall::from_frame(&first)?;
    let secret = identity.secret.bound_to(stream.binding);
    let answer = call.answer(identity.instance, nonce()?, &secret)?;
    write(&mut stream, answer.to_frame()).await?;
    let seal = DirectProof::from_frame(&read(&mut stream, &mut decoder).await?)?;
    seal.check(&call, &answer, &secret)?;
    let rights = Rights::Peer { epoch: call.epoch };
    Ok(Link::new(stream, decoder, rights).within(instance))
}
