//! Sends requests over the native protocol, using the client library as an application would.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use infinicache_client::{Client, ClientOptions, Error, ErrorKind};
use infinicache_remote::Address;

use crate::{
    keys::Keys,
    request::{Failure, Operation, Request, RequestOutcome},
    value::Pattern,
};

/// The client's buffer budget for all values in flight.
const BUDGET: usize = 512 << 20;

/// Connects a single client, which all users share.
///
/// # Errors
///
/// Fails if no proxy can be reached.
pub async fn connect(
    addresses: &[Address],
    users: usize,
    timeout: Duration,
) -> Result<Client, Error> {
    let options = ClientOptions::default()
        .deadline(timeout)
        .budget(BUDGET)
        .connections(users.clamp(16, 1024));
    options.connect(addresses.iter().map(Address::to_url)).await
}

/// Sends `requests` concurrently. Calls `on_result` with the index and outcome as each completes.
pub async fn exchange(
    client: &Client,
    requests: &[Request],
    keys: &Keys,
    pattern: &Pattern,
    mut on_result: impl FnMut(usize, Result<RequestOutcome, Failure>),
) {
    if let [request] = requests {
        return on_result(0, one(client, request, keys, pattern).await);
    }
    let one = async |(index, request)| (index, one(client, request, keys, pattern).await);
    let mut in_flight: FuturesUnordered<_> = requests.iter().enumerate().map(one).collect();
    while let Some((index, outcome)) = in_flight.next().await {
        on_result(index, outcome);
    }
}

async fn one(
    client: &Client,
    request: &Request,
    keys: &Keys,
    pattern: &Pattern,
) -> Result<RequestOutcome, Failure> {
    let name = keys.name(request.key);
    match request.operation {
        Operation::Get => match get(client, &name, request, pattern).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(RequestOutcome::Miss),
            Err(error) => Err(error.into()),
            Ok(outcome) => outcome,
        },
        Operation::Set => {
            let size = request.size.unwrap_or(0);
            let value = pattern.value(request.key, request.version, size);
            client.put(&name, value).await?;
            Ok(RequestOutcome::Stored(size))
        }
        Operation::Delete => {
            client.delete(&name).await?;
            Ok(RequestOutcome::Deleted)
        }
    }
}

async fn get(
    client: &Client,
    name: &[u8],
    request: &Request,
    pattern: &Pattern,
) -> Result<Result<RequestOutcome, Failure>, Error> {
    let mut download = client.open(name).await?;
    let size = download.metadata().size;
    let mut check = request
        .is_verified
        .then(|| pattern.check(request.key, size));
    let mut seen = 0;
    while let Some(piece) = download.try_next().await? {
        seen += piece.len() as u64;
        if let Some(check) = &mut check {
            check.feed(&piece);
        }
    }
    Ok(match check {
        _ if seen != size => Err(Failure::WrongLength),
        _ if request.size.is_some_and(|expected| expected != size) => Err(Failure::WrongLength),
        Some(check) if !check.is_valid() => Err(Failure::WrongBytes),
        _ => Ok(RequestOutcome::Hit(size)),
    })
}
