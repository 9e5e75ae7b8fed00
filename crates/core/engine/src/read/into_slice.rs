//! Reads a range of a value into the caller's buffer.
//!
//! The destination of every byte is known, so stripes need not finish in order, and each unit is
//! copied right after its verification, while it is in the CPU cache.

use std::{mem, ops::Range, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time;

use super::{
    fetch::Fetch,
    memory::{reserve, stripe_memory, stripes_in_flight},
};
use crate::{
    budget::Reservation,
    error::Error,
    pool::{Holders, Pool},
};

/// Fills `buffer` with the value from `offset`, and returns the number of bytes read. That is less
/// than the buffer's length only if the value ends first. Bypasses the hot cache.
///
/// # Errors
///
/// See [`fetch`](super::fetch()). Also fails with [`Error::TimedOut`] if no stripe completes within
/// `timeout`. The buffer may then be partly overwritten.
pub async fn read_into<P: Pool>(
    pool: &P,
    found: &P::Value,
    offset: u64,
    buffer: &mut [u8],
    timeout: Duration,
) -> Result<usize, Error> {
    let geometry = found.geometry();
    // No stripe waits for the caller here. More in flight gain nothing, and overflow the queue of a
    // slow link.
    let most = stripes_in_flight(&geometry) - 1;
    let length = (geometry.size().saturating_sub(offset)).min(buffer.len() as u64);
    let mut stripes = geometry.stripes_of(offset..offset + length);
    let (mut rest, mut reading) = (&mut buffer[..length as usize], FuturesUnordered::new());
    let bytes = stripe_memory(&geometry);
    loop {
        while reading.len() < most && !stripes.is_empty() {
            let memory = match pool.budget().reserve_spare(bytes) {
                Some(memory) => memory,
                None if reading.is_empty() => {
                    let reserved = time::timeout(timeout, reserve(pool.budget(), bytes)).await;
                    reserved.map_err(|_| Error::TimedOut("waiting for buffer memory".into()))??
                }
                None => break,
            };
            let stripe = stripes.start;
            stripes.start += 1;
            let start = offset.saturating_sub(geometry.stripe_offset(stripe)) as usize;
            let part = rest.len().min(geometry.stripe_len(stripe) - start);
            let destination;
            (destination, rest) = mem::take(&mut rest).split_at_mut(part);
            let range = start..start + part;
            reading.push(read_stripe(pool, found, stripe, range, destination, memory));
        }
        let timed_out = |_| Error::TimedOut("no data received from the nodes".into());
        match time::timeout(timeout, reading.next())
            .await
            .map_err(timed_out)?
        {
            Some(result) => result?,
            None => return Ok(length as usize),
        }
    }
}

/// Copies `range` of a stripe to `destination`, which has the same length.
async fn read_stripe<P: Pool>(
    pool: &P,
    found: &P::Value,
    stripe: u32,
    range: Range<usize>,
    mut destination: &mut [u8],
    _memory: Reservation,
) -> Result<(), Error> {
    let (mut fetch, covered) = Fetch::of_range(pool, found, stripe, &range);
    let mut skip = range.start - covered.start;
    while !destination.is_empty() {
        for unit in fetch.next().await? {
            let source = &unit[mem::take(&mut skip)..];
            let (length, filled) = (
                source.len().min(destination.len()),
                mem::take(&mut destination),
            );
            filled[..length].copy_from_slice(&source[..length]);
            destination = &mut filled[length..];
        }
    }
    Ok(())
}
