//! Tests of authentication and ACL enforcement.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    harness::{Peer, Running, bulk, error, request, simple},
    real_redis::Redis,
};
use crate::{acl, table::COMMANDS};

/// Returns a server, an admin client, and a client authenticated as the user `app` with `rules`.
pub(super) async fn with_user(rules: &str) -> (Running, Peer, Peer) {
    let server = Running::start().await;
    let (mut admin, mut user) = (server.connect().await, server.connect().await);
    let set = format!("ACL SETUSER app on >secret {rules}");
    assert_eq!(admin.ask(&set).await, simple("OK"));
    assert_eq!(user.ask("AUTH app secret").await, simple("OK"));
    (server, admin, user)
}

fn forbidden_key() -> BytesFrame {
    error("NOPERM No permissions to access a key")
}

#[tokio::test]
async fn acl_rules_are_enforced_and_denials_logged() {
    let (server, mut admin, mut user) = with_user("~app:* +@read +set +client|id").await;
    assert_eq!(user.ask("ACL WHOAMI").await, {
        error("NOPERM User app has no permissions to run the 'acl|whoami' command")
    });
    assert_eq!(user.ask("SET app:1 v").await, simple("OK"));
    assert_eq!(user.ask("GET app:1").await, bulk("v"));
    assert_eq!(user.ask("GET other").await, forbidden_key());
    assert_eq!(user.ask("MGET app:1 other").await, forbidden_key());
    assert!(matches!(
        user.ask("CLIENT ID").await,
        BytesFrame::Integer(_)
    ));
    assert_eq!(
        user.ask("CLIENT INFO").await,
        error("NOPERM User app has no permissions to run the 'client|info' command")
    );
    let BytesFrame::Array(entries) = admin.ask("ACL LOG").await else {
        panic!("ACL LOG should return an array");
    };
    assert_eq!(entries.len(), 3);
    let BytesFrame::Array(newest) = &entries[0] else {
        panic!("each entry should be an array");
    };
    assert_eq!(newest[7], bulk("client|info"));
    assert!(server.metric("denied_total{reason=\"key\"}") > 0);
    assert_eq!(admin.ask("ACL LOG RESET").await, simple("OK"));
    assert_eq!(admin.ask("ACL LOG").await, BytesFrame::Array(vec![]));
}

#[tokio::test]
async fn user_changes_apply_to_open_connections() {
    let (_server, mut admin, mut user) = with_user("~* +get").await;
    assert_eq!(user.ask("GET k").await, BytesFrame::Null);
    admin.prepare("ACL SETUSER app resetkeys ~other").await;
    assert_eq!(user.ask("GET k").await, forbidden_key());
    admin
        .ask("ACL SETUSER app allkeys allcommands allchannels")
        .await;
    assert_eq!(user.ask("SET k v").await, simple("OK"));
    assert_eq!(
        admin.ask("ACL DELUSER app nosuch").await,
        BytesFrame::Integer(1)
    );
    assert_eq!(user.until_closed().await, b"");
    admin.prepare("ACL SETUSER app on nopass ~* +@all").await;
    admin.prepare("AUTH app x").await;
    assert_eq!(admin.ask("ACL DELUSER app").await, BytesFrame::Integer(1));
    assert_eq!(admin.until_closed().await, b"");
}

#[tokio::test]
async fn each_pipelined_command_is_checked() {
    let (_server, mut admin, mut user) = with_user("~app:* +get +set").await;
    admin.prepare("SET other secret").await;
    // Enough requests for the connection to move to an event loop, if it is eligible.
    for _ in 0..100 {
        assert_eq!(user.ask("GET other").await, forbidden_key());
    }
    let lines = "SET app:1 v\r\nGET other\r\nGET app:1\r\nSET other x\r\nSET app:2 w\r\nDEL app:1\r\nGET app:2\r\n";
    user.send(lines.as_bytes()).await;
    assert_eq!(user.reply().await, Some(simple("OK")));
    assert_eq!(user.reply().await, Some(forbidden_key()));
    assert_eq!(user.reply().await, Some(bulk("v")));
    assert_eq!(user.reply().await, Some(forbidden_key()));
    assert_eq!(user.reply().await, Some(simple("OK")));
    assert!(matches!(user.reply().await, Some(BytesFrame::Error(_))));
    assert_eq!(user.reply().await, Some(bulk("w")));
    assert_eq!(admin.ask("GET other").await, bulk("secret"));
}

