use std::{future::pending, io};

use infinicache_resp::{CLAIM_MAX, ClientMemory, STREAM_THRESHOLD};
use redis_protocol::resp2::types::BytesFrame;
use tokio::io::{
    AsyncReadExt as _, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split,
};

use super::*;

const STALL: Duration = Duration::from_secs(30);

type Local = Connection<ReadHalf<DuplexStream>, WriteHalf<DuplexStream>>;

/// Returns a connection and its peer's end, with `buffer` bytes of capacity between them.
fn pair(buffer: usize) -> (Local, DuplexStream) {
    pair_idle(buffer, None)
}

/// Like [`pair`], with an idle timeout.
fn pair_idle(buffer: usize, idle: Option<Duration>) -> (Local, DuplexStream) {
    let (ours, theirs) = duplex(buffer);
    let (reader, writer) = split(ours);
    let timeouts = Timeouts { stall: STALL, idle };
    (Connection::new(reader, writer, timeouts), theirs)
}

fn set(value: &[u8], options: &str) -> Vec<u8> {
    let mut bytes = format!("*5\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).into_bytes();
    bytes.extend_from_slice(value);
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(options.as_bytes());
    bytes
}

async fn next(connection: &mut Local) -> Command {
    let command = connection.next_command(pending::<()>()).await;
    command.unwrap().expect("a command")
}

const EX: &str = "$2\r\nEX\r\n$1\r\n9\r\n";

#[tokio::test]
async fn large_value_is_streamed_before_its_options() {
    let (mut connection, mut peer) = pair(10_000);
    let value: Vec<u8> = (0..300_000u32).map(|index| index as u8).collect();
    let request = [set(&value, EX), b"PING\r\n".to_vec()].concat();
    let sending = tokio::spawn(async move { peer.write_all(&request).await.map(|()| peer) });

    let command = next(&mut connection).await;
    assert_eq!(
        (&command.args[..], command.large),
        (&["SET".into(), "k".into()][..], Some(300_000))
    );
    let mut received = Vec::new();
    loop {
        let piece = connection.value().read(70_000).await.unwrap();
        assert!(piece.len() == 70_000 || received.len() + piece.len() == value.len());
        if piece.is_empty() {
            break;
        }
        received.extend_from_slice(&piece);
    }
    assert_eq!(received, value);
    assert_eq!(connection.rest().await.unwrap().args, ["EX", "9"]);
    assert_eq!(next(&mut connection).await.args, ["PING"]);
    drop(sending.await.unwrap());
    let next = connection.next_command(pending::<()>()).await;
    assert!(matches!(next, Ok(None)), "{next:?}");
}

#[tokio::test]
async fn large_value_can_be_discarded_at_any_offset() {
    let (mut connection, mut peer) = pair(10_000);
    let value = vec![7; 300_000];
    let sending = tokio::spawn(async move {
        for _ in 0..3 {
            peer.write_all(&set(&value, EX)).await?;
        }
        peer.write_all(b"PING\r\n").await.map(|()| peer)
    });
    for taken in [0, 100_000, 300_000] {
        next(&mut connection).await;
        assert_eq!(connection.value().read(taken).await.unwrap().len(), taken);
        connection.discard_rest().await.unwrap();
    }
    assert_eq!(next(&mut connection).await.args, ["PING"]);
    sending.await.unwrap().unwrap();
}

#[tokio::test]
async fn command_is_buffered_within_memory_limit() {
    let memory = ClientMemory::default();
    let (mut connection, mut peer) = pair(1 << 20);
    connection.limits().memory = memory.clone();
    for length in [STREAM_THRESHOLD + 1, 3_000_000] {
        let request = set(&vec![7; length], EX);
        let (sent, args) = tokio::join!(peer.write_all(&request), async {
            let command = next(&mut connection).await;
            connection.read_all_arguments(command).await.unwrap()
        });
        sent.unwrap();
        let args = args.unwrap();
        assert_eq!((args.len(), args[2].len()), (5, length));
        assert!(
            memory.used() >= length,
            "only {} bytes are claimed",
            memory.used()
        );
    }
    let begun = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${CLAIM_MAX}\r\n");
    peer.write_all(begun.as_bytes()).await.unwrap();
    let command = next(&mut connection).await;
    assert_eq!(connection.read_all_arguments(command).await.unwrap(), None);
    assert_eq!(memory.used(), 0, "a declared length must not claim memory");
}

#[tokio::test]
async fn claim_is_released_by_next_command() {
    let memory = ClientMemory::default();
    let (mut connection, mut peer) = pair(1 << 20);
    connection.limits().memory = memory.clone();
    let requests = [&set(&[7; STREAM_THRESHOLD + 1], EX)[..], b"PING\r\n"].concat();
    peer.write_all(&requests).await.unwrap();
    let command = next(&mut connection).await;
    connection.read_all_arguments(command).await.unwrap();
    assert!(memory.used() > STREAM_THRESHOLD);
    assert_eq!(connection.ready().unwrap().args, ["PING"]);
    assert_eq!(memory.used(), 0);
}

#[tokio::test]
async fn reply_does_not_wait_for_discarded_input() {
    let (mut connection, mut peer) = pair(1_000);
    let begun = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n";
    peer.write_all(begun).await.unwrap();
    next(&mut connection).await;
    connection.discard_rest().await.unwrap();
    connection
        .replies()
        .frame(&BytesFrame::Error("ERR no".into()));
    assert!(connection.flush_if_due(STALL).await.unwrap());
    let mut reply = [0; 9];
    peer.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"-ERR no\r\n");

    let rest = [vec![b'.'; 100_000], b"\r\nPING\r\n".to_vec()].concat();
    let (sent, command) = tokio::join!(peer.write_all(&rest), next(&mut connection));
    sent.unwrap();
    assert_eq!(command.args, ["PING"]);
}

