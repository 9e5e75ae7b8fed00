//! Tests clients that send all their commands before they read any reply.

use crate::{cluster::Cluster, resp::Raw, values::Value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_can_send_everything_before_reading() {
    let cluster = Cluster::start(|up| up).await;
    let mut client = Raw::connect(cluster.address()).await;
    for (writer, pairs, size) in [(1, 10, 1 << 20), (2, 300, 50_000), (3, 10_000, 100)] {
        let mut value = Value::new(writer, size);
        for _ in 0..pairs {
            client.begin_set("key", size).await;
            client.send_part(&value, 0, size).await;
            client.send(b"\r\nGET key\r\n").await;
            value = value.next(size);
        }
        let mut value = Value::new(writer, size);
        for _ in 0..pairs {
            assert_eq!(client.line().await, "+OK");
            let length = client.line().await;
            assert_eq!(length, format!("${size}"), "{value:?}");
            assert_eq!(client.end_get(size, async || {}).await, value);
            value = value.next(size);
        }
    }
}