#[tokio::test]
async fn arguments_after_large_value_are_checked() {
    let (_server, mut admin, mut user) = with_user("%W~app:* +set +mset +del").await;
    let large = vec![b'x'; 3_000_000];
    admin.prepare("SET app:1 before").await;
    assert_eq!(
        user.ask_args(&[b"SET", b"app:1", &large, b"GET"]).await,
        forbidden_key()
    );
    assert_eq!(admin.ask("GET app:1").await, bulk("before"));
    let pairs: [&[u8]; 5] = [b"MSET", b"app:1", &large, b"other", b"y"];
    assert_eq!(user.ask_args(&pairs).await, forbidden_key());
    assert_eq!(admin.ask("EXISTS other").await, BytesFrame::Integer(0));
    let many: [&[u8]; 3] = [b"DEL", &large[..70_000], b"app:1"];
    assert_eq!(user.ask_args(&many).await, forbidden_key());
    assert_eq!(
        user.ask_args(&[b"SET", b"app:1", &large]).await,
        simple("OK")
    );
    assert_eq!(
        admin.ask("STRLEN app:1").await,
        BytesFrame::Integer(3_000_000)
    );
}

#[tokio::test]
async fn keyless_smart_client_commands_require_all_keys() {
    let (_server, mut admin, mut user) = with_user("~app:* +@all").await;
    for line in ["IC.LINK", "IC.ABORT x", "IC.LOCATE other"] {
        assert_eq!(user.ask(line).await, forbidden_key(), "{line}");
    }
    admin.prepare("ACL SETUSER app allkeys").await;
    assert_eq!(user.ask("IC.ABORT x").await, error("ERR invalid write ID"));
}

#[tokio::test]
async fn disabled_or_unknown_user_cannot_authenticate() {
    let (server, mut admin, _) = with_user("+@all").await;
    let mut peer = server.connect().await;
    let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
    for line in ["AUTH app other", "AUTH nobody secret", "HELLO 2 AUTH app x"] {
        assert_eq!(peer.ask(line).await, wrong, "{line}");
    }
    admin.prepare("ACL SETUSER app off").await;
    assert_eq!(peer.ask("AUTH app secret").await, wrong);
    admin.prepare("ACL SETUSER default resetpass >new").await;
    assert_eq!(
        peer.ask("PING").await,
        simple("PONG"),
        "an authenticated connection should stay authenticated"
    );
    assert_eq!(peer.ask("RESET").await, simple("RESET"));
    assert_eq!(
        peer.ask("PING").await,
        error("NOAUTH Authentication required.")
    );
}

#[tokio::test]
async fn setting_a_password_does_not_stop_a_transaction_halfway() {
    let (server, mut admin, _) = with_user("+@all").await;
    admin.prepare("ACL SETUSER default resetpass >old").await;
    // This client never authenticates. It is let in only while no password is set.
    let mut peer = server.connect().await;
    assert_eq!(
        peer.ask("PING").await,
        error("NOAUTH Authentication required.")
    );
    admin.prepare("ACL SETUSER default nopass").await;
    for line in ["MULTI", "ACL SETUSER default resetpass >new", "SET k v"] {
        peer.prepare(line).await;
    }
    let both = BytesFrame::Array(vec![simple("OK"), simple("OK")]);
    assert_eq!(peer.ask("EXEC").await, both);
    assert_eq!(
        peer.ask("GET k").await,
        error("NOAUTH Authentication required.")
    );
}

