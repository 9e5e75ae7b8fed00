//! Stores a small object in a backlog with a [ticket](infinicache_wire::ticket), whose commit reserves the room.
//!
//! If there is none at once, the write has no effect, and is repeated with a [reservation](super::reservation).

use futures_util::{StreamExt, stream};
use infinicache_engine::Error;
use infinicache_http::ShortBody;
use infinicache_wire::write_back::UNFLUSHED;

use crate::{
    call::Call,
    direct,
    error::Result,
    metadata::Metadata,
    payload::digest::Content,
    writes::{
        destination::Destination,
        write::{self, Attempt, Stored},
        write_back,
    },
};

/// The holder of a write's ticket.
pub(crate) enum Holder {
    /// The client, which has sent the units itself.
    Client,
    /// This gateway, which has the memory for the body.
    Gateway(ShortBody),
}

/// Returns who has a ticket for the request's object of `size` bytes, if it is written back.
pub(crate) fn holder(
    call: &Call,
    destination: &Destination,
    size: Option<u64>,
) -> Result<Option<Holder>> {
    let (Some(key), Some(size)) = (destination.key_to_write_back(call)?, size) else {
        return Ok(None);
    };
    if direct::is_requested(call) {
        return Ok(direct::has_ticket(call).then_some(Holder::Client));
    }
    let store = &call.services.objects;
    if !store
        .leader()
        .has_backlog_ticket(&call.bucket.name, &key.stored_key, size)
    {
        return Ok(None);
    }
    Ok(store.reserve_short_body(size).map(Holder::Gateway))
}

/// Stores the request's object. `destination` has not been admitted.
pub(crate) async fn put(
    call: &Call,
    destination: Destination,
    holder: Holder,
    mut content: Content,
) -> Result<Stored> {
    let metadata = write::metadata(call)?;
    let mut unflushed = metadata.clone();
    unflushed.add(UNFLUSHED, write_back::order(call));
    let Holder::Gateway(body) = holder else {
        return commit_for_client(call, content, unflushed).await;
    };
    let store = &call.services.objects;
    let size = content.length.unwrap_or(0);
    // Before the body is read, which invites the client to send it.
    write::check_size(store, size).await?;
    let options = write::options(call).await?;
    let value = body.read(content.stream).await.map_err(Error::Io)?;
    let digests = content.digests.get()?;
    unflushed.add_digests(&digests);
    let key = call.stored_key();
    let putting = store.leader().put_in_backlog(
        &call.bucket.name,
        &key,
        value.clone(),
        unflushed.to_attributes()?,
        &options,
    );
    match putting.await {
        Ok(outcome) => {
            let stored = outcome
                .map(|(version, is_safe)| Stored::in_cache(digests, version).known_safe(is_safe));
            write::acknowledge(call, stored).await
        }
        Err(Error::NoWrite) => {
            content.stream = stream::iter([Ok(value)]).boxed();
            let destination = destination.admit_received(call, size).await?;
            Box::pin(write::object(call, destination, content, metadata, Ok)).await
        }
        Err(error) => Err(write::explain(call, error).await),
    }
}

async fn commit_for_client(call: &Call, content: Content, metadata: Metadata) -> Result<Stored> {
    if content.direct.is_none() {
        return Err(direct::needs_bytes());
    }
    let options = write::options(call).await?;
    let key = call.stored_key();
    match write::send(call, &call.services.objects, &key, content).await? {
        Attempt::Sent(sent) => {
            let stored = sent.commit(call, metadata, Ok, &options).await?;
            write::acknowledge(call, stored).await
        }
        Attempt::NoRoom(_) => Err(direct::needs_bytes()),
    }
}
