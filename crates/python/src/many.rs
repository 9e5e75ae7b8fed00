//! The work of an operation on many objects, which may be in several buckets.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all};
use infinicache_client::{Bucket, BucketClient, Error, ErrorKind};

use crate::{
    outcome::{Outcome, Output},
    slow_path,
};

/// Returns the outcomes for the keys and items of one bucket.
type Work<T> = fn(Bucket, Vec<String>, Vec<T>) -> BoxFuture<'static, Vec<Outcome>>;

/// The objects of an operation, each with a `T` such as its buffer.
pub(crate) struct Objects<T> {
    client: BucketClient,
    paths: Vec<String>,
    by_bucket: BTreeMap<String, Group<T>>,
}

/// The objects of one bucket.
struct Group<T> {
    /// Their positions among all objects.
    indexes: Vec<usize>,
    keys: Vec<String>,
    items: Vec<T>,
}

impl<T: Send> Objects<T> {
    /// Groups the objects. Returns the first path that is not `BUCKET/KEY` as the error.
    pub(crate) fn new(
        client: BucketClient,
        paths: Vec<String>,
        items: impl IntoIterator<Item = T>,
    ) -> Result<Self, String> {
        let mut by_bucket = BTreeMap::new();
        for (index, (path, item)) in paths.iter().zip(items).enumerate() {
            let names = path.split_once('/');
            let names = names.filter(|(bucket, key)| !bucket.is_empty() && !key.is_empty());
            let (bucket, key) = names.ok_or_else(|| path.clone())?;
            let group = by_bucket.entry(bucket.to_owned()).or_insert_with(|| Group {
                indexes: Vec::new(),
                keys: Vec::new(),
                items: Vec::new(),
            });
            group.indexes.push(index);
            group.keys.push(key.to_owned());
            group.items.push(item);
        }
        Ok(Self {
            client,
            paths,
            by_bucket,
        })
    }

    /// Runs `work` on the keys and items of each bucket concurrently, and returns its outcomes in order.
    pub(crate) async fn run(self, work: Work<T>) -> Outcome {
        let mut indexes = Vec::new();
        let mut running = Vec::new();
        for (name, group) in self.by_bucket {
            indexes.extend(group.indexes);
            running.push(work(self.client.bucket(name), group.keys, group.items));
        }
        let outcomes = join_all(running).await.into_iter().flatten();
        slow_path::observe(&self.client.bucket(""));
        let outcomes = BTreeMap::from_iter(indexes.into_iter().zip(outcomes)).into_values();
        Ok(Output::Many(self.paths.into_iter().zip(outcomes).collect()))
    }
}

/// Converts the results of reads, with `None` for each object that does not exist.
pub(crate) fn unless_missing<T>(
    results: Vec<Result<T, Error>>,
    output: fn(T) -> Output,
) -> Vec<Outcome> {
    let convert = |result: Result<T, Error>| match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Output::Nothing),
        result => Ok(output(result?)),
    };
    results.into_iter().map(convert).collect()
}