#[tokio::test]
async fn transaction_is_checked_on_queue_and_on_exec() {
    let (_server, mut admin, mut user) = with_user("~app:* +@all -flushall").await;
    user.prepare("MULTI").await;
    assert_eq!(user.ask("GET other").await, forbidden_key());
    assert!(matches!(user.ask("EXEC").await, BytesFrame::Error(_)));
    let large = vec![b'x'; 300_000];
    let queued: [&[&[u8]]; 6] = [
        &[b"MULTI"],
        &[b"SET", b"app:1", b"v"],
        &[b"SET", b"app:2", &large, b"GET"],
        &[b"MSET", b"app:1", b"w", b"app:3", &large],
        &[b"GET", b"app:1"],
        &[b"ECHO", b"hello"],
    ];
    for command in queued {
        user.ask_args(command).await;
    }
    admin
        .ask("ACL SETUSER app resetkeys ~app:1 %W~app:2 -echo")
        .await;
    let no_longer = |reason| {
        error(Box::leak(Box::<str>::from(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: {reason}"
        ))))
    };
    let keys = || no_longer("no permission to touch the specified keys");
    let command = no_longer("no permission to execute the command or subcommand");
    let expected = vec![simple("OK"), keys(), keys(), bulk("v"), command];
    assert_eq!(user.ask("EXEC").await, BytesFrame::Array(expected));
    assert_eq!(
        admin.ask("EXISTS app:2 app:3").await,
        BytesFrame::Integer(0)
    );
}

