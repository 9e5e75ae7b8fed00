//! What released programs left on a client's host: fetched directories, and a store of volumes.
//!
//! New volumes must also reuse the files of that store. A mount needs privileges, so the plug-in's
//! own tests check that, in `preparation/tests.rs`.

mod archive;

use std::{
    collections::BTreeMap,
    fs,
    future::pending,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use clap::Parser;
use infinicache::http;
use infinicache_client::{BucketOptions, ObjectOptions, directory::DirectoryOptions};
use infinicache_csi::PluginOptions;
use tempfile::TempDir;

use self::archive::{ARCHIVE, Archive, DiskFile, files_in};
use crate::{
    harness::{Cache, PROGRAM, poll, request, within_deadline},
    processes::ports,
    release::Release,
};

/// The file in a fetched directory that lists the others.
const RECORD: &str = ".infinicache.json";

const KEY_ID: &str = "key";
const SECRET: &str = "secret-only-for-tests";

/// Runs the CSI plug-in in this process, and returns its admin address. It mounts nothing.
pub(crate) async fn start_plugin(kubelet: &Path, store: &Path) -> SocketAddr {
    fs::create_dir_all(kubelet.join("plugins_registry")).unwrap();
    let [admin] = ports().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let options = PluginOptions::parse_from([
        "infinicache-csi".to_owned(),
        "--node-name=host".to_owned(),
        format!("--kubelet-dir={}", kubelet.display()),
        format!("--store-dir={}", store.display()),
        format!("--admin-listen={admin}"),
    ]);
    let plugin = tokio::spawn(infinicache_csi::run(options, pending()));
    let listening = poll("the plug-in", async || http::connect(admin).await.ok());
    tokio::select! {
        exit = plugin => panic!("the plug-in exited: {exit:?}"),
        _ = listening => admin,
    }
}

/// Returns each released directory that has the files of `source`, with its release and its archive.
fn directories_of(source: &str) -> Vec<(Release, Archive, PathBuf)> {
    let mut directories = Vec::new();
    for release in Release::with(ARCHIVE) {
        // Release 0.4.0 could not fetch two sources into one directory.
        let both = (release.name != "0.4.0").then_some("both");
        for name in [source].into_iter().chain(both) {
            let archive = Archive::unpack(&release.path(ARCHIVE));
            let directory = archive.path("directories").join(name);
            directories.push((release, archive, directory));
        }
    }
    directories
}

/// Returns the files of a fetched directory without its record, which follows the source and the patterns of a fetch.
fn fetched_files(directory: &Path) -> BTreeMap<String, DiskFile> {
    let mut files = files_in(directory);
    files.remove(RECORD).expect("the directory has a record");
    files
}

#[tokio::test]
async fn released_directories_of_a_hub_are_current() {
    for (release, archive, directory) in directories_of("hub") {
        let url = archive.serve_listings().await;
        let options = BucketOptions::default().access_key(KEY_ID, SECRET);
        let client = options.mirror_url(&url).build([&url]).unwrap();
        let fetch = async |options| {
            let fetching = client.fetch_directory("hf://acme/tiny", &directory, options);
            within_deadline("the directory", fetching).await.unwrap();
            fetched_files(&directory)
        };

        let expected = fetched_files(&directory);
        let current = fetch(DirectoryOptions::default()).await;
        assert_eq!(current, expected, "{}", release.name);

        // The record makes these the source's files, which other patterns keep without a word.
        let options = DirectoryOptions::default().exclude("README.md");
        let updated = fetch(options.on_event(|event| panic!("{event}"))).await;
        assert_eq!(updated, expected, "{}", release.name);
    }
}

#[tokio::test]
async fn released_directories_of_a_bucket_are_current_and_can_be_updated() {
    for (release, archive, directory) in directories_of("bucket") {
        let keys = archive.path("keys");
        fs::write(&keys, format!("{KEY_ID} {SECRET} *:write\n")).unwrap();
        let [s3] = ports();
        let cache = Cache::start(PROGRAM, |up| {
            up.args(["--bucket=models,etag=md5", &format!("--s3-port={s3}")])
                .arg("--s3-keys-file")
                .arg(&keys)
        })
        .await;
        let options = BucketOptions::default().access_key(KEY_ID, SECRET);
        let client = options.build([format!("http://127.0.0.1:{s3}")]).unwrap();
        let bucket = client.bucket("models");
        let put = async |key: &str, content: Vec<u8>| {
            let options = ObjectOptions::default();
            let putting = bucket.put(key, vec![content.into()], &options);
            within_deadline("a put", putting).await.unwrap();
        };
        let fetch = async || {
            let options = DirectoryOptions::default();
            let fetching = client.fetch_directory("s3://models", &directory, options);
            within_deadline("the directory", fetching).await.unwrap();
            fetched_files(&directory)
        };
        for (key, file) in files_in(&archive.path("bucket")) {
            put(&key, file.content).await;
        }

        let mut expected = fetched_files(&directory);
        assert_eq!(fetch().await, expected, "{}", release.name);

        // An update replaces only the files that it knows to be fetched.
        let changed = "tiny/config.json";
        put(changed, b"changed".into()).await;
        let mut updated = fetch().await;
        assert_eq!(updated[changed].content, b"changed", "{}", release.name);
        updated.remove(changed).unwrap();
        expected.remove(changed).unwrap();
        assert_eq!(updated, expected, "{}", release.name);
        cache.stop().await;
    }
}

#[tokio::test]
async fn released_stores_of_volumes_open_with_all_their_files() {
    for release in Release::with(ARCHIVE) {
        let archive = Archive::unpack(&release.path(ARCHIVE));
        let store = archive.path("store");
        let expected = files_in(&store);
        // The recorded pods are in another directory, so the plug-in does not take them for deleted.
        let kubelet = TempDir::new().unwrap();
        let admin = start_plugin(kubelet.path(), &store).await;

        // Files count as in use only if the record of their volume was understood.
        let (_, page) = request(admin, "GET", "/metrics").await;
        for (name, bytes) in archive.json::<BTreeMap<String, u64>>("metrics.json") {
            let sample = format!("infinicache_csi_{name} {bytes}");
            let is_served = page.lines().any(|line| line == sample);
            assert!(is_served, "{}: expected {sample}:\n{page}", release.name);
        }
        assert_eq!(files_in(&store), expected, "{}", release.name);
    }
}
