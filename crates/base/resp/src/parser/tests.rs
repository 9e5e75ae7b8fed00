use proptest::prelude::*;
use redis_protocol::resp2::{decode::decode_bytes, encode::extend_encode, types::BytesFrame};

use super::*;
use crate::ClientMemory;

/// A command with all of its arguments, large ones included.
type Args = Vec<Bytes>;

/// Parses `bytes` in pieces of `step` bytes, consuming large arguments as a reader would.
fn parse_all(bytes: &[u8], step: usize) -> Result<(Vec<Args>, Parser), ProtocolError> {
    let mut parser = Parser::default();
    let mut input = BytesMut::new();
    let mut pieces = bytes.chunks(step.max(1));
    let (mut commands, mut args) = (Vec::new(), Vec::new());
    let mut large = BytesMut::new();
    loop {
        let here = parser.large().min(input.len() as u64) as usize;
        large.extend_from_slice(&input.split_to(here));
        parser.consume(here);
        match parser.parse(&mut input)? {
            Some(command) => {
                if !large.is_empty() {
                    args.push(large.split().freeze());
                }
                args.extend(command.args);
                if command.large.is_none() {
                    assert_eq!(args.len(), command.count);
                    commands.push(std::mem::take(&mut args));
                }
            }
            None => match pieces.next() {
                Some(piece) => input.extend_from_slice(piece),
                None => return Ok((commands, parser)),
            },
        }
    }
}

fn arg() -> impl Strategy<Value = Bytes> {
    let length = prop_oneof![
        8 => 0..40usize,
        1 => STREAM_THRESHOLD - 2..STREAM_THRESHOLD + 3,
    ];
    (length, any::<u8>()).prop_map(|(length, fill)| vec![fill; length].into())
}

fn command() -> impl Strategy<Value = Args> {
    prop::collection::vec(arg(), 1..8)
}

/// Returns the request as a `redis-protocol` frame.
fn frame(args: &[Bytes]) -> BytesFrame {
    BytesFrame::Array(args.iter().cloned().map(BytesFrame::BulkString).collect())
}

