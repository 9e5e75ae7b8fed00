//! Tests that pipelined commands, which may run in batches, behave as if run one at a time.

use bytes::Buf;
use infinicache_connection::Connection;
use proptest::prelude::*;
use redis_protocol::resp2::types::BytesFrame;
use tokio::io::{AsyncWriteExt, duplex, split};
use tokio_util::sync::CancellationToken;

use super::harness::{Running, bulk, error, request, simple};
use crate::{ServerConfig, dispatch::dispatch, fixture::Sizes, session::RedisSession};

/// Sends `requests` in one pipeline. Returns the replies and the numbers of hits and misses.
async fn answers(requests: &[Vec<&[u8]>], hot_cache: u64) -> (Vec<BytesFrame>, (u64, u64)) {
    let server = Running::with_sizes(Sizes {
        small_value: 1_000,
        hot_cache,
        ..Sizes::default()
    })
    .await;
    let mut peer = server.connect().await;
    let bytes: Vec<u8> = requests.iter().flat_map(|args| request(args)).collect();
    peer.send(&bytes).await;
    let mut answers = Vec::new();
    for _ in requests {
        answers.push(peer.reply().await.expect("the connection should stay open"));
    }
    peer.until_closed_after_quit().await;
    server.until_no_clients().await;
    let figures = server.state.observer.stats();
    (answers, (figures.hits_total, figures.misses_total))
}

/// Returns the replies, hits and misses that running `requests` sequentially would produce.
fn expected(requests: &[Vec<&[u8]>]) -> (Vec<BytesFrame>, (u64, u64)) {
    let mut values = std::collections::HashMap::<Vec<u8>, Vec<u8>>::new();
    let mut reads = (0, 0);
    let answer = |args: &Vec<&[u8]>| match (args[0], args.len()) {
        (b"GET", _) => match values.get(args[1]) {
            Some(value) => {
                reads.0 += 1;
                bulk(value.clone())
            }
            None => {
                reads.1 += 1;
                BytesFrame::Null
            }
        },
        (b"GETRANGE", _) => match values.get(args[1]) {
            Some(value) => {
                reads.0 += 1;
                bulk(&value[value.len().min(1)..value.len().min(9)])
            }
            None => {
                reads.1 += 1;
                bulk("")
            }
        },
        (b"SET", 4) if args[3] == b"GET" => {
            let before = values.insert(args[1].to_vec(), args[2].to_vec());
            before.map_or(BytesFrame::Null, bulk)
        }
        (b"SET", 4) if values.contains_key(args[1]) => BytesFrame::Null,
        (b"SET", _) => {
            values.insert(args[1].to_vec(), args[2].to_vec());
            simple("OK")
        }
        (b"STRLEN", _) => BytesFrame::Integer(values.get(args[1]).map_or(0, |it| it.len() as i64)),
        _ => error("ERR wrong number of arguments for 'del' command"),
    };
    let answers = requests.iter().map(answer).collect();
    (answers, reads)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pipeline_matches_sequential_execution(
        // The values are empty, small or large.
        script in prop::collection::vec((0..8u8, 0..4usize, 0..5usize), 1..150),
        hot_cache in prop::sample::select(vec![0, 1 << 20]),
    ) {
        let keys: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
        let values: Vec<Vec<u8>> = [0, 1, 99, 700, 2_000]
            .map(|length| (0..length).map(|at| (at % 251) as u8).collect())
            .into();
        let requests: Vec<Vec<&[u8]>> = script
            .into_iter()
            .map(|(verb, key, value)| match verb {
                0 | 1 => vec![&b"GET"[..], keys[key]],
                2 | 3 => vec![&b"SET"[..], keys[key], &values[value]],
                4 => vec![&b"SET"[..], keys[key], &values[value], b"NX"],
                5 => vec![&b"SET"[..], keys[key], &values[value], b"GET"],
                6 => vec![&b"GETRANGE"[..], keys[key], b"1", b"8"],
                _ if value == 0 => vec![&b"DEL"[..]],
                _ => vec![&b"STRLEN"[..], keys[key]],
            })
            .collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let answered = runtime.block_on(answers(&requests, hot_cache));
        prop_assert_eq!(answered, expected(&requests));
    }
}

