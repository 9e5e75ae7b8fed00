//! Tests the limit on the nodes to which a client connects, against a real cache.

use infinicache_client::{BucketOptions, Error};

#[test]
fn nodes_on_other_ports_are_not_contacted() {
    infinicache_local::run(async |address| {
        let value = vec![7; 3 << 20];
        let free = BucketOptions::default().build([&address])?;
        let confined = BucketOptions::default().node_port(1).build([&address])?;
        let pieces = vec![value.clone().into()];
        free.bucket("models")
            .put("a", pieces, &Default::default())
            .await?;
        for (client, uses_nodes) in [(free, true), (confined, false)] {
            let (bytes, _) = client.bucket("models").get_range("a", None, ..).await?;
            assert!(bytes == value);
            assert_eq!(client.read_totals().from_nodes > 0, uses_nodes);
        }
        Ok::<_, Error>(())
    })
    .unwrap();
}
