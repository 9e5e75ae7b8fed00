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
    Decoder, Kind,
    direct::{DirectCall, DirectProof},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tracing::{debug, warn};

use crate::{
    handshake::{HANDSHAKE_DEADLINE, HandshakeError, nonce, read, write},
    instance::Instance,
    link::{Link, Rights},
    listen::{accept_each, connection_limit},
    tokens::Tokens,
    transfer::Transfers,
};

/// Maximum number of open connections.
const MAX_CONNECTIONS: usize = 576;

/// Connections reserved for nodes. Client connections are closed after being idle for a while.
const RESERVED_FOR_NODES: usize = 64;

/// Serves `listener`. Dropping the future closes all connections.
pub(crate) async fn serve(listener: Listener, instance: Arc<Instance>, transfers: Arc<Transfers>) {
    let limit = connection_limit(MAX_CONNECTIONS, 2);
    let clients = Arc::new(Semaphore::new(limit - RESERVED_FOR_NODES.min(limit / 4)));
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
    clients: Arc<Semaphore>,
) {
    let accepted = timeout(HANDSHAKE_DEADLINE, accept(stream, &instance, clients)).await;
    let (link, _slot) = match accepted.unwrap_or(Err(HandshakeError::TimedOut)) {
        Ok(link) => link,
        Err(error) => {
            instance.service.counters.refused_peers.inc();
            return warn!(%peer, %error, "rejected a direct connection");
        }
    };
    let ended = link.serve(&instance, &transfers).await;
    debug!(%peer, ?ended, "direct connection closed");
}

/// Authenticates the peer. Returns its link and, for a client, its connection permit.
async fn accept(
    stream: Stream,
    instance: &Instance,
    clients: Arc<Semaphore>,
) -> Result<(Link, Option<OwnedSemaphorePermit>), HandshakeError> {
    stream.set_nodelay(true)?;
    let mut stream = instance.links.accept(stream).await?;
    if stream.binding.is_none() && instance.encrypt_links.borrow().is_required() {
        return Err(HandshakeError::Unencrypted);
    }
    let identity = &instance.identity;
    let mut decoder = Decoder::new();
    let first = read(&mut stream, &mut decoder).await?;
    if first.header.kind == Kind::Token {
        let slot = clients.try_acquire_owned();
        let slot = slot.map_err(|_| HandshakeError::TooMany)?;
        let mut tokens = Tokens::default();
        tokens.add(&first, identity)?;
        let link = Link::new(stream, decoder, Rights::Client(tokens));
        return Ok((link, Some(slot)));
    }
    let call = DirectCall::from_frame(&first)?;
    let secret = identity.secret.bound_to(stream.binding);
    let answer = call.answer(identity.instance, nonce()?, &secret)?;
    write(&mut stream, answer.to_frame()).await?;
    let seal = DirectProof::from_frame(&read(&mut stream, &mut decoder).await?)?;
    seal.check(&call, &answer, &secret)?;
    let rights = Rights::Peer { epoch: call.epoch };
    Ok((Link::new(stream, decoder, rights), None))
}