#[tokio::test]
async fn arrived_writes_run_as_one_batch_that_does_not_wait_for_a_later_value() {
    for size in [1 << 10, 50 << 10, 200 << 10] {
        let server = Running::start().await;
        let (ours, mut theirs) = duplex(8 << 20);
        let (reader, writer) = split(ours);
        let connection = Connection::new(reader, writer, ServerConfig::default().timeouts);
        let (state, end) = (server.state.clone(), CancellationToken::new());
        let mut session = RedisSession::new(state, connection, String::new(), String::new(), end);
        let set = |key: u8| request(&[b"SET", &[key], &vec![key; size]]);
        let bytes: Vec<u8> = (0..17).flat_map(set).collect();
        let (arrived, late) = bytes.split_at(bytes.len() - 100);

        for (bytes, taken, replies) in [(arrived, 16, 16), (late, 17, 1)] {
            theirs.write_all(bytes).await.unwrap();
            let next = session
                .connection
                .next_command(std::future::pending::<()>());
            let command = next.await.unwrap().unwrap();
            dispatch(&mut session, command).await.unwrap();
            assert_eq!(session.connection.taken(), taken, "{size}");
            let queued = session.connection.replies();
            let queued = queued.copy_to_bytes(queued.remaining());
            assert_eq!(queued, "+OK\r\n".repeat(replies), "{size}");
        }
        assert_eq!(session.connection.limits().memory.used(), 0);
        let mut peer = server.connect().await;
        for key in 0..17 {
            assert!(peer.ask_args(&[b"GET", &[key]]).await == bulk(vec![key; size]));
        }
    }
}

#[tokio::test]
async fn pipelined_large_writes_keep_their_order_and_options() {
    let values = [70_000, 50_000, 600_000, 100_000, 200_000].map(|size| vec![size as u8; size]);
    let keys: [&[u8]; 3] = [b"a", b"b", b"c"];
    let requests: Vec<Vec<&[u8]>> = (0..40)
        .map(|at| match at % 7 {
            3 => vec![&b"SET"[..], keys[at % 3], &values[at % 5], b"NX"],
            6 => vec![&b"STRLEN"[..], keys[(at + 2) % 3]],
            _ => vec![&b"SET"[..], keys[at % 3], &values[at % 5]],
        })
        .collect();
    assert_eq!(answers(&requests, 0).await.0, expected(&requests).0);
}

#[tokio::test]
async fn commands_before_protocol_error_are_answered() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    peer.send(b"SET a 1\r\nSET b 2\r\nGET a\r\n*1\r\n!\r\n")
        .await;
    let received = peer.until_closed().await;
    let text = String::from_utf8_lossy(&received);
    assert!(
        text.starts_with("+OK\r\n+OK\r\n$1\r\n1\r\n-ERR Protocol error"),
        "{text}"
    );
}

#[tokio::test]
async fn reads_from_nodes_do_not_use_event_loops() {
    let server = Running::with_sizes(Sizes {
        hot_cache: 0,
        ..Sizes::default()
    })
    .await;
    let mut peer = server.connect().await;
    assert_eq!(peer.ask("SET k value").await, simple("OK"));
    for _ in 0..200 {
        assert_eq!(peer.ask("GET k").await, bulk("value"));
    }
    assert_eq!(server.event_loop_replies(), 0);
    assert_eq!(peer.ask("STRLEN k").await, BytesFrame::Integer(5));
    assert_eq!(peer.ask("DBSIZE").await, BytesFrame::Integer(1));
}

#[tokio::test]
async fn popular_large_value_is_served_on_an_event_loop_until_it_changes() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    for byte in *b"ab" {
        let value = vec![byte; 70_000];
        assert_eq!(peer.ask_args(&[b"SET", b"k", &value]).await, simple("OK"));
        let before = server.event_loop_replies();
        for _ in 0..100 {
            assert!(peer.ask("GET k").await == bulk(value.clone()));
        }
        assert_eq!(peer.ask("GETRANGE k -2 -1").await, bulk([byte; 2]));
        assert!(server.event_loop_replies() > before);
    }
}

#[tokio::test]
async fn pipelined_commands_fail_and_count_individually() {
    let server = Running::start().await;
    let mut peer = server.connect().await;
    peer.send(b"SET a 1\r\nGETRANGE read x 1\r\nGET none\r\nSET b 22\r\n")
        .await;
    for reply in [
        simple("OK"),
        error("ERR value is not an integer or out of range"),
        BytesFrame::Null,
        simple("OK"),
    ] {
        assert_eq!(peer.reply().await, Some(reply));
    }
    peer.until_closed_after_quit().await;
    server.until_no_clients().await;
    for (command, ok, errors) in [("set", 2, 0), ("getrange", 0, 1), ("get", 1, 0)] {
        let counted = (server.calls(command, "ok"), server.calls(command, "error"));
        assert_eq!(counted, (ok, errors), "{command}");
    }
}
