//! Checks that volumes find their files in the store of each release. See `docs/releasing.md`.

#[path = "../../../../cli/tests/compat/host/archive.rs"]
mod archive;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use infinicache_client::{BucketOptions, directory::Source};
use serde::Deserialize;

use self::archive::{ARCHIVE, Archive, files_in};
use super::{Fetcher, FillProgress, Prepared, Preparer, options_of};
use crate::{
    caches::Caches,
    messages::{PublishRequest, VolumeCapability},
    metrics::PluginMetrics,
    options::Medium,
    request::VolumeRequest,
    store::FileStore,
    volumes::{Volumes, id_of},
};

/// The archive's `requests.json`.
#[derive(Deserialize)]
struct Requests {
    caches: Vec<String>,
    pods: PathBuf,
    volumes: Vec<RecordedVolume>,
}

#[derive(Deserialize)]
struct RecordedVolume {
    target: String,
    attributes: BTreeMap<String, String>,
    secret: BTreeMap<String, String>,
    /// False if it was unpublished, so that only its files remain.
    exists: bool,
}

impl RecordedVolume {
    fn parse(&self, pods: &Path) -> VolumeRequest {
        let mut context = self.attributes.clone();
        for field in ["name", "namespace", "uid"] {
            context.insert(format!("csi.storage.k8s.io/pod.{field}"), "pod".into());
        }
        let request = PublishRequest {
            volume_id: "volume".into(),
            target_path: self.target.clone(),
            capability: Some(VolumeCapability { mount: Some(()) }),
            secrets: self.secret.clone(),
            context,
        };
        let volume = VolumeRequest::parse(&request, pods).unwrap();
        // The server that replays the listings ignores credentials.
        let has_key = self.secret.keys().any(|key| key.ends_with("_KEY_ID"));
        assert_eq!(volume.login.access_key.is_some(), has_key);
        assert_eq!(volume.login.hub_token.as_ref(), self.secret.get("HF_TOKEN"));
        volume
    }
}

#[tokio::test]
async fn released_stores_supply_volumes_without_a_fetch() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cli/tests/compat");
    let releases = fs::read_dir(releases).unwrap();
    let archives = releases.map(|release| release.unwrap().path().join(ARCHIVE));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert!(!archives.is_empty());
    for archive in archives {
        println!("checking {archive:?}");
        assert_reused(&Archive::unpack(&archive)).await;
    }
}

async fn assert_reused(archive: &Archive) {
    let requests: Requests = archive.json("requests.json");
    let metrics = Arc::new(PluginMetrics::new());
    let volumes = Volumes::open(&archive.path("store"), Medium::Disk).unwrap();
    let store = FileStore::open(volumes.store_root(), None, 1, metrics.evicted.clone()).unwrap();
    let records = volumes.recover().unwrap();
    let preparer = Preparer::new(Caches::new(&requests.caches, None), store, metrics.clone());
    let url = archive.serve_listings().await;
    let options = BucketOptions::default().access_key("key", "secret-only-for-tests");
    let client = options.mirror_url(&url).build([&url]).unwrap();

    for recorded in &requests.volumes {
        let volume = recorded.parse(&requests.pods);
        // The names of the files depend on the cache's recorded address, whose port may be taken
        // now. So this is `Preparer::prepare` with another client.
        let cache = preparer
            .caches
            .permit(&volume, BucketOptions::default())
            .await
            .unwrap();
        let options = options_of(&volume, Arc::default());
        let fetcher = Fetcher {
            volume: &volume,
            source: Source::new(&client, &volume.selection.source, options).unwrap(),
            cache: &cache.identity,
            written: Arc::default(),
        };
        let prepared = preparer.fetch(&fetcher, &FillProgress::default()).await;
        let Prepared::New {
            record,
            manifest,
            hold,
        } = prepared.expect("the store has every file")
        else {
            panic!("expected a new volume");
        };
        assert_eq!(metrics.fetched.get(), 0);

        let old = records.iter().find(|old| old.target == volume.target);
        assert_eq!(old.is_some(), recorded.exists);
        assert_eq!(volumes.has_tree(&volume.target), recorded.exists);
        let Some(old) = old else { continue };
        // Otherwise a running pod would get a conflict, or another version after a reboot.
        assert_eq!(old.selection, record.selection);
        assert_eq!((&old.cache, &old.url), (&record.cache, &record.url));
        assert_eq!(old.files, record.files);

        let id = id_of(&volume.target);
        let new_tree = archive.path(&id);
        let names = Vec::from_iter(manifest.files.iter().map(|file| &*file.name));
        hold.link(&names, &new_tree).unwrap();
        let old_tree = archive.path("store/v1/disk/trees").join(id);
        assert_eq!(files_in(&new_tree), files_in(&old_tree));
    }
}
