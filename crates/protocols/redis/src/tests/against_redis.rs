//! Replies compared with those of a real Redis, byte by byte.

use std::{
    io::{BufRead, BufReader},
    net::TcpListener,
    process::{Child, Command, Stdio},
};

use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use redis_protocol::resp2::types::BytesFrame;

use super::harness::{Peer, Running, request};
use crate::table::{COMMANDS, spec::Spec, subcommands::SUBCOMMANDS};

/// A Redis of our own, ended with this value.
pub(super) struct Redis {
    process: Child,
    pub(super) port: u16,
}

impl Redis {
    /// Starts `redis-server`, which must be version 7.0: replies differ between versions.
    pub(super) fn start() -> Self {
        let version = Command::new("redis-server").arg("--version").output();
        let version = String::from_utf8(version.expect("redis-server").stdout).unwrap();
        assert!(version.contains("v=7.0."), "expected 7.0: {version}");
        let port = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let mut process = Command::new("redis-server")
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no", "--dir"])
            .arg(std::env::temp_dir())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let ready = output.any(|line| line.unwrap().contains("Ready to accept connections"));
        assert!(ready, "redis-server ended");
        Self { process, port }
    }

    pub(super) async fn connect(&self) -> Peer {
        Peer::connect(("127.0.0.1", self.port)).await
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Requests that are answered as Redis does, one after the other.
const REQUESTS: &str = "\
PING
PING hello
PING a b
ping
ECHO hello
ECHO
GET
GET a b
GET nosuch
NOSUCH
NOSUCH a b c
SET a hello
GET a
TYPE a
TYPE nosuch
TYPE a b
STRLEN a
STRLEN nosuch
EXISTS a a nosuch
EXISTS
GETRANGE a 1 3
GETRANGE a 0 -1
GETRANGE a -3 -1
GETRANGE a -3 -4
GETRANGE a -100 -90
GETRANGE a -1 -9
GETRANGE a 0 -100
GETRANGE a 3 1
GETRANGE a 4 100
GETRANGE a 5 100
GETRANGE a 9223372036854775807 -9223372036854775808
GETRANGE a -9223372036854775808 9223372036854775807
GETRANGE nosuch 0 -1
GETRANGE a x 1
GETRANGE a 1 1.5
GETRANGE a 1
TTL a
TTL nosuch
PTTL a
PTTL nosuch
EXPIRE a 100
TTL a
EXPIRE a 100 NX
EXPIRE a 50 GT
EXPIRE a 200 LT
EXPIRE a 200 GT
TTL a
EXPIRE a 150 XX LT
TTL a
EXPIRE nosuch 100
EXPIRE a x
EXPIRE a 1 FOO
EXPIRE a x FOO
EXPIRE a 1 NX XX
EXPIRE a 1 NX GT
EXPIRE a 1 GT LT
EXPIRE a 9223372036854775807
EXPIRE a -9223372036854775807
PEXPIRE a 9223372036854775807
PEXPIRE a 100000
EXPIREAT a 9223372036854775807
EXPIREAT a 99999999999
PEXPIREAT a 99999999999999
PERSIST a
PERSIST a
PERSIST nosuch
EXPIRE a 100 GT
EXPIRE a 100 XX
EXPIRE a 100 LT
TTL a
EXPIRE a -1
EXISTS a
EXPIRE a
SET a b EX 100
TTL a
SET a c KEEPTTL
TTL a
SET a d
TTL a
SET a e NX
SET a e NX GET
SET nosuch e XX
SET nosuch e XX GET
SET a f XX GET
SET new f GET
SET new g NX GET
SET a b EX
SET a b EX 0
SET a b PX -1
SET a b EX x
SET a b NX XX
SET a b XX NX
SET a b FOO
SET a b EX 9223372036854775807
SET a b PX 9223372036854775807
SET a b EXAT 9223372036854775807
SET a b EXAT -5
SET a b PXAT 0
SET a b KEEPTTL EX 3
SET a b EX 3 KEEPTTL
SET a b EX 3 PX 3
SET a b EX 0 NX XX
SET a b EX 1 NX XX
SET a b nx nx get get
SET a b EX 10 EX 10
SET a b EXAT 1
GET a
SET a
SET
SET a 1 PXAT 99999999999999 XX
SET a 1 PXAT 99999999999999
PERSIST a
DBSIZE
DBSIZE x
DEL a nosuch a
DEL
UNLINK
UNLINK new nosuch
DBSIZE
FLUSHALL x
FLUSHALL SYNC ASYNC
FLUSHALL ASYNC
FLUSHALL sync
FLUSHDB
FLUSHDB x
SELECT
SELECT 0
SELECT x
SELECT -1
SELECT 99
SELECT 99999999999
AUTH
AUTH x
AUTH default x
AUTH a b
AUTH a b c
HELLO 4
HELLO x
HELLO 2 FOO
HELLO 2 AUTH a
HELLO 2 AUTH a b
HELLO 2 SETNAME
CLIENT
CLIENT FOO
CLIENT ID x
CLIENT GETNAME
CLIENT SETNAME worker
CLIENT GETNAME
CLIENT GETNAME x
CLIENT SETNAME
CLIENT NO-EVICT
CLIENT NO-EVICT x
CLIENT NO-EVICT on
CONFIG
CONFIG GET
CONFIG GET save
CONFIG GET nosuch
CONFIG GET maxclients
CONFIG GET timeout
CONFIG GET tcp-keepalive
CONFIG FOO
COMMAND FOO
COMMAND COUNT x
COMMAND INFO nosuch
COMMAND DOCS nosuch
INFO nosuch
SETEX s 100 v
TTL s
SETEX s 0 v
SETEX s -1 v
SETEX s x v
SETEX s 9223372036854775807 v
SETEX s 100
PSETEX s 100000 w
PSETEX s 0 w
GET s
SETNX s x
SETNX t x
SETNX t
GETSET t y
GETSET nosuch y
GETSET nosuch z
GETSET t
GETEX t
GETEX t EX 100
TTL t
GETEX t PERSIST
TTL t
GETEX t EX 0
GETEX t EX x
GETEX t EX
GETEX t FOO
GETEX t PERSIST EX 3
GETEX t EX 3 PERSIST
GETEX t EX 3 PX 3
GETEX t KEEPTTL
GETEX t NX
GETEX none EX x
GETEX none FOO
GETEX none
GETEX t EXAT 99999999999
EXPIRETIME t
PEXPIRETIME t
EXPIRETIME s2
EXPIRETIME none
GETEX t PXAT 1
EXISTS t
GETDEL t
GETDEL s
GETDEL s
GETDEL
MSET a 1 b 2 c 3
MGET a b c none a
MGET
MGET none
MSET a
MSET a 1 b
MSET a 1 a 2
GET a
MSETNX a 5 new 6
MSETNX n1 5 n2 6
MSETNX n1
MGET a new n1 n2
INCR a
INCR none2
INCRBY a 10
INCRBY a x
INCRBY a
INCRBY a 9223372036854775807
DECR a
DECRBY a 5
DECRBY a -9223372036854775808
DECRBY a 9223372036854775807
SET text hello
INCR text
INCRBY text 1
SET big 9223372036854775808
INCR big
SET spaced 1
INCR spaced
INCRBYFLOAT f 10.5
INCRBYFLOAT f 0.1
INCRBYFLOAT f -5
INCRBYFLOAT f 5.0e1
INCRBYFLOAT f x
INCRBYFLOAT text 1
INCRBYFLOAT f inf
INCRBYFLOAT f nan
INCRBYFLOAT f
INCRBYFLOAT a 1.5
INCR a
SET f 0
INCRBYFLOAT f 1e-17
INCRBYFLOAT f -1e-17
APPEND app hello
APPEND app world
GET app
APPEND app
SETRANGE app 5 X
SETRANGE app 12 Y
STRLEN app
GETRANGE app 0 3
SETRANGE app -1 Y
SETRANGE app x Y
SETRANGE app 536870912 Y
SETBIT app 4294967296 1
SUBSTR app 0 2
SUBSTR app 0
GETBIT app 0
GETBIT app 1
GETBIT app 999999
GETBIT app -1
GETBIT app x
GETBIT none3 1
SETBIT bit 7 1
SETBIT bit 7 1
SETBIT bit 7 0
SETBIT bit 20 1
SETBIT bit 20 2
SETBIT bit -1 1
SETBIT bit x 1
SETBIT bit 20 x
STRLEN bit
BITCOUNT bit
BITCOUNT app
BITCOUNT app 0 0
BITCOUNT app 1 -2
BITCOUNT app 5 30 BIT
BITCOUNT app -30 -5 BIT
BITCOUNT app 0 0 BYTE
BITCOUNT app 0 0 FOO
BITCOUNT app -1 -5
BITCOUNT app -50 -49
BITCOUNT app 0
BITCOUNT app x 1
BITCOUNT none4
BITPOS app 1
BITPOS app 0
BITPOS app 1 2
BITPOS app 0 2 3
BITPOS app 1 3 20 BIT
BITPOS app 0 3 20 BIT
BITPOS app 1 -1
BITPOS app 2
BITPOS app x
BITPOS app 1 x
BITPOS app 1 0 x
BITPOS app 1 0 1 FOO
BITPOS app 1 0 1 BIT x
BITPOS app 1 5 1
BITPOS none4 1
BITPOS none4 0
SET b1 abcdef
SET b2 ABC
BITOP AND bd b1 b2
GET bd
BITOP OR bd b1 b2 none4
GET bd
BITOP XOR bd b1 b2
BITOP NOT bd b2
BITOP NOT bd b1 b2
BITOP NAND bd b1
BITOP AND bd none4 none5
EXISTS bd
BITOP AND
BITOP AND b1 b1 b2
GET b1
BITFIELD bf
BITFIELD bf GET u4 0
EXISTS bf
BITFIELD bf SET u8 #1 97 GET u8 8 GET i5 3
GET bf
BITFIELD bf INCRBY i5 100 1 GET u4 0
STRLEN bf
BITFIELD bf OVERFLOW SAT INCRBY u2 102 3 INCRBY u2 102 3 OVERFLOW FAIL INCRBY u2 102 1
BITFIELD bf OVERFLOW FAIL SET u2 4000 9
STRLEN bf
BITFIELD bf SET u8 0 -1 OVERFLOW SAT SET u7 0 -1 SET i7 0 -100
BITFIELD bf SET i64 3 9223372036854775807 INCRBY i64 3 1 OVERFLOW SAT INCRBY i64 3 -1
BITFIELD bf GET u64 0
BITFIELD bf GET i65 0
BITFIELD bf GET i0 0
BITFIELD bf GET x8 0
BITFIELD bf GET u 0
BITFIELD bf GET u8
BITFIELD bf GET u8 -1
BITFIELD bf GET u8 #x
BITFIELD bf GET u8 4294967296
BITFIELD bf GET u8 #9223372036854775807
BITFIELD bf GET u8 4294967296 FOO
BITFIELD bf SET u8 0 x
BITFIELD bf SET u8 0
BITFIELD bf OVERFLOW FOO
BITFIELD bf OVERFLOW
BITFIELD_RO bf GET u8 0 GET u8 9999
BITFIELD_RO bf SET u8 0 1
BITFIELD_RO bf SET u8 0 1 FOO
BITFIELD_RO none4 GET u8 0
DUMP none4
DUMP
RESTORE b1 0 x
RESTORE none4 0 x
RESTORE none4 0 0123456789
RESTORE none4 -1 x
RESTORE none4 x x
RESTORE none4 0 x FOO
RESTORE none4 0 x REPLACE IDLETIME -1
RESTORE none4 0 x ABSTTL FREQ 256
RESTORE none4 0 x IDLETIME 1 FREQ 1
RESTORE none4 0 x IDLETIME
RESTORE none4 0
SET l1 ohmytext
SET l2 mynewtext
LCS l1 l2
LCS l1 l2 LEN
LCS l1 l2 IDX
LCS l1 l2 IDX MINMATCHLEN 4
LCS l1 l2 IDX MINMATCHLEN 4 WITHMATCHLEN
LCS l1 l2 IDX MINMATCHLEN -1
LCS l1 l2 IDX LEN
LCS l1 l2 FOO
LCS l1 l2 MINMATCHLEN
LCS l1 l2 MINMATCHLEN x
LCS l1 none5
LCS none5 none6 LEN
LCS l1
TOUCH l1 l2 none5
TOUCH
SET r v EX 100
RENAME r r2
TTL r2
EXISTS r
RENAME r r2
RENAME r2 r2
RENAMENX r2 r2
RENAMENX r2 l1
RENAMENX r2 r3
RENAMENX r2 r3
RENAME r3
COPY r3 r4
TTL r4
COPY r3 r4
COPY r3 r4 REPLACE
COPY r3 r3
COPY none r4
COPY r3 r5 DB 0
COPY r3 r5 DB
COPY r3 r5 DB 99
COPY r3 r5 DB x
COPY r3 r5 FOO
GET r5
COPY r3 r5 DB 3
COPY r3 r5 DB 3
COPY r3 r3 DB 3
MOVE r3 3
MOVE r4 3
MOVE r4 3
MOVE r5 0
MOVE r5 99
MOVE r5 x
MOVE r5
SELECT 3
DBSIZE
GET r5
GET a
KEYS *5
SET a 3
FLUSHDB
DBSIZE
SELECT 0
GET a
EXEC
DISCARD
UNWATCH
WATCH
MULTI x
MULTI
MULTI
WATCH a
SET a 7
SELECT 2
SET a 8
GET a
GET a b
MGET a
EXEC
GET a
MULTI
SET a 7
SELECT 2
SET a 8
GET a
INCR a
UNWATCH
SETEX a x y
GETDEL a
SELECT 0
GET a
PING
EXEC
GET a
MULTI
NOSUCH
EXEC
MULTI
DISCARD
MULTI
EXEC
WATCH a b
SET a 9
MULTI
GET a
EXEC
WATCH a b
MULTI
GET a
EXEC
WATCH b
SET b 1
DEL b
MULTI
EXEC
WATCH b
DEL b
MULTI
EXEC
WATCH b
SET b 1
UNWATCH
MULTI
EXEC
WATCH b
EXPIRE b 100
MULTI
EXEC
OBJECT ENCODING l1
OBJECT ENCODING a
OBJECT ENCODING none
OBJECT REFCOUNT l1
OBJECT REFCOUNT none
OBJECT IDLETIME none
OBJECT FREQ l1
OBJECT FREQ none
OBJECT FOO l1
OBJECT ENCODING
OBJECT
FLUSHALL
SET one 1
RANDOMKEY
KEYS *
KEYS o*
KEYS x
KEYS
SCAN 0
SCAN 0 MATCH o* COUNT 100 TYPE string
SCAN 0 MATCH x
SCAN 0 TYPE list
SCAN 0 TYPE nosuch
SCAN 0 COUNT 0
SCAN 0 COUNT x
SCAN 0 COUNT
SCAN 0 FOO 1
SCAN x
SCAN -x
SCAN
DEL one
RANDOMKEY
KEYS *
SCAN 0
ROLE x
WAIT 0 0
WAIT x 0
WAIT 0 x
WAIT 0 -1
WAIT 0
TIME x
LASTSAVE x
COMMAND GETKEYS GET a
COMMAND GETKEYS MSET a 1 b 2
COMMAND GETKEYS DEL a b c
COMMAND GETKEYS
COMMAND LIST FILTERBY MODULE x
COMMAND LIST FILTERBY PATTERN get
COMMAND LIST FILTERBY FOO x
COMMAND LIST x
CONFIG SET nosuch 1
CONFIG SET save
CONFIG REWRITE
CONFIG REWRITE x
CLIENT SETNAME worker
RESET
CLIENT GETNAME
RESET x
QUIT";

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn replies_are_those_of_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let mut wrong = Vec::new();
    for line in REQUESTS.lines() {
        let (ours, theirs) = (ours.ask(line).await, theirs.ask(line).await);
        let is_same = match (&ours, &theirs) {
            // They are not asked at the same time.
            (BytesFrame::Integer(ours), BytesFrame::Integer(theirs)) if line.contains("TTL") => {
                ours.abs_diff(*theirs) < 5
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

/// What is done with keys in any order; `K` stands for a key, `N` for a number or
/// what is none, `I` for a number, `V` for a value.
const ON_KEYS: &[&str] = &[
    "GET K",
    "SET K V",
    "SET K N",
    "SET K V NX GET",
    "SET K V XX GET",
    "SETNX K V",
    "GETSET K V",
    "GETDEL K",
    "GETEX K EX 1000",
    "GETEX K PERSIST",
    "MGET K K K",
    "MSET K V K N K V",
    "MSETNX K V K N",
    "INCR K",
    "DECRBY K N",
    "INCRBY K N",
    "APPEND K 10",
    "SETRANGE K N V",
    "GETRANGE K N N",
    "STRLEN K",
    "SETBIT K N 1",
    "SETBIT K N 0",
    "GETBIT K N",
    "BITCOUNT K",
    "BITCOUNT K I I",
    "BITCOUNT K I I BIT",
    "BITPOS K 0 I I BIT",
    "BITPOS K 1 I",
    "BITPOS K 0",
    "BITOP AND K K K",
    "BITOP OR K K K K",
    "BITOP XOR K K K",
    "BITOP NOT K K",
    "BITFIELD K GET u5 N GET i13 N",
    "BITFIELD K SET u7 N N INCRBY i64 N N GET u8 N",
    "BITFIELD K INCRBY u9 N N OVERFLOW SAT INCRBY u3 #N N",
    "BITFIELD K OVERFLOW FAIL SET i4 #N N INCRBY i8 N N",
    "BITFIELD K OVERFLOW SAT SET i11 N N SET u11 N N",
    "BITFIELD_RO K GET i64 N GET u63 #N",
    "LCS K K IDX WITHMATCHLEN",
    "DEL K K",
    "EXISTS K K K",
    "RENAME K K",
    "RENAMENX K K",
    "COPY K K",
    "COPY K K REPLACE",
    "EXPIREAT K 99999999999 NX",
    "PERSIST K",
    "EXPIRETIME K",
    "DBSIZE",
    "SELECT 0",
    "SELECT 1",
    "MOVE K 1",
    "COPY K K DB 1 REPLACE",
    "MULTI",
    "EXEC",
    "EXEC",
    "WATCH K K",
    "UNWATCH",
    "DISCARD",
    "FLUSHDB",
];

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn any_commands_are_answered_as_redis_answers_them_one_by_one_or_together() {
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

/// Scripts, with two keys and two arguments.
const SCRIPTS: &[&str] = &[
    "return redis.call('set', KEYS[1], ARGV[1])",
    "return redis.call('get', KEYS[1])",
    "return redis.call('incrby', KEYS[2], 3)",
    "return redis.call('incr', KEYS[1])",
    "return redis.pcall('incr', KEYS[1])",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
    "redis.call('psetex', KEYS[1], 100000, 'x') return redis.call('ttl', KEYS[1])",
    "return redis.call('mget', KEYS[1], KEYS[2], 'none')",
    "return {1, 2.7, 'x', false, true, {3}, redis.call('exists', KEYS[1])}",
    "return redis.call('nosuch')",
    "return redis.call('get')",
    "return redis.call()",
    "return redis.call('set', KEYS[1], {})",
    "return redis.call('multi')",
    "return redis.error_reply('MY error')",
    "return redis.error_reply('error')",
    "return redis.error_reply('-MY error')",
    "return redis.status_reply('fine')",
    "return redis.error_reply()",
    "return {err='MY error'}",
    "return {ok='fine'}",
    "error('it fails')",
    "error({err='MY error'})",
    "return unknown",
    "unknown = 1",
    "return (",
    "return tostring(redis.call('select', 1)) and redis.call('dbsize')",
    "return redis.sha1hex('a')",
    "return redis.call('ping')",
    "return redis.call('echo', ARGV[2])",
    "return cjson.encode({1, 2.5, 'a', cjson.null})",
    "return cjson.decode('{\"a\": [1, 2]}').a",
    "return bit.bor(1, 6, 8)",
    "return #KEYS + #ARGV",
    "return type(redis.call('time')[1])",
    "return string.format('%d', 3.0)",
    "return redis.call('set', KEYS[1], 1.5) and redis.call('get', KEYS[1])",
    "local t = {} for i = 1, 3 do t[i] = i * 2 end return t",
];

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn scripts_are_answered_as_redis_answers_them() {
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
async fn replies_of_version_3_are_those_of_redis() {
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

/// Replies without what `HELLO` tells of the server and the connection.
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
async fn unknown_commands_are_quoted_as_redis_does() {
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
async fn an_unknown_command_that_is_no_text_is_quoted_byte_by_byte() {
    let redis = Redis::start();
    let server = Running::start().await;
    for args in [
        &[&b"\xff\xfex"[..], b"\x80", b"a\0b"][..],
        &[b"no\0such", b"\xc3"],
    ] {
        let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
        ours.send(&request(args)).await;
        theirs.send(&request(args)).await;
        assert_eq!(ours.rest().await, theirs.rest().await, "{args:?}");
    }
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn framing_is_judged_as_redis_does() {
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
        let (ours, theirs) = (ours.rest().await, theirs.rest().await);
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
async fn what_the_table_tells_is_what_redis_tells() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    // Those of smart clients, and newer ones, are none of this Redis. Since 7.2 it takes commands of
    // one word to look for keys in.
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
        panic!("COMMAND INFO is answered with an array");
    };
    let Some(BytesFrame::Array(fields)) = entries.pop() else {
        panic!("a known command has an entry");
    };
    fields
}
