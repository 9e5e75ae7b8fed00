//! Fuzzes the frame decoder: the result must not depend on how the input is split.
//!
//! Nothing may panic. A decoded frame must encode to its original bytes, and requests and replies
//! must round-trip through frames. The decoder's buffer must always have free space, but not much
//! more than one payload.
//!
//! The first input byte sets the size of each piece, and the second the size of the decoder's
//! initial buffer. The input supplies at most [`HEAD`] bytes of each payload and the rest is zeros,
//! so that small inputs reach the code for large payloads.
#![no_main]

use bytes::{BufMut, Bytes, BytesMut};
use infinicache_wire::{
    Decoder, Frame, Header, Kind, MAX_PAYLOAD, Reply, Request, batch,
    decode::READ_AHEAD,
    direct::{DirectAnswer, DirectCall, DirectProof},
    frame::{FrameError, HEADER_LEN},
};
use libfuzzer_sys::fuzz_target;

/// Bytes of each payload that come from the input.
const HEAD: usize = 16;

/// Bytes that the decoder reads beyond an expected payload.
const GLANCE: usize = 512;

/// Maximum stream size: twelve frames of the maximum size.
const MOST: usize = 12 * MAX_PAYLOAD;

fuzz_target!(|data: &[u8]| {
    read_batch(data);
    let [step, start, script @ ..] = data else {
        return;
    };
    let step = match usize::from(*step) {
        small @ ..128 => 1 + small,
        large => (large - 127) * 1_021,
    };
    let stream = stretch(script);
    let (start, later) = stream.split_at(stream.len().min(usize::from(*start) * 67));
    let (frames, end) = decode(start, later, step);

    let mut encoded = Vec::with_capacity(stream.len());
    for frame in &frames {
        encoded.extend_from_slice(&frame.header.encode());
        encoded.extend_from_slice(&frame.payload);
        assert_eq!(frame.header.length as usize, frame.payload.len());
    }
    assert!(stream.starts_with(&encoded));
    let rest = &stream[encoded.len()..];
    match rest.first_chunk().map(Header::decode) {
        Some(Err(error)) => assert_eq!(end, Err(error)),
        Some(Ok(header)) => assert!(rest.len() < HEADER_LEN + header.length as usize),
        None => assert_eq!(end, Ok(())),
    }
    frames.into_iter().for_each(read);
});

/// Expands the input into a stream by padding each payload with zeros.
fn stretch(mut script: &[u8]) -> Vec<u8> {
    let mut stream = Vec::new();
    while stream.len() < MOST
        && let Some((head, after)) = script.split_first_chunk::<HEADER_LEN>()
        && let Ok(header) = Header::decode(head)
    {
        let length = header.length as usize;
        let (payload, after) = after.split_at(length.min(HEAD).min(after.len()));
        stream.extend_from_slice(head);
        stream.extend_from_slice(payload);
        stream.resize(stream.len() + length - payload.len(), 0);
        script = after;
    }
    stream.extend_from_slice(script);
    stream
}

/// Decodes the buffered bytes `start`, then `later` in pieces. Returns the frames and any error.
fn decode(start: &[u8], mut later: &[u8], step: usize) -> (Vec<Frame>, Result<(), FrameError>) {
    let mut decoder = Decoder::starting_with(BytesMut::from(start));
    let mut frames = Vec::new();
    loop {
        match decoder.decode() {
            Ok(Some(frame)) => frames.push(frame),
            Ok(None) if later.is_empty() => return (frames, Ok(())),
            Ok(None) => {
                // For every second frame, hint that its payload is as long as the previous one.
                let last = frames.last().filter(|_| frames.len() % 2 == 1);
                let expected = last.map_or(0, |it| it.payload.len());
                decoder.expect(expected);
                let mut buffer = decoder.buffer();
                let room = buffer.remaining_mut();
                let most = MAX_PAYLOAD.max(READ_AHEAD);
                assert!((1..=most.max(HEADER_LEN + expected + GLANCE)).contains(&room));
                let (piece, after) = later.split_at(step.min(later.len()).min(room));
                buffer.put(piece);
                later = after;
            }
            Err(error) => return (frames, Err(error)),
        }
    }
}

/// Checks that a batch with this payload executes only what a batch may hold.
fn read_batch(payload: &[u8]) {
    let payload = Bytes::copy_from_slice(&payload[..payload.len().min(MAX_PAYLOAD)]);
    let frame = Frame::new(Header::of(Kind::Batch), payload);
    let member = frame.header.member;
    let _ = batch::answer(frame, |request| {
        assert!(batch::can_hold(&request.into_frame(1, member).header));
        Reply::DONE
    });
}

/// Checks that the message in a frame round-trips.
fn read(frame: Frame) {
    let Header { id, member, .. } = frame.header;
    if let Ok(request) = Request::from_frame(frame.clone()) {
        let again = request.clone().into_frame(id, member);
        assert_eq!(again.header.kind, request.kind());
        assert_eq!(again.payload.len(), request.payload_len());
        assert_eq!(Request::from_frame(again), Ok(request));
    }
    if let Ok(call) = DirectCall::from_frame(&frame) {
        assert_eq!(DirectCall::from_frame(&call.to_frame()), Ok(call));
    }
    let _ = (
        DirectAnswer::from_frame(&frame),
        DirectProof::from_frame(&frame),
    );
    if let Ok(reply) = Reply::from_frame(frame) {
        assert_eq!(Reply::from_frame(reply.clone().into_frame(id)), Ok(reply));
    }
}
