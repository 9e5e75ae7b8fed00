//! Runs the Rust programs in `examples/`, of this crate and of the repository, against an in-process cache.

#[allow(dead_code, reason = "a test has its own main")]
#[path = "../../../examples/bucket.rs"]
mod bucket;

#[allow(dead_code, reason = "a test has its own main")]
#[path = "../examples"]
mod examples {
    pub(crate) mod cache_aside;
    pub(crate) mod compare_and_set;
    #[cfg(feature = "object_store")]
    pub(crate) mod object_store;
    pub(crate) mod streaming;
}

use infinicache_client::{BucketOptions, Client};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/examples.rs");

#[test]
fn examples_run_successfully() {
    let run = async |address| {
        let buckets = BucketOptions::default().build([&address])?;
        bucket::run(&buckets, SOURCE.as_ref()).await?;
        let cache = &Client::connect([address]).await?;
        let copy = concat!(env!("CARGO_TARGET_TMPDIR"), "/copy");
        examples::streaming::run(cache, SOURCE, copy).await?;
        assert_eq!(std::fs::read(copy)?, std::fs::read(SOURCE)?);
        examples::cache_aside::run(cache).await?;
        examples::compare_and_set::run(cache).await?;
        #[cfg(feature = "object_store")]
        examples::object_store::run(cache).await?;
        Ok::<_, Box<dyn std::error::Error>>(())
    };
    infinicache_local::run(run).unwrap();
}