#[tokio::test]
async fn script_runs_with_user_permissions() {
    let (_server, mut admin, mut user) = with_user("~app:* +eval +set +get").await;
    admin.prepare("SET other secret").await;
    let script: &[u8] = b"return redis.call(ARGV[1], ARGV[2])";
    let eval = |command: &'static str, key: &'static str| {
        [
            &b"EVAL"[..],
            script,
            b"0",
            command.as_bytes(),
            key.as_bytes(),
        ]
    };
    let text = |answer: BytesFrame| match answer {
        BytesFrame::Error(text) => text.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(user.ask_args(&eval("get", "app:1")).await, BytesFrame::Null);
    let key = text(user.ask_args(&eval("get", "other")).await);
    let expected = "ERR ACL failure in script: No permissions to access a key";
    assert!(key.starts_with(expected), "{key}");
    let command = text(user.ask_args(&eval("del", "app:1")).await);
    let expected =
        "ERR ACL failure in script: User app has no permissions to run the 'del' command";
    assert!(command.starts_with(expected), "{command}");
    let declared: [&[u8]; 4] = [b"EVAL", b"return 1", b"1", b"other"];
    assert_eq!(user.ask_args(&declared).await, forbidden_key());
}

#[test]
fn acl_categories_and_keys_match_command_table() {
    for spec in COMMANDS {
        let known = |category: &&str| {
            let mut commands = acl::commands_of(category.as_bytes()).unwrap();
            commands.any(|name| name == spec.name)
        };
        let expected: Vec<_> = spec.category_names().collect();
        let categories = acl::category::NAMES.into_iter().filter(known);
        assert_eq!(categories.collect::<Vec<_>>(), expected, "{}", spec.name);
        let args = std::iter::once(Bytes::from(spec.name));
        let args: Vec<_> = args
            .chain((1..6).map(|n: u8| Bytes::from(n.to_string())))
            .collect();
        if spec.is_container() || spec.group == "pubsub" {
            continue;
        }
        let demand = acl::demand::AccessRequest::of(&args).unwrap();
        let keys: Vec<_> = demand.keys().collect();
        assert_eq!(
            keys,
            spec.keys.among(&args).collect::<Vec<_>>(),
            "{}",
            spec.name
        );
    }
}

const RULES: &str = "on off nopass resetpass >a >b <a <b #x !x reset clearselectors \
    ~* ~a* ~b ~?c allkeys resetkeys %R~a* %W~b %RW~c %X~a %R~* &* &a* &b allchannels resetchannels \
    +@all -@all allcommands nocommands +@read -@read +@write -@string +@dangerous -@dangerous \
    +@fast -@slow +@nosuch +@admin -@keyspace +get -get +set -set +client -client +client|id \
    -client|id +client|nosuch +config|get +select|0 +select|1 +config|get|x +nosuch -nosuch \
    +del +mget|a +object|encoding +GET|b -select +debug|object foo ~ & + (~a*\u{a0}+get) \
    (%R~b\u{a0}+@all) (~*\u{a0}-@all\u{a0}+del) (+nosuch) (on) () (~a*";

const CALLS: &str = "GET a|GET b|GET c|SET a v|SET b v GET|SET b v|MGET a b c|MSET a 1 b 2|DEL a|\
    DEL a b|COPY a b|COPY b a|RENAME a b|STRLEN a|STRLEN b|EXISTS b|TTL c|GETDEL a|GETEX b|\
    APPEND b x|INCR c|BITCOUNT a|LCS a b|CLIENT ID|CLIENT INFO|CLIENT SETNAME x|CONFIG GET x|\
    OBJECT ENCODING a|OBJECT FREQ b|SELECT 0|SELECT 1|SELECT 2|FLUSHALL|KEYS x|DBSIZE|PING|INFO|\
    AUTH x|HELLO|QUIT|RESET|SCAN 0|COMMAND COUNT|ACL WHOAMI|ACL SETUSER x|GET|NOSUCH x|\
    EVAL x 1 a|EVAL x 1 b b|EVAL x 0 b|EVAL x 9 a b|EVAL x x a|EVAL_RO x 1 a|EVALSHA x 1 b|\
    SCRIPT LOAD x|MULTI|EXEC|WATCH a|WATCH b|MOVE a 1|FLUSHDB|SUBSTR a 0 1";

/// Commands from an admin (`a`) and a user (`u`) whose replies must match those of Redis.
const SESSION: &str = "a ACL|a ACL NOSUCH|a ACL WHOAMI x|a ACL WHOAMI|a ACL USERS|a ACL CAT|\
    a ACL CAT nosuch|a ACL CAT x y|a ACL GENPASS 0|a ACL GENPASS 4097|a ACL GENPASS x|\
    a ACL DELUSER|a ACL DELUSER default|a ACL DELUSER nosuch|a ACL GETUSER nosuch|a ACL GETUSER|\
    a ACL LOAD|a ACL SAVE|a ACL HELP|a ACL LOG RESET|a ACL LOG x|a ACL LOG 1 2|a ACL LOG|\
    a ACL DRYRUN nosuch GET a|a ACL DRYRUN default NOSUCH|a ACL DRYRUN default GET|\
    a ACL DRYRUN default GET a|a ACL SETUSER|a ACL SETUSER x (+get|a AUTH x|a AUTH default x|\
    a AUTH nosuch x|a AUTH|a AUTH a b c|a ACL SETUSER u on >p ~a* +@all -@dangerous &a*|\
    u AUTH u x|u AUTH u p|u ACL WHOAMI|u ACL USERS|u GET a|u GET b|u KEYS x|u NOSUCH|u GET|\
    a ACL USERS|a ACL DRYRUN u GET b|a ACL DRYRUN u KEYS x|\
    u MULTI|u GET b|u EXEC|u MULTI|u SET a 1|u GET a|a ACL SETUSER u -get resetkeys ~b|u EXEC|\
    u MULTI|u AUTH default x|u SET b 1|u EXEC|u ACL WHOAMI|u RESET|u ACL WHOAMI|u AUTH u p|\
    a ACL SETUSER u off|u GET a|u SET b 1|u RESET|u AUTH u p|\
    a ACL SETUSER default resetpass >q|a PING|u PING|u AUTH x|u AUTH q|u ACL WHOAMI|u RESET|\
    u PING|u ECHO|u NOSUCH|u HELLO 2|u HELLO 2 AUTH default q|u ACL DELUSER u|\
    a ACL SETUSER default off|u RESET|u PING|u AUTH q|a ACL SETUSER default nopass|u PING|\
    a ACL SETUSER default on|u PING";

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn acl_session_matches_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let mut ours = [server.connect().await, server.connect().await];
    let mut theirs = [redis.connect().await, redis.connect().await];
    for line in SESSION.split('|') {
        let (who, call) = line.split_once(' ').unwrap();
        let who = usize::from(who == "u");
        let (our, their) = (ours[who].ask(call).await, theirs[who].ask(call).await);
        if !call.starts_with("HELLO") {
            assert_eq!(normalize_reply(our), normalize_reply(their), "{line}");
        }
    }
    let log = "ACL LOG 100";
    let (ours, theirs) = (ours[0].ask(log).await, theirs[0].ask(log).await);
    assert_eq!(refusals(ours), refusals(theirs));
}

/// Strips the parts of a reply whose wording differs between Redis 7.0 and 7.2.
fn normalize_reply(answer: BytesFrame) -> BytesFrame {
    match answer {
        BytesFrame::Error(text) if text.starts_with("NOPERM") => error("NOPERM"),
        BytesFrame::BulkString(text) => {
            let text = String::from_utf8(text.to_vec()).unwrap();
            let what = text.split_once(" has no permissions to ");
            bulk(what.map_or(&*text, |(_, what)| what))
        }
        BytesFrame::Array(items) => {
            BytesFrame::Array(items.into_iter().map(normalize_reply).collect())
        }
        answer => answer,
    }
}

