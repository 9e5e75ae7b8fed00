//! Reads a release's `host.tar`, which `tests/clients/volumes/record.py` writes and describes.
//!
//! The tests of the CSI plug-in include this file too.

use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
};

use axum::{
    Router,
    http::{Method, StatusCode, Uri},
};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::net::TcpListener;

/// The name of the archive in a release's directory.
pub(crate) const ARCHIVE: &str = "host.tar";

/// An unpacked archive, with the times, modes and hard links of its files.
pub(crate) struct Archive(TempDir);

/// A file on the disk. One that is fetched again has another inode.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DiskFile {
    pub(crate) inode: u64,
    pub(crate) content: Vec<u8>,
}

impl Archive {
    pub(crate) fn unpack(file: &Path) -> Self {
        let directory = TempDir::new().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xpf").arg(file).arg("--no-same-owner");
        let status = tar.current_dir(&directory).status().expect("tar");
        assert!(status.success(), "cannot unpack {file:?}");
        Self(directory)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn json<T: DeserializeOwned>(&self, name: &str) -> T {
        serde_json::from_slice(&fs::read(self.path(name)).unwrap()).unwrap()
    }

    /// Replays the recorded listings until the test ends, and returns the server's URL.
    ///
    /// It grants access to every file but has none, so fetching one fails.
    pub(crate) async fn serve_listings(&self) -> String {
        let responses: BTreeMap<String, String> = self.json("responses.json");
        let respond = async move |method: Method, uri: Uri| match responses
            .get(uri.path().trim_end_matches('/'))
        {
            Some(body) => (StatusCode::OK, body.clone()),
            None if method == Method::HEAD => (StatusCode::OK, String::new()),
            None => (StatusCode::NOT_FOUND, String::new()),
        };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
        url
    }
}

/// Returns the files below `root`, by their relative paths.
pub(crate) fn files_in(root: &Path) -> BTreeMap<String, DiskFile> {
    let mut files = BTreeMap::new();
    let mut unvisited = vec![root.to_owned()];
    while let Some(path) = unvisited.pop() {
        if path.is_dir() {
            unvisited.extend(
                fs::read_dir(path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            continue;
        }
        let file = DiskFile {
            inode: fs::metadata(&path).unwrap().ino(),
            content: fs::read(&path).unwrap(),
        };
        let name = path.strip_prefix(root).unwrap().to_str().unwrap();
        files.insert(name.to_owned(), file);
    }
    files
}
