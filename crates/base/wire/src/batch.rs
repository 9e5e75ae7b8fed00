//! A frame that carries several small requests from the leader to a node, which answers them with one reply.
//!
//! ```text
//! request   Batch header | Free header | Store header, payload | Finish header, payload | ...
//! reply     Reply header | one status byte for each request whose ID is not NO_REPLY_ID
//! ```
//!
//! The node executes the requests in order, and each has its own result. Only a leader of release 0.4.0 sends
//! batches, to a node that accepts them in its [`Hello`](crate::handshake::Hello).

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{
    Frame, Header, Kind, Reply, Request,
    footprint::SHARED_PAGES_MAX,
    frame::{FrameError, HEADER_LEN, NO_REPLY_ID},
};

/// Returns whether a request may be in a batch: its reply is only a status, and a node keeps no reference to its
/// payload, which would keep the whole batch in memory.
pub fn can_hold(header: &Header) -> bool {
    let kinds = [
        Kind::Store,
        Kind::Finish,
        Kind::Delete,
        Kind::Free,
        Kind::Expire,
    ];
    kinds.contains(&header.kind) && u64::from(header.length) <= SHARED_PAGES_MAX
}

/// Returns the batch of `frames`, without an ID, as such a leader sends it.
///
/// # Panics
///
/// If they do not fit in a frame.
pub fn pack(frames: &[Frame]) -> Frame {
    let mut payload = BytesMut::new();
    for frame in frames {
        payload.put_slice(&frame.header.encode());
        payload.put_slice(&frame.payload);
    }
    Frame::new(Header::of(Kind::Batch), payload.freeze())
}

/// Calls `execute` with each request of `batch`, and returns the reply to all.
///
/// # Errors
///
/// Fails at the first request that is invalid or may not be in a batch. Those before it have been executed.
pub fn answer(
    batch: Frame,
    mut execute: impl FnMut(Request) -> Reply,
) -> Result<Frame, FrameError> {
    let malformed = FrameError::Malformed(Kind::Batch);
    let mut rest = batch.payload;
    let mut statuses = Vec::new();
    while !rest.is_empty() {
        let header = Header::decode(rest.first_chunk().ok_or(malformed)?)?;
        rest.advance(HEADER_LEN);
        let length = header.length as usize;
        if !can_hold(&header) || length > rest.len() {
            return Err(malformed);
        }
        let payload = rest.split_to(length);
        let reply = execute(Request::from_frame(Frame { header, payload })?);
        if header.id != NO_REPLY_ID {
            statuses.push(reply.status() as u8);
        }
    }
    let bytes = Bytes::from(statuses);
    Ok(Reply::Done { bytes, checksum: 0 }.into_frame(batch.header.id))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::{ChunkId, MemberId, WriteId};

    fn finish(units: u32, label: Vec<u8>) -> Request {
        let write = WriteId {
            epoch: 1,
            sequence: 2,
        };
        Request::Finish {
            chunk: ChunkId { write, index: 3 },
            units,
            label: label.into(),
        }
    }

    fn result(request: &Request) -> Reply {
        match request {
            Request::Finish { units: 0, .. } => Reply::Full,
            Request::Finish { units: 1, .. } => Reply::Incomplete,
            _ => Reply::DONE,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn each_request_runs_in_order_and_gets_its_own_reply(
            entries in prop::collection::vec((0..2u32, 0..3u32, prop::collection::vec(any::<u8>(), 0..80)), 0..20),
        ) {
            let sent = Vec::from_iter(entries.into_iter().map(|(id, units, label)| (id, finish(units, label))));
            let frames = Vec::from_iter(sent.iter().map(|(id, request)| request.clone().into_frame(*id, MemberId(1))));
            let mut executed = Vec::new();
            let reply = answer(pack(&frames), |request| result(executed.push_mut(request))).unwrap();
            prop_assert!(executed.iter().eq(sent.iter().map(|(_, request)| request)));
            let answered = sent.iter().filter(|(id, _)| *id != NO_REPLY_ID).map(|(_, request)| result(request));
            let statuses = Vec::from_iter(answered.map(|reply| reply.status() as u8));
            prop_assert_eq!(reply.payload, statuses);
        }

        #[test]
        fn truncated_request_is_not_executed(label in prop::collection::vec(any::<u8>(), 0..80), cut in 1..HEADER_LEN) {
            let frame = finish(1, label).into_frame(1, MemberId(1));
            let whole = pack(&[frame.clone(), frame]);
            let batch = Frame::new(whole.header, whole.payload.slice(..whole.payload.len() - cut));
            let mut executed = 0;
            let answered = answer(batch, |_| { executed += 1; Reply::DONE });
            prop_assert_eq!((answered, executed), (Err(FrameError::Malformed(Kind::Batch)), 1));
        }
    }

    #[test]
    fn batch_holds_neither_a_batch_nor_a_long_label_nor_a_read() {
        let long = finish(1, vec![0; SHARED_PAGES_MAX as usize + 1]);
        let frames = [long, Request::ReadState].map(|request| request.into_frame(1, MemberId(1)));
        for frame in frames.into_iter().chain([pack(&[])]) {
            let answered = answer(pack(&[frame]), |request| panic!("executed {request:?}"));
            assert_eq!(answered, Err(FrameError::Malformed(Kind::Batch)));
        }
    }
}
