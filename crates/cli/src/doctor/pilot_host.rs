//! The program in each pod of `doctor --hosts`. Requests and replies are lines of JSON on its standard input and output.

use std::{io::Write, time::Duration};

use anyhow::{Context, Result, anyhow};
use infinicache_client::{ErrorKind, Name};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::{
    io::{self, AsyncBufReadExt, BufReader},
    time,
};

use super::{
    limit,
    reading::{self, Files, Subject},
    sample::Sample,
};
use crate::{
    connect::{METER, Servers},
    exit,
};

/// The interval of the empty lines that show the pod to be alive, and keep its connection from being idle.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(5);

/// How long a pod waits for its first request, in case the command was killed before it attached.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(600);

/// A step. Its reply is a `Result` whose error is a message.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Lists the files. The reply is their size.
    Prepare(Setup),
    /// Reads all of them into memory that is reused. The reply is a [`Loaded`].
    Load,
    /// Measures what limits the speed. The reply is a finding.
    FindLimit,
}

/// The settings of a pod besides the cache's Secret. Unlike its arguments, they are not stored in the cluster.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    /// The model or the prefix.
    pub(super) name: String,
    /// The caller's token for the hub.
    pub(super) hub_token: Option<String>,
    /// The ID and the secret of the caller's access key. It replaces that of the Secret, if that has one.
    pub(super) access_key: Option<(String, String)>,
    /// The CA certificates of a cache with TLS.
    pub(super) authorities: Option<Vec<u8>>,
}

/// The result of one load on one host.
#[derive(Serialize, Deserialize)]
pub(super) struct Loaded {
    pub(super) bytes: u64,
    pub(super) origin_bytes: u64,
    pub(super) time: Duration,
    pub(super) summary: String,
}

/// A model that is ready to be loaded.
struct Model {
    files: Files,
    whole: Sample,
    _authorities: Option<NamedTempFile>,
}

/// Answers requests until the standard input ends.
///
/// # Errors
///
/// If the input or the output fails, or no request arrives.
pub async fn serve_as_pilot_host(servers: &Servers) -> Result<()> {
    let mut requests = BufReader::new(io::stdin()).lines();
    let first = time::timeout(ATTACH_TIMEOUT, requests.next_line()).await;
    let mut request = first.context("no command has attached")??;
    let mut model = None;
    let serving = async {
        while let Some(line) = &request {
            let reply = tokio::select! {
                reply = answer(servers, &mut model, line) => reply,
                // A request never overlaps another, so this is the end of the input.
                _ = requests.next_line() => break,
            };
            let reply = reply.map_err(|error| format!("{error:#}"));
            exit::print(&format!("{}\n", json!(reply)))?;
            request = requests.next_line().await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = serving => result,
        result = beat() => result,
    }
}

async fn beat() -> Result<()> {
    loop {
        time::sleep(HEARTBEAT).await;
        exit::print("\n")?;
    }
}

async fn answer(servers: &Servers, model: &mut Option<Model>, request: &str) -> Result<Value> {
    // The error could quote the token.
    let request =
        serde_json::from_str(request).map_err(|_| anyhow!("the request is of another release"))?;
    match (request, &*model) {
        (Request::Prepare(setup), _) => {
            let prepared = model.insert(Model::prepare(servers, setup).await?);
            Ok(json!(prepared.files.size()))
        }
        (Request::Load, Some(model)) => Ok(json!(model.load().await?)),
        (Request::FindLimit, Some(model)) => {
            let measured = reading::measure(&model.files).await?;
            Ok(json!(limit::limit(&measured)))
        }
        (_, None) => Err(anyhow!("no model has been prepared")),
    }
}

impl Model {
    async fn prepare(servers: &Servers, setup: Setup) -> Result<Self> {
        let subject = Subject::of(&Name::parse(&setup.name)?)?;
        let mut options = subject.options()?;
        if let Some((id, secret)) = setup.access_key {
            options = options.access_key(id, secret);
        }
        let mut authorities = None;
        if let Some(certificates) = setup.authorities {
            let file = authorities.insert(NamedTempFile::new()?);
            file.write_all(&certificates)?;
            options = options.authorities(file.path());
        }
        let client = servers.buckets_with(options)?;
        let files = subject.files(&client, setup.hub_token.as_deref()).await;
        let files = files.map_err(|error| {
            let advice = match error.kind() {
                ErrorKind::Unreachable | ErrorKind::TimedOut => {
                    "cannot reach the cache or its origin; if the Cache has access.clients, set --pod-label to match"
                }
                _ => "cannot list the files",
            };
            anyhow::Error::new(error).context(advice)
        })?;
        anyhow::ensure!(files.size() > 0, "{} has no bytes to read", setup.name);
        Ok(Self {
            whole: Sample::whole(&files.client, &files.entries).await?,
            files,
            _authorities: authorities,
        })
    }

    async fn load(&self) -> Result<Loaded> {
        let measurement = METER.start();
        self.whole.read_once().await?;
        let summary = measurement.summary();
        Ok(Loaded {
            bytes: summary.bytes(),
            origin_bytes: summary.origin_bytes(),
            time: summary.time(),
            summary: summary.to_string(),
        })
    }
}