#[tokio::test]
async fn trickled_arguments_share_buffers() {
    const COUNT: usize = 5_000;
    let (mut connection, mut peer) = pair(1);
    let request = format!("*{COUNT}\r\n") + &"$1\r\nk\r\n".repeat(COUNT);
    let (sent, command) = tokio::join!(peer.write_all(request.as_bytes()), next(&mut connection));
    sent.unwrap();
    let places = command.args.iter().map(|arg| arg.as_ptr() as usize);
    let places: Vec<usize> = places.collect();
    let buffers = 1 + places.windows(2).filter(|it| it[1] != it[0] + 7).count();
    assert!(
        buffers <= 5,
        "{buffers} buffers for {} bytes",
        request.len()
    );
}

#[tokio::test(start_paused = true)]
async fn stall_timeout_applies_only_within_a_command() {
    let (mut connection, mut peer) = pair(1_000);
    let day = Duration::from_secs(24 * 60 * 60);
    let idle = time::timeout(day, connection.next_command(pending::<()>())).await;
    assert!(idle.is_err(), "{idle:?}");

    peer.write_all(b"*1\r\n$4\r\nPI").await.unwrap();
    let stalled = connection.next_command(pending::<()>()).await;
    assert!(matches!(stalled, Err(Error::Stalled(STALL))), "{stalled:?}");
}

#[tokio::test(start_paused = true)]
async fn idle_timeout_applies_only_between_commands() {
    const IDLE: Duration = Duration::from_secs(10);
    let (mut connection, mut peer) = pair_idle(1_000, Some(IDLE));
    let begun = time::Instant::now();
    for _ in 0..2 {
        let idle = connection.next_command(pending::<()>()).await;
        assert!(matches!(idle, Err(Error::Idle(IDLE))), "{idle:?}");
    }
    assert_eq!(begun.elapsed(), 2 * IDLE, "the idle timeout should restart");

    peer.write_all(b"PING\r\n*1\r\n$4\r\nPI").await.unwrap();
    let command = connection.next_command(pending::<()>()).await;
    assert_eq!(command.unwrap().unwrap().args, ["PING"]);
    let stalled = connection.next_command(pending::<()>()).await;
    assert!(matches!(stalled, Err(Error::Stalled(STALL))), "{stalled:?}");
}