fn encode(commands: &[Args]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for args in commands {
        extend_encode(&mut bytes, &frame(args), false).unwrap();
    }
    bytes.to_vec()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn parser_agrees_with_redis_protocol(
        commands in prop::collection::vec(command(), 0..6),
        step in prop_oneof![1..64usize, 60_000..200_000usize],
    ) {
        let bytes = encode(&commands);
        let (parsed, parser) = parse_all(&bytes, step).unwrap();
        prop_assert!(parser.is_between_commands());

        let mut rest = Bytes::from(bytes);
        for args in &parsed {
            let (decoded, length) = decode_bytes(&rest).unwrap().unwrap();
            prop_assert_eq!(frame(args), decoded);
            rest.advance(length);
        }
        prop_assert!(rest.is_empty());
    }

    #[test]
    fn truncated_stream_omits_last_command(
        commands in prop::collection::vec(command(), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        let bytes = encode(&commands);
        let (parsed, _) = parse_all(&bytes[..cut.index(bytes.len())], 1_000).unwrap();
        prop_assert!(parsed.len() < commands.len());
        prop_assert_eq!(&parsed[..], &commands[..parsed.len()]);
    }

    #[test]
    fn command_can_be_discarded_at_any_offset(
        mut args in command(),
        large in 0..8usize,
        taken in any::<prop::sample::Index>(),
        step in 1..100_000usize,
    ) {
        args.insert(large.min(args.len()), vec![b'$'; STREAM_THRESHOLD + 10].into());
        let next = vec![Bytes::from_static(b"PING")];
        let mut input = BytesMut::from(&encode(&[args, next.clone()])[..]);
        let mut parser = Parser::default();
        let stopped = parser.parse(&mut input).unwrap().unwrap();
        let taken = taken.index(stopped.large.unwrap() as usize + 1);
        input.advance(taken);
        parser.consume(taken);

        let rest = input.split();
        let mut pieces = rest.chunks(step);
        while !parser.discard(&mut input).unwrap() {
            input.extend_from_slice(pieces.next().unwrap());
        }
        pieces.for_each(|piece| input.extend_from_slice(piece));
        prop_assert_eq!(parser.parse(&mut input).unwrap().unwrap().args, next);
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(prop_oneof![any::<u8>(), prop::sample::select(b"*$-\r\n0123456789\"'\\x ".to_vec())], 0..256),
        step in 1..64usize,
    ) {
        let _ = parse_all(&bytes, step);
    }
}

#[test]
fn truncated_small_command_is_incomplete() {
    for bytes in [
        &b"*2\r\n$3\r\nGET\r\n$10\r\n0123456789\r\n"[..],
        b"GET \"a b\"\r\n",
        b"PING\n",
    ] {
        for end in 0..bytes.len() {
            let (commands, _) = parse_all(&bytes[..end], 1).unwrap();
            assert!(commands.is_empty(), "{end} bytes gave {commands:?}");
        }
        assert_eq!(parse_all(bytes, 1).unwrap().0.len(), 1);
    }
}

#[test]
fn parser_stops_before_large_argument() {
    let mut parser = Parser::default();
    let mut input = BytesMut::from("*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$9223372036854775807\r\nvalue");
    let command = parser.parse(&mut input).unwrap().unwrap();
    assert_eq!(command.args, ["SET", "k"]);
    assert_eq!(command.count, 5);
    assert_eq!(command.large, Some(i64::MAX as u64));
    assert_eq!(parser.large(), i64::MAX as u64);
    assert_eq!(input, "value");
    assert!(matches!(parser.parse(&mut input), Ok(None)));
    assert_eq!(input, "value");
}

#[test]
fn invalid_lengths_are_rejected_before_allocation() {
    for (hostile, expected) in [
        ("*1048577\r\n", ProtocolError::InvalidCount),
        ("*99999999999999999999\r\n", ProtocolError::InvalidCount),
        ("*01\r\n", ProtocolError::InvalidCount),
        ("*1\r\n$-1\r\n", ProtocolError::InvalidLength),
        (
            "*1\r\n$18446744073709551615\r\n",
            ProtocolError::InvalidLength,
        ),
        ("*1\r\n$+1\r\n", ProtocolError::InvalidLength),
        ("*1\r\n:1\r\n", ProtocolError::NotABulkString(':')),
        ("*1\r\n$1\r\nabc", ProtocolError::NoLineEnd),
        ("*1\rx", ProtocolError::NoLineEnd),
    ] {
        let result = parse_all(hostile.as_bytes(), 100).map(|(commands, _)| commands);
        assert_eq!(result, Err(expected), "{hostile:?}");
    }
}

#[test]
fn large_argument_count_is_not_preallocated() {
    let (_, parser) = parse_all(b"*1048576\r\n$1\r\na\r\n", 100).unwrap();
    assert!(parser.args.capacity() < 100);
}

#[test]
fn overlong_line_is_rejected() {
    for (start, expected) in [
        ("", ProtocolError::InlineTooLong),
        ("*", ProtocolError::CountTooLong),
        ("*1\r\n$", ProtocolError::LengthTooLong),
    ] {
        let line = start.to_owned() + &"1".repeat(MAX_LINE + 1);
        let result = parse_all(line.as_bytes(), 1_000).map(|(commands, _)| commands);
        assert_eq!(result, Err(expected), "{start:?}");
    }
}

#[test]
fn buffering_stops_at_total_size_limit() {
    let many: Args = vec![vec![b'k'; 1_000].into(); 5_000];
    let mut input = BytesMut::from(&encode(&[many])[..]);
    let mut parser = Parser::default();
    let command = parser.parse(&mut input).unwrap().unwrap();
    assert_eq!(command.large, Some(1_000));
    assert!(cost(&command.args) <= MAX_BUFFERED);
    assert!(parser.discard(&mut input).unwrap());
    assert!(input.is_empty() && parser.is_between_commands());
}

#[test]
fn empty_requests_are_ignored() {
    let (commands, _) = parse_all(b"\r\n\n  \r\n*0\r\n*-1\r\nPING\r\n", 3).unwrap();
    assert_eq!(commands, [["PING"]]);
}

#[test]
fn unauthenticated_peer_has_lower_limits() {
    for (request, refused) in [
        ("*10\r\n$16384\r\n", None),
        ("*11\r\n", Some(ProtocolError::UnauthenticatedCount)),
        (
            "*2\r\n$16385\r\n",
            Some(ProtocolError::UnauthenticatedLength),
        ),
    ] {
        let mut parser = Parser::default();
        parser.limits.is_unauthenticated = true;
        let parsed = parser.parse(&mut request.into());
        assert_eq!(parsed.err(), refused, "{request:?}");
    }
}

#[test]
fn argument_is_streamed_when_memory_is_exhausted() {
    let memory = ClientMemory::default();
    let all: Vec<MemoryClaim> = std::iter::repeat_with(|| {
        let mut claim = MemoryClaim::default();
        claim.grow_to(&memory, 80 << 10).then_some(claim)
    })
    .map_while(|claim| claim)
    .collect();
    let parse = |length: usize| {
        let mut parser = Parser::default();
        parser.limits.memory = memory.clone();
        let set: Args = vec!["SET".into(), "k".into(), vec![7; length].into()];
        let command = parser.parse(&mut BytesMut::from(&encode(&[set])[..]));
        command.unwrap().unwrap().large
    };
    assert_eq!((parse(1_000), parse(50_000)), (None, Some(50_000)));
    drop(all);
    assert_eq!(parse(50_000), None);
}

#[test]
fn references_are_accepted_only_if_allowed() {
    let request = "*4\r\n$3\r\nSET\r\n$1\r\nk\r\n@70000 7-42\r\n\r\n$2\r\nNX\r\nPING\r\n";
    let mut input = BytesMut::from(request);
    let refused = Parser::default().parse(&mut input).map(|_| ());
    assert_eq!(refused, Err(ProtocolError::NotABulkString('@')));

    for is_taken in [true, false] {
        let mut parser = Parser::default();
        parser.limits.allows_references = true;
        let mut input = BytesMut::from(request);
        let command = parser.parse(&mut input).unwrap().unwrap();
        assert_eq!(
            (&command.args[..], command.large),
            (&["SET".into(), "k".into()][..], Some(70_000))
        );
        assert_eq!(command.reference.unwrap(), "7-42");
        assert_eq!(parser.large(), 0, "a reference has no bytes in the stream");
        if is_taken {
            let rest = parser.parse(&mut input).unwrap().unwrap();
            assert_eq!((rest.args, rest.large), (vec!["NX".into()], None));
        } else {
            assert!(parser.discard(&mut input).unwrap());
        }
        assert_eq!(parser.discarded_references.is_empty(), is_taken);
        assert_eq!(parser.parse(&mut input).unwrap().unwrap().args, ["PING"]);
    }
}
