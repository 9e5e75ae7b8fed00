//! Tests the writes to a bucket whose outcome a fake gateway leaves unknown.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use infinicache_client::{Bucket, BucketOptions, ErrorKind, ObjectOptions};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use super::kind;

/// The bodies that a gateway has received.
type Bodies = Arc<Mutex<Vec<String>>>;

/// Starts a gateway that answers a method and a body with the status that `answer` returns, or else hangs up.
async fn start(answer: fn(&str, &str) -> Option<u16>) -> (Bucket, Bodies) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let bodies = Bodies::default();
    let received = bodies.clone();
    tokio::spawn(async move {
        loop {
            let mut socket = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await.unwrap() > 0 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |text| text.parse().unwrap())];
            socket.read_exact(&mut body).await.unwrap();
            let body = String::from_utf8_lossy(&body).into_owned();
            let status = answer(head.split(' ').next().unwrap(), &body);
            received.lock().unwrap().push(body);
            if let Some(status) = status {
                let headers = "etag: \"1\"\r\ncontent-length: 0\r\nconnection: close";
                let response = format!("HTTP/1.1 {status} -\r\n{headers}\r\n\r\n");
                socket.write_all(response.as_bytes()).await.unwrap();
            }
        }
    });
    let client = BucketOptions::default().build([url]).unwrap();
    (client.bucket("scratch"), bodies)
}

fn objects<const N: usize>(pairs: [(&str, &'static str); N]) -> Vec<(String, Bytes)> {
    pairs.map(|(key, value)| (key.into(), value.into())).into()
}

#[tokio::test]
async fn write_in_doubt_stops_the_later_ones_of_its_key() {
    let (bucket, bodies) = start(|_, body| (body != "lost").then_some(200)).await;
    let objects = objects([
        ("a", "first"),
        ("a", "lost"),
        ("a", "later"),
        ("b", "other"),
    ]);
    let stored = bucket.put_many(objects, &ObjectOptions::default()).await;
    let [first, lost, later, other] = stored.try_into().unwrap();
    assert_eq!(kind(lost), ErrorKind::OutcomeUnknown);
    assert_eq!(kind(later), ErrorKind::Unreachable);
    assert!(first.is_ok() && other.is_ok());
    assert_eq!(*bodies.lock().unwrap(), ["first", "lost", "other"]);
}

#[tokio::test]
async fn malformed_reply_to_a_batch_leaves_its_outcome_unknown() {
    let (bucket, _) = start(|method, _| Some(if method == "POST" { 200 } else { 412 })).await;
    let options = ObjectOptions::default().if_absent();
    for stored in bucket
        .put_many(objects([("a", "1"), ("b", "2")]), &options)
        .await
    {
        assert_eq!(kind(stored), ErrorKind::OutcomeUnknown);
    }
}
