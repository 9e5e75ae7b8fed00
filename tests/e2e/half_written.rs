//! Tests that an incomplete write leaves the previous value intact.

use std::{
    io,
    pin::Pin,
    process::Stdio,
    task::{Context, Poll},
};

use infinicache_client::PutOptions;
use redis::AsyncCommands;
use tokio::{
    io::{AsyncRead, AsyncWriteExt, ReadBuf},
    process::Command,
};

use crate::{
    cluster::{Cluster, until},
    values::Value,
};

const SIZE: u64 = 8 << 20;

/// Stores and returns the value that must survive an aborted write.
async fn old_value(cluster: &Cluster) -> Value {
    let value = Value::new(1, 2_000_000);
    let () = cluster
        .redis()
        .await
        .set("key", value.bytes())
        .await
        .unwrap();
    value
}

/// Waits until the write is aborted and its chunks are freed, and checks that `old` is intact.
async fn until_aborted(cluster: &Cluster, old: &Value) {
    until("the write is aborted", async || {
        let metrics = cluster.metrics().await;
        let open = metrics.total("infinicache_proxy_open_writes");
        let abandoned = metrics.total("infinicache_proxy_writes_aborted_total");
        let pending = metrics.total("infinicache_node_pending_bytes");
        (open == 0.0 && abandoned > 0.0 && pending == 0.0).then_some(())
    })
    .await;
    let mut redis = cluster.redis().await;
    old.assert_is(&redis.get::<_, Vec<u8>>("key").await.unwrap());
    old.assert_is(&cluster.client().await.get("key").await.unwrap());
    let placed = async || {
        let metrics = cluster.metrics().await;
        metrics.total("infinicache_node_placed_bytes")
    };
    // The 10+2 code, plus a margin for bookkeeping.
    until("the partial value is freed", async || {
        let most = old.size as f64 * 1.2 + 100_000.0;
        (placed().await < most).then_some(())
    })
    .await;
}

#[tokio::test]
async fn disconnect_mid_value_keeps_the_old_value() {
    let cluster = Cluster::start(|up| up).await;
    let old = old_value(&cluster).await;
    let new = Value::new(2, SIZE);
    let mut raw = cluster.raw().await;
    raw.begin_set("key", SIZE).await;
    raw.send_part(&new, 0, SIZE / 2).await;
    old.assert_is(&cluster.client().await.get("key").await.unwrap());
    drop(raw);
    until_aborted(&cluster, &old).await;
}

#[tokio::test]
async fn disconnect_before_final_crlf_keeps_the_old_value() {
    let cluster = Cluster::start(|up| up).await;
    let old = old_value(&cluster).await;
    let mut raw = cluster.raw().await;
    raw.begin_set("key", SIZE).await;
    // Everything except the CRLF that ends the command.
    raw.send_part(&Value::new(2, SIZE), 0, SIZE).await;
    drop(raw);
    until_aborted(&cluster, &old).await;
}

#[tokio::test]
async fn stalled_writer_is_dropped_and_old_value_kept() {
    // Long enough that a pause of the test itself does not drop the other connections.
    let cluster = Cluster::start(|up| up.stall_timeout("5s")).await;
    let old = old_value(&cluster).await;
    let mut raw = cluster.raw().await;
    raw.begin_set("key", SIZE).await;
    raw.send_part(&Value::new(2, SIZE), 0, SIZE / 2).await;
    raw.closed().await;
    until_aborted(&cluster, &old).await;
    let stalled = until("the dropped client is counted", async || {
        let metrics = cluster.metrics().await;
        let name = "infinicache_proxy_connections_closed_total";
        Some(metrics.of(name, "reason", "stalled")).filter(|count| *count > 0.0)
    })
    .await;
    assert_eq!(stalled, 1.0);
}

/// A reader that yields its bytes and then stays pending forever.
struct Half(Vec<u8>);

impl AsyncRead for Half {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_empty() {
            return Poll::Pending;
        }
        let most = buffer.remaining().min(self.0.len());
        buffer.put_slice(&self.0[..most]);
        self.0.drain(..most);
        Poll::Ready(Ok(()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_put_keeps_the_old_value() {
    let cluster = Cluster::start(|up| up).await;
    let old = old_value(&cluster).await;
    let client = cluster.client().await;
    let half = Half(Value::new(2, SIZE).part(0, SIZE / 2));
    let put = client.put_reader("key", half, PutOptions::default().size(SIZE));
    tokio::select! {
        _ = put => panic!("the put finished with half of its value"),
        () = until("the write is in progress", async || {
            let metrics = cluster.metrics().await;
            let open = metrics.total("infinicache_proxy_open_writes");
            (open > 0.0).then_some(())
        }) => {}
    }
    until_aborted(&cluster, &old).await;
}

#[tokio::test]
async fn killed_smart_client_keeps_the_old_value() {
    let cluster = Cluster::start(|up| up).await;
    let old = old_value(&cluster).await;
    let mut put = Command::new(crate::outside::infinicache())
        .args(["put", "key", "-", "--quiet", "--server"])
        .arg(cluster.address().to_string())
        .stdin(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let half = Value::new(2, SIZE).part(0, SIZE / 2);
    let mut input = put.stdin.take().unwrap();
    input.write_all(&half).await.unwrap();
    until("the write is in progress", async || {
        let metrics = cluster.metrics().await;
        (metrics.total("infinicache_node_pending_bytes") > 0.0).then_some(())
    })
    .await;
    put.kill().await.unwrap();
    until_aborted(&cluster, &old).await;
}
