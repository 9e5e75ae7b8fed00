//! Runs MinIO, a real S3 server, with one bucket.

use std::{fs, process::Stdio};

use infinicache::http;
use rustix::process::Signal;
use tokio::process::{Child, Command};

use crate::{
    cluster::{Options, WAIT_TIMEOUT, until},
    pausing_relay::PausingRelay,
    processes::{kill, ports},
    scratch::Scratch,
};

pub(crate) const USER: &str = "tests";
pub(crate) const PASSWORD: &str = "only-for-tests";

/// A MinIO server. It is killed on drop.
pub(crate) struct Minio {
    process: Child,
    port: u16,
    files: Scratch,
}

impl Minio {
    /// Starts a server with the bucket `s3://bucket`.
    pub(crate) async fn start() -> Self {
        let [port] = ports();
        let files = Scratch::new(&format!("minio-{port}"));
        fs::create_dir_all(files.0.join("data/bucket")).unwrap();
        let process = Command::new("minio")
            .args([
                "server",
                "data",
                "--certs-dir=certs",
                &format!("--address=127.0.0.1:{port}"),
            ])
            .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)])
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
            .env("MINIO_KMS_SECRET_KEY", format!("tests:{}=", "A".repeat(43)))
            .current_dir(&files.0)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("minio");
        until("MinIO is ready", async || {
            let answer = http::get(
                ([127, 0, 0, 1], port).into(),
                "/minio/health/cluster",
                WAIT_TIMEOUT,
            )
            .await;
            answer.ok().filter(|(status, _)| status.is_success())
        })
        .await;
        Self {
            process,
            port,
            files,
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Starts a relay to this server that pauses each connection after `bytes` of responses.
    pub(crate) async fn pausing_relay(&self, bytes: u64) -> PausingRelay {
        PausingRelay::start(([127, 0, 0, 1], self.port).into(), bytes).await
    }

    /// Adds this server's endpoint and credentials to a cache's options.
    pub(crate) fn configure(&self, up: Options) -> Options {
        up.env("AWS_ENDPOINT", self.url())
            .env("AWS_ACCESS_KEY_ID", USER)
            .env("AWS_SECRET_ACCESS_KEY", PASSWORD)
    }

    /// Returns the settings of an origin on this server, which uses `password` if there is one.
    pub(crate) fn origin_settings(&self, password: Option<&str>) -> String {
        let password = password.unwrap_or(PASSWORD);
        let file = self.files.0.join(format!("credentials-{password}"));
        let text = format!("AWS_ACCESS_KEY_ID={USER}\nAWS_SECRET_ACCESS_KEY={password}\n");
        fs::write(&file, text).unwrap();
        let (port, file) = (self.port, file.display());
        format!(
            "origin-endpoint=http://127.0.0.1:{port} origin-credentials-file={file} origin-proxy=none"
        )
    }

    /// Sends a request for an encoded path in the bucket with curl, and returns what that prints.
    pub(crate) async fn curl(&self, path: &str, options: &[&str]) -> String {
        let output = Command::new("curl")
            .args(["--silent", "--noproxy", "*", "--max-time", "30"])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["--user", &format!("{USER}:{PASSWORD}")])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(options)
            .arg(format!("http://127.0.0.1:{}/bucket/{path}", self.port))
            .output();
        let output = output.await.expect("curl");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Sets the hard quota of the bucket.
    pub(crate) async fn set_quota(&self, bytes: u64) {
        let url = format!(
            "http://127.0.0.1:{}/minio/admin/v3/set-bucket-quota?bucket=bucket",
            self.port
        );
        let output = Command::new("curl")
            .args([
                "--silent",
                "--fail-with-body",
                "--noproxy",
                "*",
                "--max-time",
                "30",
            ])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--request", "PUT"])
            .args(["--user", &format!("{USER}:{PASSWORD}")])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args([
                "--json",
                &format!(r#"{{"quota":{bytes},"size":{bytes},"quotatype":"hard"}}"#),
                &url,
            ])
            .output();
        let output = output.await.expect("curl");
        assert!(output.status.success(), "{output:?}");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.process.id().unwrap().into(), signal);
    }
}
