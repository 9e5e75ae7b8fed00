//! Tests that compare replies with those of a real Redis server.

mod cases;

use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use redis_protocol::resp2::types::BytesFrame;

use self::cases::{ON_KEYS, REQUESTS, SCRIPTS};
use super::{
    harness::{Running, request},
    real_redis::Redis,
};
use crate::table::{COMMANDS, spec::Spec, subcommands::SUBCOMMANDS};

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn replies_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let mut wrong = Vec::new();
    for line in REQUESTS.lines() {
        let (ours, theirs) = (ours.ask(line).await, theirs.ask(line).await);
        let is_same = match (&ours, &theirs) {
            // The two servers receive each command at slightly different times.
            (BytesFrame::Integer(ours @ 1..), BytesFrame::Integer(theirs @ 1..))
                if line.contains("TTL") =>
            {
                ours.abs_diff(*theirs) < 40
            }
            _ => ours == theirs,
        };
        if !is_same {
            wrong.push((line, ours, theirs));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(ours.until_closed().await, theirs.until_closed().await);
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn random_pipelines_match_redis() {
    const KEYS: [&str; 4] = ["a", "b", "c", "d"];
    const NUMBERS: [&str; 9] = [
        "0",
        "1",
        "-1",
        "7",
        "-3",
        "40",
        "-100",
        "9223372036854775807",
        "x",
    ];
    const VALUES: [&str; 5] = ["", "v", "ohmytext", "mynewtext", "10"];
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let mut runner = TestRunner::deterministic();
    let mut random = |below: usize| (0..below).new_tree(&mut runner).unwrap().current();
    let mut history = Vec::new();
    for _ in 0..400 {
        let mut lines = Vec::new();
        for _ in 0..=random(20) {
            let words = ON_KEYS[random(ON_KEYS.len())]
                .split(' ')
                .map(|word| match word {
                    "K" => KEYS[random(KEYS.len())],
                    "N" => NUMBERS[random(NUMBERS.len())],
                    "I" => NUMBERS[random(NUMBERS.len() - 1)],
                    "V" => VALUES[random(VALUES.len())],
                    "#N" => ["#0", "#1", "#11", "#-1", "#x"][random(5)],
                    word => word,
                });
            lines.push(words.collect::<Vec<_>>());
        }
        let requests = lines.iter().flat_map(|words| {
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            request(&words)
        });
        let requests: Vec<u8> = requests.collect();
        ours.send(&requests).await;
        theirs.send(&requests).await;
        for line in lines {
            history.push(line.join(" "));
            assert_eq!(ours.reply().await, theirs.reply().await, "{history:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn script_replies_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let mut wrong = Vec::new();
    let mut compare = async |args: &[&str]| {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        let (ours, theirs) = (ours.ask_args(&args).await, theirs.ask_args(&args).await);
        if ours != theirs {
            let args = args
                .iter()
                .map(|arg| String::from_utf8_lossy(arg).into_owned());
            wrong.push((args.collect::<Vec<_>>(), ours, theirs));
        }
    };
    for script in SCRIPTS {
        compare(&["EVAL", script, "2", "a", "b", "1", "y"]).await;
        compare(&["GET", "a"]).await;
    }
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    for line in [
        &["EVALSHA", digest, "0"][..],
        &["SCRIPT", "EXISTS", digest, "x"],
        &["SCRIPT", "LOAD", "return 1"],
        &["SCRIPT", "LOAD", "return ("],
        &["SCRIPT", "EXISTS", digest, "x"],
        &["EVALSHA", digest, "0"],
        &["EVALSHA", "x", "0"],
        &["EVALSHA_RO", digest, "0"],
        &["EVAL_RO", "return redis.call('set', 'a', 1)", "0"],
        &["EVAL_RO", "return redis.call('get', 'a')", "0"],
        &["SCRIPT", "FLUSH", "x"],
        &["SCRIPT", "FLUSH"],
        &["EVALSHA", digest, "0"],
        &["SCRIPT", "KILL"],
        &["SCRIPT", "FOO"],
        &["EVAL", "return 1", "x"],
        &["EVAL", "return 1", "-1"],
        &["EVAL", "return 1", "1"],
        &["EVAL", "return 1"],
        &["MULTI"],
        &["EVAL", "return redis.call('incr', KEYS[1])", "1", "counter"],
        &["EVAL", "return redis.call('incr', KEYS[1])", "1", "counter"],
        &["EXEC"],
    ] {
        compare(line).await;
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn resp3_replies_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let requests = "\
        HELLO 3 SETNAME worker\r\nGET nosuch\r\nSET k v NX\r\nSET k w NX\r\nGET k\r\n\
        CONFIG GET save\r\nCONFIG GET nosuch\r\nCOMMAND INFO nosuch\r\nCLIENT GETNAME\r\n\
        TTL k\r\nGETRANGE k 5 6\r\nHELLO 4\r\nGET nosuch\r\nHELLO\r\nHELLO 2\r\n\
        GET nosuch\r\nQUIT\r\n";
    ours.send(requests.as_bytes()).await;
    theirs.send(requests.as_bytes()).await;
    let (ours, theirs) = (ours.until_closed().await, theirs.until_closed().await);
    assert_eq!(without_ids(ours), without_ids(theirs));
}

/// Splits replies into lines, and blanks the server version and client ID that `HELLO` returns.
fn without_ids(replies: Vec<u8>) -> Vec<String> {
    let text = String::from_utf8(replies).unwrap();
    let mut lines: Vec<_> = text.split("\r\n").map(str::to_owned).collect();
    for index in 0..lines.len() {
        match lines[index].as_str() {
            "id" => lines[index + 1].clear(),
            "version" => lines[index + 1..=index + 2]
                .iter_mut()
                .for_each(String::clear),
            _ => {}
        }
    }
    lines
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn unknown_command_quoting_matches_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let (long, longer) = ([b'a'; 100], [b'b'; 300]);
    for args in [
        &[&b"a\r\nb"[..], &long, &long][..],
        &[&longer],
        &[b"x", &longer, b"y"],
        &[b"x", b"", b"\n"],
        &[b""],
        &[b"EXPIRE", b"a", b"1", b"a\r\nb"],
        &[b"CLIENT", b"a\nb"],
        &[b"CLIENT", b"SETNAME", b"a b"],
        &[b"HELLO", b"2", b"a\nb"],
    ] {
        assert_eq!(
            ours.ask_args(args).await,
            theirs.ask_args(args).await,
            "{args:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn binary_unknown_command_quoting_matches_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    for args in [
        &[&b"\xff\xfex"[..], b"\x80", b"a\0b"][..],
        &[b"no\0such", b"\xc3"],
    ] {
        let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
        ours.send(&request(args)).await;
        theirs.send(&request(args)).await;
        assert_eq!(
            ours.shutdown_and_read().await,
            theirs.shutdown_and_read().await,
            "{args:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn framing_and_protocol_errors_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (long, digits) = ("a".repeat(70_000), "1".repeat(70_000));
    let (count, length) = (format!("*{digits}"), format!("*1\r\n${digits}"));
    for bytes in [
        "*x\r\n",
        "*2147483648\r\n",
        "*03\r\n",
        "*0\r\nPING\r\n",
        "*-1\r\nPING\r\n",
        "*1\r\n%4\r\nPING\r\n",
        "*1\r\n\r\n",
        "*2\r\n$3\r\nGET\r\n\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$x\r\n",
        "*1\r\n$-9\r\nPING\r\n",
        "PING\r\n*1\r\n$x\r\nPING\r\n",
        "\r\n\n  \r\nPING\r\n",
        "SET \"a b\" 'c\\'d' \r\nGET \"a b\"\r\nDEL \"a b\"\r\n",
        "SET \"a\r\n",
        "SET \"a\"b\r\n",
        "ECHO \"\\x41\\n\\q\"\r\n",
        "PING foo\x0bbar\r\n",
        "$4\r\nPING\r\n",
        "POST / HTTP/1.1\r\nHost: x\r\n\r\nPING\r\n",
        "GET / HTTP/1.1\r\nHost: x\r\n\r\nPING\r\n",
        &long,
        &count,
        &length,
    ] {
        let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
        ours.send(bytes.as_bytes()).await;
        theirs.send(bytes.as_bytes()).await;
        let (ours, theirs) = (
            ours.shutdown_and_read().await,
            theirs.shutdown_and_read().await,
        );
        let start: String = bytes.chars().take(60).collect();
        assert_eq!(
            String::from_utf8(ours),
            String::from_utf8(theirs),
            "{start:?}"
        );
    }
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn command_info_matches_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    // Redis 7.0 has neither the smart client commands nor those added later. The arity of
    // `COMMAND GETKEYS` differs too: since 7.2 it accepts a command without arguments.
    let known = |spec: &&Spec| {
        !spec.since.is_empty() && spec.since < "7.1" && spec.name != "command|getkeys"
    };
    for spec in COMMANDS.iter().chain(SUBCOMMANDS).filter(known) {
        let line = format!("COMMAND INFO {}", spec.name);
        let (ours, theirs) = (ours.ask(&line).await, theirs.ask(&line).await);
        // Name, arity, flags, first key, last key, step, categories.
        assert_eq!(fields(ours)[..7], fields(theirs)[..7], "{line}");
    }
}

fn fields(info: BytesFrame) -> Vec<BytesFrame> {
    let BytesFrame::Array(mut entries) = info else {
        panic!("COMMAND INFO should return an array");
    };
    let Some(BytesFrame::Array(fields)) = entries.pop() else {
        panic!("a known command should have an entry");
    };
    fields
}