/// Returns the fields of each `ACL LOG` entry that Redis 7.0 and 7.2 have in common.
fn refusals(log: BytesFrame) -> Vec<Vec<BytesFrame>> {
    let BytesFrame::Array(entries) = log else {
        panic!("{log:?}");
    };
    let entries = entries.into_iter().map(|entry| match entry {
        BytesFrame::Array(fields) => fields[..10].to_vec(),
        other => panic!("{other:?}"),
    });
    entries.collect()
}

/// Returns the parts of an `ACL GETUSER` reply that Redis 7.0 and 7.2 have in common.
fn comparable(user: BytesFrame) -> BTreeMap<String, Vec<BytesFrame>> {
    let BytesFrame::Array(fields) = user else {
        panic!("ACL GETUSER should return an array");
    };
    let mut comparable = BTreeMap::new();
    for pair in fields.chunks(2) {
        let BytesFrame::BulkString(name) = &pair[0] else {
            panic!("a field name should be a bulk string");
        };
        let value = match &pair[1] {
            BytesFrame::Array(items) => items.clone(),
            value => vec![value.clone()],
        };
        let value = value
            .into_iter()
            .filter(|it| *it != bulk("sanitize-payload"));
        let value = value.map(|it| match it {
            // Skip a selector's command rules, which come first.
            BytesFrame::Array(rules) => BytesFrame::Array(rules[2..].to_vec()),
            it => it,
        });
        comparable.insert(String::from_utf8(name.to_vec()).unwrap(), value.collect());
    }
    // Command rules are compared by their effect, with `ACL DRYRUN`.
    comparable.remove("commands");
    comparable
}

/// Summarizes an `ACL DRYRUN` reply as "allowed" or the reason for the denial.
fn verdict(answer: &BytesFrame) -> String {
    match answer {
        BytesFrame::SimpleString(_) => "allowed".to_owned(),
        BytesFrame::Error(text) => text.to_string(),
        BytesFrame::BulkString(text) => {
            let text = String::from_utf8_lossy(text);
            text.rsplit(' ').next().unwrap_or_default().to_owned()
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
#[ignore = "needs redis-server 7.0"]
async fn random_acl_rules_match_redis() {
    let redis = Redis::start();
    let server = Running::start().await;
    let (mut ours, mut theirs) = (server.connect().await, redis.connect().await);
    let mut runner = TestRunner::deterministic();
    let mut random = |below: usize| (0..below).new_tree(&mut runner).unwrap().current();
    let rules: Vec<&str> = RULES.split(' ').filter(|it| !it.is_empty()).collect();
    for _ in 0..300 {
        let mut given = vec!["reset".to_owned()];
        for _ in 0..=random(8) {
            let digits = "0123456789abcdef".repeat(4);
            let rule = rules[random(rules.len())].replace('\u{a0}', " ");
            let rule = if let "#x" | "!x" = &*rule {
                rule.replace('x', &digits)
            } else {
                rule
            };
            let set: [&[u8]; 4] = [b"ACL", b"SETUSER", b"u", rule.as_bytes()];
            given.push(rule.clone());
            assert_eq!(
                ours.ask_args(&set).await,
                theirs.ask_args(&set).await,
                "{given:?}"
            );
        }
        let get = "ACL GETUSER u";
        let (our_user, their_user) = (ours.ask(get).await, theirs.ask(get).await);
        assert_eq!(comparable(our_user), comparable(their_user), "{given:?}");
        let calls: Vec<String> = CALLS
            .split('|')
            .map(|it| format!("ACL DRYRUN u {it}"))
            .collect();
        let words =
            |line: &String| request(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let requests: Vec<u8> = calls.iter().flat_map(words).collect();
        ours.send(&requests).await;
        theirs.send(&requests).await;
        for call in calls {
            let (ours, theirs) = (ours.reply().await.unwrap(), theirs.reply().await.unwrap());
            assert_eq!(verdict(&ours), verdict(&theirs), "{call} with {given:?}");
        }
        assert_eq!(
            ours.ask("ACL SETUSER u reset").await,
            theirs.ask("ACL SETUSER u reset").await
        );
    }
}
