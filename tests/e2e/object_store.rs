//! Runs the conformance tests of the `object_store` crate against the cache.

use infinicache_client::CacheStore;
use object_store::{
    Attribute, Attributes, Error, GetOptions, ObjectStore, ObjectStoreExt, integration, path::Path,
};

use crate::cluster::Cluster;

async fn start() -> (Cluster, CacheStore) {
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2)).await;
    let store = CacheStore::new(cluster.client().await);
    (cluster, store)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_object_store_conformance_tests() {
    let (_cluster, store) = start().await;
    integration::put_get_delete_list(&store).await;
    integration::list_uses_directories_correctly(&store).await;
    integration::list_with_delimiter(&store).await;
    integration::list_with_offset_exclusivity(&store).await;
    integration::get_opts(&store).await;
    integration::put_opts(&store, true).await;
    integration::rename_and_copy(&store).await;
    integration::copy_if_not_exists(&store).await;
    integration::copy_rename_nonexistent_object(&store).await;
    let nothing = integration::get_nonexistent_object(&store, None).await;
    assert!(
        matches!(nothing, Err(Error::NotFound { .. })),
        "{nothing:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supports_streaming_and_multipart_uploads() {
    let (_cluster, store) = start().await;
    integration::stream_get(&store).await;
    integration::multipart_race_condition(&store, true).await;
    integration::multipart_out_of_order(&store).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_and_versions_are_rejected() {
    let (_cluster, store) = start().await;
    let path = Path::from("page.html");
    let attributes = Attributes::from_iter([(Attribute::ContentType, "text/html")]);
    let refused = store.put_opts(&path, "<p>".into(), attributes.into()).await;
    assert!(
        matches!(refused, Err(Error::NotImplemented { .. })),
        "{refused:?}"
    );

    store.put(&path, "<p>".into()).await.unwrap();
    let earlier = GetOptions::new().with_version(Some("1-1"));
    let refused = store.get_opts(&path, earlier).await;
    assert!(
        matches!(refused, Err(Error::NotSupported { .. })),
        "{refused:?}"
    );
}
