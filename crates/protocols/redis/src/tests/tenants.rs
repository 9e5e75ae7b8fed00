//! Tests of tenants, which are users confined to their own key prefix.

use redis_protocol::resp2::types::BytesFrame;

use super::harness::{Peer, Running, bulk, request, simple};
use crate::table::COMMANDS;

/// Returns a server, an operator's client, and clients of two tenants with all permissions.
async fn with_tenants() -> (Running, Peer, Peer, Peer) {
    let server = Running::start().await;
    let mut operator = server.connect().await;
    for name in ["acme", "beta"] {
        let rules = format!("on >secret ~* &* +@all prefix={name}: quota=10gb");
        let set = format!("ACL SETUSER {name} {rules}");
        assert_eq!(operator.ask(&set).await, simple("OK"));
    }
    let [acme, beta] = [tenant(&server, "acme").await, tenant(&server, "beta").await];
    (server, operator, acme, beta)
}

async fn tenant(server: &Running, name: &str) -> Peer {
    let mut client = server.connect().await;
    let auth = format!("AUTH {name} secret");
    assert_eq!(client.ask(&auth).await, simple("OK"));
    client
}

/// Sends `line`, and returns the reply flattened into space-separated words.
async fn ask_text(client: &mut Peer, line: &str) -> String {
    fn words(frame: &BytesFrame) -> String {
        match frame {
            BytesFrame::Array(frames) => frames.iter().map(words).collect::<Vec<_>>().join(" "),
            BytesFrame::BulkString(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            BytesFrame::SimpleString(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            BytesFrame::Integer(number) => number.to_string(),
            BytesFrame::Error(text) => text.to_string(),
            BytesFrame::Null => "nil".into(),
        }
    }
    words(&client.ask(line).await)
}

#[tokio::test]
async fn tenant_has_own_keyspace_visible_to_operator() {
    let (_server, mut operator, mut acme, mut beta) = with_tenants().await;
    operator.prepare("SET k operator").await;
    beta.prepare("SET k beta").await;
    for (line, expected) in [
        ("SET k v", "OK"),
        ("GET k", "v"),
        ("MSET a 1 b 2", "OK"),
        ("MGET a b beta:k", "1 2 nil"),
        ("KEYS *", "a b k"),
        ("SCAN 0 MATCH a*", "0 a"),
        ("DBSIZE", "3"),
        ("RENAME a c", "OK"),
        ("COPY c d DB 3", "1"),
        ("MOVE c 3", "1"),
        ("EXISTS a c k beta:k acme:k", "1"),
        ("SELECT 3", "OK"),
        ("KEYS *", "c d"),
        ("FLUSHDB", "OK"),
        ("SELECT 0", "OK"),
        (
            "EVAL return{redis.call('GET',KEYS[1]),redis.call('DBSIZE')} 1 k",
            "v 2",
        ),
        ("EVAL return(redis.call('KEYS','*')) 0", "b k"),
        ("MULTI", "OK"),
        ("SET k w", "QUEUED"),
        ("SELECT 5", "QUEUED"),
        ("SET k x", "QUEUED"),
        ("EXEC", "OK OK OK"),
        ("GET k", "x"),
        ("SELECT 0", "OK"),
        ("GET k", "w"),
    ] {
        assert_eq!(ask_text(&mut acme, line).await, expected, "{line}");
    }
    assert_eq!(
        ask_text(&mut operator, "KEYS *").await,
        "acme:b acme:k beta:k k"
    );
    assert_eq!(ask_text(&mut operator, "GET acme:k").await, "w");
    assert_eq!(acme.ask("FLUSHALL").await, simple("OK"));
    assert_eq!(ask_text(&mut operator, "KEYS *").await, "beta:k k");
    assert_eq!(operator.ask("SET acme:new v").await, simple("OK"));
    assert_eq!(ask_text(&mut acme, "RANDOMKEY").await, "new");
    assert_eq!(beta.ask("GET k").await, bulk("beta"));
}

#[tokio::test]
async fn no_command_reads_or_changes_another_tenant() {
    let (server, mut operator, _, mut beta) = with_tenants().await;
    beta.prepare("SET k s3cret").await;
    beta.prepare("SET unse3n s3cret").await;
    beta.prepare("CLIENT SETNAME unse3n").await;
    let mut listener = tenant(&server, "beta").await;
    listener.prepare("SUBSCRIBE unse3n").await;
    operator.prepare("SET unse3n s3cret").await;
    // Otherwise `RESET` would turn a tenant's client into an operator.
    operator.prepare("ACL SETUSER default off").await;
    let arguments = [
        "",
        "*",
        "beta:k",
        "0 MATCH * COUNT 1000",
        "beta:k beta:k",
        "beta:k x",
        "beta:k 0",
        "beta:k 0 x",
        "beta:k copied",
        "1 beta:k",
        "return(redis.call('GET',KEYS[1])) 1 beta:k",
        "return(redis.call('KEYS','*')) 0",
        "0 1",
        "ON BCAST",
        "CHANNELS",
        "LIST",
        "GET *",
        "GETKEYS GET k",
        "HELP",
        "USAGE beta:k",
        "ENCODING beta:k",
        "COUNTKEYSINSLOT 0",
        "GETKEYSINSLOT 0 10",
        "KILL TYPE normal SKIPME no",
        "SETUSER acme prefix=",
        "SETUSER new on nopass ~* +@all",
    ];
    for spec in COMMANDS {
        for arguments in arguments {
            let mut client = tenant(&server, "acme").await;
            let line = format!("{} {arguments}", spec.name);
            let args: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
            client.send(&request(&args)).await;
            // Also catch indirect leaks, such as a copied value.
            client
                .send(b"MGET copied beta:k\r\nKEYS *\r\nQUIT\r\n")
                .await;
            let output = client.shutdown_and_read().await;
            let output = String::from_utf8_lossy(&output);
            assert!(
                !output.contains("s3cret") && !output.contains("unse3n"),
                "{line}: {output}"
            );
        }
    }
    let seen = ["GET beta:k", "GET beta:unse3n", "GET unse3n", "ACL USERS"];
    let mut replies = Vec::new();
    for line in seen {
        replies.push(ask_text(&mut operator, line).await);
    }
    assert_eq!(replies, ["s3cret", "s3cret", "s3cret", "acme beta default"]);
    assert_eq!(
        ask_text(&mut beta, "CLIENT GETNAME").await,
        "unse3n",
        "the other tenant should still be connected"
    );
}

#[tokio::test]
async fn server_wide_commands_are_denied_to_tenants() {
    let (_server, mut operator, mut acme, _) = with_tenants().await;
    for line in [
        "MONITOR",
        "CLIENT LIST",
        "CLIENT KILL 127.0.0.1:1",
        "CLIENT PAUSE 1",
        "CONFIG GET *",
        "ACL LIST",
        "ACL SETUSER acme prefix=",
        "SLOWLOG GET",
        "SCRIPT FLUSH",
        "IC.LINK",
    ] {
        let answer = ask_text(&mut acme, line).await;
        assert!(
            answer.starts_with("NOPERM User acme has no"),
            "{line}: {answer}"
        );
    }
    let dry = "ACL DRYRUN acme CONFIG GET *";
    assert!(
        ask_text(&mut operator, dry)
            .await
            .contains("no permissions")
    );
}

#[tokio::test]
async fn channels_are_per_tenant_and_visible_to_operator() {
    let (server, mut operator, mut acme, mut beta) = with_tenants().await;
    let (mut listener, mut other) = (tenant(&server, "acme").await, tenant(&server, "beta").await);
    assert_eq!(
        ask_text(&mut listener, "SUBSCRIBE news").await,
        "subscribe news 1"
    );
    assert_eq!(
        ask_text(&mut listener, "PSUBSCRIBE n*").await,
        "psubscribe n* 2"
    );
    assert_eq!(
        ask_text(&mut other, "SUBSCRIBE news").await,
        "subscribe news 1"
    );
    assert_eq!(ask_text(&mut acme, "PUBSUB CHANNELS").await, "news");
    assert_eq!(ask_text(&mut acme, "PUBSUB NUMSUB news").await, "news 1");
    assert_eq!(ask_text(&mut acme, "PUBSUB NUMPAT").await, "1");
    assert_eq!(ask_text(&mut beta, "PUBSUB NUMPAT").await, "0");
    operator.prepare("PSUBSCRIBE *").await;
    assert_eq!(acme.ask("PUBLISH news hello").await, BytesFrame::Integer(3));
    let words = |parts: &[&str]| {
        Some(BytesFrame::Array(
            parts.iter().map(|it| bulk(*it)).collect(),
        ))
    };
    assert_eq!(listener.reply().await, words(&["message", "news", "hello"]));
    assert_eq!(
        listener.reply().await,
        words(&["pmessage", "n*", "news", "hello"])
    );
    assert_eq!(
        operator.reply().await,
        words(&["pmessage", "*", "acme:news", "hello"])
    );
    assert_eq!(
        ask_text(&mut other, "PING").await,
        "pong ",
        "the other tenant should receive no message"
    );
    assert_eq!(
        ask_text(&mut listener, "UNSUBSCRIBE news").await,
        "unsubscribe news 1"
    );
    assert_eq!(acme.ask("PUBLISH news again").await, BytesFrame::Integer(2));
}

#[tokio::test]
async fn keyspace_notifications_omit_tenant_prefix() {
    let (server, mut operator, mut acme, mut beta) = with_tenants().await;
    operator
        .prepare("CONFIG SET notify-keyspace-events KEA")
        .await;
    let mut listener = tenant(&server, "acme").await;
    listener.prepare("PSUBSCRIBE __key*").await;
    beta.prepare("SET k v").await;
    acme.prepare("SET k v").await;
    let mut received = Vec::new();
    for _ in 0..2 {
        let Some(BytesFrame::Array(parts)) = listener.reply().await else {
            panic!("a message should be an array");
        };
        received.push(parts[2..].to_vec());
    }
    let words = |parts: [&str; 2]| parts.map(bulk).to_vec();
    let expected = [["__keyspace@0__:k", "set"], ["__keyevent@0__:set", "k"]];
    assert_eq!(received, expected.map(words));
}

#[tokio::test]
async fn invalidations_are_per_tenant() {
    let (server, mut operator, mut acme, mut beta) = with_tenants().await;
    let (mut acme_listener, mut beta_listener) =
        (tenant(&server, "acme").await, tenant(&server, "beta").await);
    let id = ask_text(&mut acme_listener, "CLIENT ID").await;
    let other = ask_text(&mut beta_listener, "CLIENT ID").await;
    let refused = ask_text(&mut acme, &format!("CLIENT TRACKING ON REDIRECT {other}")).await;
    assert!(refused.contains("does not exist"), "{refused}");
    let tracking = format!("CLIENT TRACKING ON REDIRECT {id}");
    assert_eq!(acme.ask(&tracking).await, simple("OK"));
    acme_listener
        .prepare("SUBSCRIBE __redis__:invalidate")
        .await;
    acme.prepare("GET k").await;
    beta.prepare("SET k v").await;
    beta.prepare("FLUSHALL").await;
    operator.prepare("SET k v").await;
    operator.prepare("SET acme:k v").await;
    let expected = [
        bulk("message"),
        bulk("__redis__:invalidate"),
        BytesFrame::Array(vec![bulk("k")]),
    ];
    assert_eq!(
        acme_listener.reply().await,
        Some(BytesFrame::Array(expected.to_vec()))
    );
    acme.prepare("GET other").await;
    operator.prepare("FLUSHALL").await;
    let Some(BytesFrame::Array(all)) = acme_listener.reply().await else {
        panic!("a message should be an array");
    };
    assert_eq!(all[2], BytesFrame::Null);
}

#[tokio::test]
async fn connection_state_never_crosses_prefixes() {
    let (server, mut operator, mut acme, _) = with_tenants().await;
    acme.prepare("SET k acme").await;
    operator.prepare("SET k operator").await;
    for begun in ["WATCH k", "MULTI", "CLIENT TRACKING ON"] {
        let mut client = server.connect().await;
        client.prepare(begun).await;
        let answer = match begun {
            "MULTI" => {
                client.prepare("AUTH acme secret").await;
                ask_text(&mut client, "EXEC").await
            }
            _ => ask_text(&mut client, "AUTH acme secret").await,
        };
        assert!(answer.contains("another prefix"), "{begun}: {answer}");
        assert_eq!(client.ask("GET k").await, bulk("operator"));
    }
    // `HELLO` fails on the invalid name, but has already switched the user.
    let mut client = server.connect().await;
    let hello = ["HELLO", "3", "AUTH", "acme", "secret", "SETNAME", "a b"];
    let hello = hello.map(str::as_bytes);
    assert!(matches!(
        client.ask_args(&hello).await,
        BytesFrame::Error(_)
    ));
    assert_eq!(client.ask("GET k").await, bulk("acme"));
    assert_eq!(client.ask("RESET").await, simple("RESET"));
    assert_eq!(client.ask("GET k").await, bulk("operator"));
    // Changing the quota keeps the user's connections. Changing the prefix closes them.
    assert_eq!(
        operator.ask("ACL SETUSER acme quota=1gb").await,
        simple("OK")
    );
    assert_eq!(acme.ask("GET k").await, bulk("acme"));
    assert_eq!(
        operator.ask("ACL SETUSER acme prefix=new:").await,
        simple("OK")
    );
    assert_eq!(acme.until_closed().await, b"");
    assert_eq!(
        tenant(&server, "acme").await.ask("GET k").await,
        BytesFrame::Null
    );
}

#[tokio::test]
async fn tenant_rules_are_listed_and_validated() {
    let (_server, mut operator, ..) = with_tenants().await;
    let list = ask_text(&mut operator, "ACL LIST").await;
    assert!(
        list.contains("prefix=acme: quota=10737418240 ~* &* +@all"),
        "{list}"
    );
    let user = ask_text(&mut operator, "ACL GETUSER acme").await;
    assert!(user.contains("prefix acme: quota 10737418240"), "{user}");
    for (rules, why) in [
        ("new prefix=acme", "A prefix must not start with another"),
        ("new prefix=acme:x:", "A prefix must not start with another"),
        ("new prefix=a*", "A prefix must have at most"),
        ("new quota=1gb", "A quota requires a prefix"),
        ("new prefix=new: quota=much", "A quota must be a number"),
        (
            "default prefix=new:",
            "The user 'default' cannot have a prefix",
        ),
    ] {
        let refused = ask_text(&mut operator, &format!("ACL SETUSER {rules}")).await;
        assert!(refused.contains(why), "{rules}: {refused}");
    }
    assert_eq!(
        ask_text(&mut operator, "ACL USERS").await,
        "acme beta default"
    );
    assert_eq!(operator.ask("ACL SETUSER acme prefix=").await, simple("OK"));
    assert_eq!(
        operator.ask("ACL SETUSER new prefix=acme").await,
        simple("OK")
    );
}
