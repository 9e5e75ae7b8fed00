//! Tests of the pipelined commands of smart clients, which run concurrently.

use infinicache_wire::{
    WriteId,
    control::{CommitReply, Located, Opened},
};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    access::with_user,
    harness::{Peer, error},
};

const FORBIDDEN: &str = "NOPERM No permissions to access a key";

/// Sends `lines` in one write, and returns their replies.
async fn pipeline<const N: usize>(peer: &mut Peer, lines: [String; N]) -> [BytesFrame; N] {
    peer.send((lines.join("\r\n") + "\r\n").as_bytes()).await;
    let mut replies = Vec::new();
    for _ in lines {
        replies.push(peer.reply().await.unwrap());
    }
    replies.try_into().unwrap()
}

fn json(reply: &BytesFrame) -> &[u8] {
    match reply {
        BytesFrame::BulkString(json) => json,
        other => panic!("{other:?}"),
    }
}

/// Opens a write for each key. Their values are empty, and so need no units.
async fn open<const N: usize>(peer: &mut Peer, keys: [&str; N]) -> [WriteId; N] {
    let replies = pipeline(peer, keys.map(|key| format!("IC.OPEN {key} 0"))).await;
    replies.map(|reply| {
        serde_json::from_slice::<Opened>(json(&reply))
            .unwrap()
            .write
    })
}

#[tokio::test]
async fn lookups_keep_their_order_and_each_needs_its_permission() {
    let (_server, mut admin, mut user) = with_user("~app:* +@all").await;
    admin
        .prepare("MSET app:1 x app:2 xx app:3 xxx other xxxx")
        .await;
    let keys = ["app:2", "app:none", "app:1", "other", "app:3"];
    let [two, missing, one, other, three] =
        pipeline(&mut user, keys.map(|key| format!("IC.LOCATE {key}"))).await;
    let size = |reply| {
        serde_json::from_slice::<Located>(json(&reply))
            .unwrap()
            .size
    };
    assert_eq!([one, two, three].map(size), [1, 2, 3]);
    assert_eq!(missing, BytesFrame::Null);
    assert_eq!(other, error(FORBIDDEN));
}

#[tokio::test]
async fn commits_keep_their_order_and_their_own_outcomes() {
    let (server, mut admin, mut user) = with_user("~app:* +@all").await;
    admin.prepare("SET taken x").await;
    let [first, aborted, taken, last] =
        open(&mut admin, ["first", "aborted", "taken", "last"]).await;
    admin.prepare(&format!("IC.ABORT {aborted}")).await;
    // The second and third need no node, and so finish before the first.
    let commits = [
        format!("IC.COMMIT {first} 0"),
        format!("IC.COMMIT {aborted} 0"),
        format!("IC.COMMIT {taken} 0 NX"),
        format!("IC.COMMIT {last} 0"),
    ];
    for reply in pipeline(&mut user, commits.clone()).await {
        assert_eq!(reply, error(FORBIDDEN));
    }

    let [stored_first, refused, unmet, stored_last] = pipeline(&mut admin, commits).await;
    let outcome = |reply| serde_json::from_slice::<CommitReply>(json(&reply)).unwrap();
    assert!(
        matches!(&refused, BytesFrame::Error(text) if text.starts_with("NOWRITE")),
        "{refused:?}"
    );
    assert_eq!(outcome(unmet), CommitReply::ConditionFailed);
    for (key, write, reply) in [("first", first, stored_first), ("last", last, stored_last)] {
        let location = server.cache.keyspace.peek_location(key.as_bytes()).await;
        let located = location.unwrap().unwrap().located;
        assert_eq!(located.write, write);
        assert_eq!(
            outcome(reply),
            CommitReply::Stored {
                version: located.version
            }
        );
    }
}
