//! A cache with buckets, a key file, a certificate and MinIO, and the environment of its clients.

use std::{
    env, fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use infinicache::http;
use serde_json::Value as Json;
use tokio::process::Command;

use crate::{
    cluster::{Certificates, Cluster, Options, Replica, WAIT_TIMEOUT},
    minio::{self, Minio},
    processes::ports,
    scratch::Scratch,
};

pub(super) const KEY_ID: &str = "writer";
pub(super) const SECRET: &str = "a/secret+only-for-tests";
pub(super) const READER_SECRET: &str = "another-secret-only-for-tests";

pub(super) const BUCKETS: &str = "scratch
private
public,public=true
lake=s3://bucket,ttl=1h
models=s3://bucket/models,ttl=1h
results=s3://bucket/results,ttl=1h,write=through";

/// The timeout for a client program, in seconds.
const DEADLINE: &str = "270";

/// Returns the directory of the Python files.
pub(super) fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/s3")
}

/// A running cache that serves S3.
pub(super) struct Gateway {
    pub(super) cluster: Cluster,
    pub(super) minio: Minio,
    /// The address that all proxies serve S3 on.
    pub(super) address: SocketAddr,
    ca_file: PathBuf,
    /// The working and home directory of clients.
    pub(super) files: Scratch,
}

impl Gateway {
    pub(super) async fn start(change: impl FnOnce(Options) -> Options) -> Self {
        let [port] = ports();
        let files = Scratch::new(&format!("s3-{port}"));
        let keys = files.0.join("keys");
        let grants = "scratch:write public:write lake:write models:read results:write x-*:write";
        let lines =
            format!("{KEY_ID} {SECRET} {grants}\nreader {READER_SECRET} scratch:read x-*:read\n");
        fs::write(&keys, lines).unwrap();
        let certificates = Certificates::new(&files.0);
        let minio = Minio::start().await;
        let cluster = Cluster::start(|up| {
            let up = certificates.serve(minio.configure(up));
            let up = up.nodes(6).code(4, 2).memory("256MiB");
            let up = up
                .buffer_bytes("512MiB")
                .max_object_bytes("1GiB")
                .env("AWS_EC2_METADATA_DISABLED", true)
                .env("INFINICACHE_BUCKETS", BUCKETS)
                .env("INFINICACHE_S3_PORT", port)
                .env("INFINICACHE_S3_KEYS_FILE", keys.display());
            change(up)
        })
        .await;
        Self {
            cluster,
            minio,
            address: (Ipv4Addr::LOCALHOST, port).into(),
            ca_file: certificates.ca_file,
            files,
        }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the S3 endpoint that only `replica` serves.
    pub(super) async fn url_of(&self, replica: &Replica) -> String {
        let page = http::get(self.cluster.activator(), "/proxies", WAIT_TIMEOUT).await;
        let proxies: Vec<Json> = serde_json::from_slice(&page.unwrap().1).unwrap();
        let proxy = proxies.iter().find(|it| it["pid"] == replica.process);
        format!("http://{}", proxy.unwrap()["s3"].as_str().unwrap())
    }

    /// Returns a command that runs `program` with a timeout. It inherits no credentials, proxies or
    /// configuration files, and knows only local endpoints.
    pub(super) fn client(&self, program: impl AsRef<Path>) -> Command {
        let tools = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../tools");
        let path = format!("{}/s3/bin:{}", tools.display(), env::var("PATH").unwrap());
        let metrics = format!("http://{}/metrics", self.cluster.admin());
        let mut command = Command::new("timeout");
        command
            .arg(DEADLINE)
            .arg(program.as_ref())
            .current_dir(&self.files.0)
            .env_clear()
            .env("PATH", path)
            .envs(env::vars_os().filter(|(name, _)| name == "PYTEST_ADDOPTS"))
            .envs([("HOME", &self.files.0), ("TMPDIR", &self.files.0)])
            .envs([("LANG", "C.UTF-8"), ("PYTHONDONTWRITEBYTECODE", "1")])
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("AWS_ENDPOINT_URL", self.url())
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ACCESS_KEY_ID", KEY_ID)
            .env("AWS_SECRET_ACCESS_KEY", SECRET)
            .env("AWS_CA_BUNDLE", &self.ca_file)
            .env("READER_SECRET", READER_SECRET)
            .env("ORIGIN_URL", self.minio.url())
            .env("ORIGIN_KEY_ID", minio::USER)
            .env("ORIGIN_SECRET", minio::PASSWORD)
            .env("METRICS_URL", metrics)
            .env("MODEL_DIRECTORY", tools.join("model"));
        command
    }
}
