//! Runs loads and saves on many hosts at once, and measures them. Any error is a panic.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use infinicache_client::ObjectOptions;
use infinicache_host::clock;
use infinicache_socket::simulation::links::{self, Traffic};

use super::{
    cluster::{Cluster, REPLICAS, connect, front},
    model::Model,
    origin,
    readers::Reader,
    role::Role,
};
use crate::s3::Request;

/// The number of files that a rank of the Python package writes concurrently.
const SAVE_WINDOW: usize = 4;

/// The longest virtual time for any work.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The result of some work.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The bytes that the clients have read or written.
    pub bytes: u64,
    /// The virtual time until the last one finished.
    pub elapsed: Duration,
    /// The traffic of each node.
    pub nodes: Vec<Traffic>,
    /// The bytes to and from the proxies.
    pub proxy_bytes: u64,
    /// The bytes to and from S3.
    pub origin_bytes: u64,
}

impl Measured {
    /// Returns the useful bytes per second.
    pub fn rate(&self) -> f64 {
        self.bytes as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the traffic of the busiest node, divided by the mean.
    pub fn imbalance(&self) -> f64 {
        let each = || {
            self.nodes
                .iter()
                .map(|node| (node.sent + node.received) as f64)
        };
        each().fold(0.0, f64::max) * self.nodes.len() as f64 / each().sum::<f64>()
    }
}

impl Cluster {
    /// Stores the model in the bucket `cache` with the library.
    pub async fn store(&self) -> Measured {
        self.save("cache", 1, self.shape.model).await
    }

    /// Stores the model in the bucket `cache` with an S3 client: in parts of `part_bytes`, or else with one PUT
    /// for each file.
    pub async fn upload(&self, part_bytes: Option<usize>) -> Measured {
        let model = self.shape.model;
        self.measure(1, model, |_| {
            let content = self.content.clone();
            async move {
                let send = |method: &str, target: String, body: Vec<u8>| {
                    Request::in_bucket(method, "cache", &target)
                        .body(body)
                        .send(front())
                        .map(|response| response.expect("an upload failed"))
                        .boxed()
                };
                for file in 0..model.files {
                    let bytes = |range| content.pieces(file, range).concat();
                    let Some(part_bytes) = part_bytes else {
                        send("PUT", file.to_string(), bytes(0..model.file_bytes)).await;
                        continue;
                    };
                    let id = send("POST", format!("{file}?uploads"), Vec::new())
                        .await
                        .elements("UploadId")
                        .concat();
                    let mut parts = String::new();
                    for (number, (_, range)) in
                        (1..).zip(Model { files: 1, ..model }.ranges(part_bytes))
                    {
                        let etag = send(
                            "PUT",
                            format!("{file}?uploadId={id}&partNumber={number}"),
                            bytes(range),
                        )
                        .await
                        .etag();
                        parts += &format!(
                            "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
                        );
                    }
                    let document =
                        format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
                    send("POST", format!("{file}?uploadId={id}"), document.into()).await;
                }
            }
        })
        .await
    }

    /// Makes each of `ranks` write the files `each` with the library.
    pub async fn save(&self, bucket: &'static str, ranks: usize, each: Model) -> Measured {
        // The package declares its many files as unordered. A trainer with one file for each rank does not.
        let options = move || {
            if each.files > 1 {
                ObjectOptions::default().unordered()
            } else {
                ObjectOptions::default()
            }
        };
        self.measure(ranks, each, |rank| {
            let content = self.content.clone();
            async move {
                let bucket = &connect(bucket);
                let put = |file: usize| {
                    let pieces = content.pieces(file, 0..each.file_bytes);
                    async move { bucket.put(&file.to_string(), pieces, &options()).await }
                };
                let files = rank * each.files..(rank + 1) * each.files;
                let mut running = stream::iter(files).map(put).buffered(SAVE_WINDOW).boxed();
                while let Some(result) = running.next().await {
                    result.expect("a write failed");
                }
            }
        })
        .await
    }

    /// Makes each of `ranks` load the model.
    pub async fn load(&self, bucket: &'static str, ranks: usize, reader: Reader) -> Measured {
        let model = self.shape.model;
        self.measure(ranks, model, |_| {
            reader.load(bucket, model, self.content.clone())
        })
        .await
    }

    /// Runs `work` in `ranks` processes, which are spread over the hosts and each transfer `each`.
    pub(super) async fn measure<F>(
        &self,
        ranks: usize,
        each: Model,
        work: impl Fn(usize) -> F,
    ) -> Measured
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let traffic =
            |role: Role, count| (0..count).map(move |host| links::traffic(role.address(host)));
        let proxy_bytes = || {
            traffic(Role::Proxy, REPLICAS)
                .map(|proxy| proxy.sent + proxy.received)
                .sum::<u64>()
        };
        let nodes_before = Vec::from_iter(traffic(Role::Node, self.shape.nodes));
        let proxies_before = proxy_bytes();
        let origin_bytes = || {
            let origin = links::traffic(origin::ADDRESS);
            origin.sent + origin.received
        };
        let origin_before = origin_bytes();
        let began = clock::now();
        let start = |rank| {
            Role::Client
                .process(rank % self.shape.hosts)
                .spawn(work(rank).map(|()| clock::now()))
        };
        let mut ended = began;
        for task in Vec::from_iter((0..ranks).map(start)) {
            let result = clock::within(TIMEOUT, task).await.expect("a client hangs");
            ended = ended.max(result.expect("a client failed"));
        }
        let nodes = traffic(Role::Node, self.shape.nodes).zip(nodes_before);
        Measured {
            bytes: (ranks * each.bytes()) as u64,
            elapsed: ended - began,
            nodes: nodes
                .map(|(now, before)| Traffic {
                    sent: now.sent - before.sent,
                    received: now.received - before.received,
                })
                .collect(),
            proxy_bytes: proxy_bytes() - proxies_before,
            origin_bytes: origin_bytes() - origin_before,
        }
    }
}