#[tokio::test(start_paused = true)]
async fn stalled_value_times_out_once() {
    let (mut connection, mut peer) = pair(1_000);
    peer.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\nabc")
        .await
        .unwrap();
    next(&mut connection).await;
    let begun = time::Instant::now();
    let error = connection.value().read(50_000).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert!(connection.value().read(1).await.is_err());
    let discarded = connection.discard_rest().await;
    assert!(
        matches!(discarded, Err(Error::Stalled(STALL))),
        "{discarded:?}"
    );
    assert_eq!(
        begun.elapsed(),
        STALL,
        "the timeout should elapse only once"
    );
}

#[tokio::test(start_paused = true)]
async fn peer_that_does_not_read_times_out() {
    let (mut connection, _peer) = pair(1_000);
    connection
        .replies()
        .frame(&BytesFrame::BulkString(vec![7; 5_000].into()));
    let waits = connection.flush_if_due(Duration::from_millis(50)).await;
    assert!(!waits.unwrap());
    let stalled = connection.flush().await;
    assert!(matches!(stalled, Err(Error::Stalled(STALL))), "{stalled:?}");
}

#[tokio::test]
async fn disconnect_within_a_command_is_an_error() {
    let (mut connection, mut peer) = pair(1_000);
    peer.write_all(b"*1\r\n$4\r\nPI").await.unwrap();
    drop(peer);
    let left = connection.next_command(pending::<()>()).await;
    assert!(matches!(left, Err(Error::Io(_))), "{left:?}");
}

#[tokio::test]
async fn pipelined_replies_are_batched() {
    let (mut connection, mut peer) = pair(1_000);
    peer.write_all(b"PING\r\nPING\r\n").await.unwrap();
    for is_due in [false, true] {
        let command = connection.next_command(pending::<()>()).await;
        assert_eq!(command.unwrap().unwrap().args, ["PING"]);
        connection
            .replies()
            .frame(&BytesFrame::SimpleString("PONG".into()));
        assert_eq!(connection.is_reply_due(), is_due);
    }
    assert!(connection.flush_if_due(STALL).await.unwrap());
    let mut replies = [0; 14];
    peer.read_exact(&mut replies).await.unwrap();
    assert_eq!(&replies, b"+PONG\r\n+PONG\r\n");
}

#[tokio::test]
async fn into_parts_keeps_unparsed_bytes() {
    let (mut connection, mut peer) = pair(1_000);
    peer.write_all(b"IC.LINK\r\nframes").await.unwrap();
    next(&mut connection).await;
    connection
        .replies()
        .frame(&BytesFrame::SimpleString("OK".into()));
    let parts = connection.into_parts().await.unwrap();
    assert_eq!(parts.ahead, "frames");
    let mut reply = [0; 5];
    peer.read_exact(&mut reply).await.unwrap();
    assert_eq!(&reply, b"+OK\r\n");
}

#[tokio::test]
async fn reading_many_arguments_yields_to_other_tasks() {
    let empty = "$0\r\n\r\n".repeat(100_000);
    let request = format!("*100001\r\n$3\r\nDEL\r\n{empty}");
    let timeouts = Timeouts {
        stall: STALL,
        idle: None,
    };
    let mut connection = Connection::new(request.as_bytes(), tokio::io::sink(), timeouts);
    let other = tokio::spawn(async {});
    let command = connection.next_command(pending::<()>()).await.unwrap();
    assert_eq!(command.unwrap().args.len(), 100_001);
    assert!(other.is_finished());
}
