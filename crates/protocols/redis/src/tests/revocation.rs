//! Tests that revoking a permission also ends the operations that rely on it.

use redis_protocol::resp2::types::BytesFrame;

use super::{
    access::with_user,
    harness::{bulk, request, simple},
};

#[tokio::test]
async fn revocation_closes_affected_connection() {
    for (started, revocation) in [
        ("SUBSCRIBE news", "SETUSER app resetchannels &other"),
        ("SUBSCRIBE news", "SETUSER app -subscribe"),
        ("PSUBSCRIBE new*", "SETUSER app resetchannels &news"),
        ("SSUBSCRIBE news", "SETUSER app resetchannels"),
        ("MONITOR", "SETUSER app -@admin"),
        ("CLIENT TRACKING ON BCAST", "SETUSER app -client|tracking"),
        ("PING", "DELUSER app"),
    ] {
        let (_server, mut admin, mut user) = with_user("~* &* +@all").await;
        assert!(!matches!(user.ask(started).await, BytesFrame::Error(_)));
        admin.prepare(&format!("ACL {revocation}")).await;
        admin.prepare("PUBLISH news secret").await;
        admin.prepare("SPUBLISH news secret").await;
        let rest = String::from_utf8(user.until_closed().await).unwrap();
        assert!(!rest.contains("secret"), "{started}, {revocation}: {rest}");
    }
}

#[tokio::test]
async fn unrelated_revocation_keeps_subscription() {
    let (_server, mut admin, mut user) = with_user("~* &* +@all").await;
    user.prepare("SUBSCRIBE news").await;
    let narrowed = admin
        .ask("ACL SETUSER app resetkeys resetchannels &news -get")
        .await;
    assert_eq!(narrowed, simple("OK"));
    assert_eq!(
        admin.ask("PUBLISH news hello").await,
        BytesFrame::Integer(1)
    );
    let message = BytesFrame::Array(vec![bulk("message"), bulk("news"), bulk("hello")]);
    assert_eq!(user.reply().await, Some(message));
}

#[tokio::test]
async fn paused_command_is_checked_again() {
    let (_server, mut admin, mut user) = with_user("~* +@all").await;
    admin.prepare("CLIENT PAUSE 600000 WRITE").await;
    user.send(&[request(&[b"PING"]), request(&[b"SET", b"k", b"v"])].concat())
        .await;
    // Replies are flushed when the next command starts to wait.
    assert_eq!(user.reply().await, Some(simple("PONG")));
    admin.prepare("ACL SETUSER app -set").await;
    admin.prepare("CLIENT UNPAUSE").await;
    assert!(
        matches!(user.reply().await, Some(BytesFrame::Error(text)) if text.starts_with("NOPERM"))
    );
    assert_eq!(admin.ask("GET k").await, BytesFrame::Null);
}

#[tokio::test]
async fn acl_log_names_denied_command() {
    let (_server, mut admin, mut user) = with_user("-@all").await;
    user.ask("GET k").await;
    let log = format!("{:?}", admin.ask("ACL LOG").await);
    assert!(log.contains("cmd=get"), "{log}");
}
