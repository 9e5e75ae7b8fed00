//! Loads a model on several hosts of a cluster at once, first from its origin and then from the cache.
//!
//! A Job runs one pod on each host. This process attaches to them all, and sends each step to all at the same moment.
//! A pod ends with its standard input, so none is left running if this process is killed.

use std::{
    env,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail};
use futures_util::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};
use infinicache_client::Name;
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, Client,
    api::{AttachParams, AttachedProcess},
};
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    time,
};

use super::{
    facts::FetchError,
    finding::{Finding, Level},
    pilot_host::{HEARTBEAT, Loaded, Request, Setup},
    pilot_job::{CONTAINER, HostPod, PilotJob, Placement},
    reading::Subject,
    request::with_timeout,
};
use crate::{
    connect::{self, hub_token},
    exit, human,
};

/// How long a pod may send nothing. It sends an empty line with each heartbeat.
const SILENCE_TIMEOUT: Duration = HEARTBEAT.saturating_mul(12);

/// The pause between the loads. The cache stores the last pages after it has passed their bytes on.
const STORE_TIME: Duration = Duration::from_secs(3);

/// The limit on a pod's reply, which is a few sentences.
const MAX_REPLY_BYTES: u64 = 64 << 10;

/// One pod's standard input and output.
struct Host {
    name: String,
    input: Box<dyn AsyncWrite + Unpin>,
    output: BufReader<Box<dyn AsyncRead + Unpin>>,
    /// Completes when the connection ends. After an error, `output` would only stay silent.
    closed: BoxFuture<'static, ()>,
    _process: AttachedProcess,
}

/// One load on all hosts.
struct Round {
    /// The time until the last host had the model.
    time: Duration,
    /// The result of each host, by its name.
    loads: Vec<(String, Loaded)>,
}

/// The model to load, and the cache and hosts to load it with.
pub struct PilotOptions<'a> {
    /// The model or the prefix.
    pub name: &'a Name,
    /// The namespace of the `Cache` and the pods.
    pub namespace: &'a str,
    /// The name of the `Cache`, unless it is the only one.
    pub cache: Option<&'a str>,
    /// The pods.
    pub placement: Placement,
    /// The CA certificates of a cache with TLS.
    pub authorities: Option<Vec<u8>>,
}

/// Loads the model twice on each host, and returns the times and their limit. The Job is deleted however this ends.
///
/// # Errors
///
/// If the pods do not start, a load fails, or a signal arrives.
pub async fn pilot(client: &Client, options: PilotOptions<'_>) -> Result<Vec<Finding>> {
    let name = options.name;
    let is_of_hub = matches!(Subject::of(name)?, Subject::Repository(_));
    let setup = Setup {
        name: name.to_string(),
        hub_token: hub_token().filter(|_| is_of_hub),
        access_key: own_access_key().filter(|_| !is_of_hub),
        authorities: options.authorities,
    };
    let job = PilotJob::plan(client, options.namespace, options.cache, &options.placement).await?;
    let stop = connect::stop()?;
    let steps = async {
        job.create().await?;
        run(client, &job, name, setup).await
    };
    let findings = tokio::select! {
        findings = steps => findings,
        signal = stop => Err(signal.into()),
    };
    job.delete().await;
    findings
}

/// Returns the caller's key for the cache. A key for AWS never leaves this machine.
fn own_access_key() -> Option<(String, String)> {
    let id = env::var("INFINICACHE_ACCESS_KEY_ID").ok()?;
    Some((id, env::var("INFINICACHE_SECRET_ACCESS_KEY").ok()?))
}

async fn run(client: &Client, job: &PilotJob, name: &Name, setup: Setup) -> Result<Vec<Finding>> {
    let pods = job.wait_for_pods().await?;
    let attach = pods
        .into_iter()
        .map(|pod| Host::attach(client, job.namespace(), pod));
    let mut hosts = try_join_all(attach).await?;

    // This also wakes a cache that hibernates, which is no part of a load.
    let sizes: Vec<(String, u64)> = ask_all(&mut hosts, &Request::Prepare(setup)).await?;
    let size = human::bytes(sizes[0].1);
    exit::notice(format_args!("loading {size} on each host, twice"));
    let first = Round::run(&mut hosts).await?;
    time::sleep(STORE_TIME).await;
    let second = Round::run(&mut hosts).await?;
    let limits: Vec<(String, Finding)> = ask_all(&mut hosts, &Request::FindLimit).await?;

    let mut findings = compare(&first, &second, name);
    let (slowest, _) = second.slowest();
    let limit = limits.into_iter().find(|(host, _)| host == slowest);
    findings.extend(limit.map(|(host, limit)| Finding {
        subject: format!("limit on {host}"),
        ..limit
    }));
    Ok(findings)
}

async fn ask_all<T: DeserializeOwned>(
    hosts: &mut [Host],
    request: &Request,
) -> Result<Vec<(String, T)>> {
    let line = serde_json::to_string(request)? + "\n";
    let ask = async |host: &mut Host| {
        let reply = host.ask(&line).await;
        let reply = reply.with_context(|| format!("the pod on {} failed", host.name))?;
        anyhow::Ok((host.name.clone(), reply))
    };
    try_join_all(hosts.iter_mut().map(ask)).await
}

impl Host {
    async fn attach(client: &Client, namespace: &str, pod: HostPod) -> Result<Self> {
        let pods = Api::<Pod>::namespaced(client.clone(), namespace);
        let streams = AttachParams::default()
            .container(CONTAINER)
            .stdin(true)
            .stderr(false);
        let attached = with_timeout(pods.attach(&pod.name, &streams)).await;
        let mut process = attached.map_err(|error| match error {
            FetchError::Forbidden => {
                anyhow!("this requires the right to `pods/attach` in the namespace {namespace}")
            }
            error => anyhow!("cannot attach to the pod {}: {error}", pod.name),
        })?;
        let status = process.take_status().context("the pod has no status")?;
        let output = process.stdout().context("the pod has no output")?;
        Ok(Self {
            name: pod.host,
            input: Box::new(process.stdin().context("the pod has no input")?),
            output: BufReader::new(Box::new(output)),
            closed: status.map(drop).boxed(),
            _process: process,
        })
    }

    async fn ask<T: DeserializeOwned>(&mut self, request: &str) -> Result<T> {
        let silent = || format!("it has not responded for {}", human::time(SILENCE_TIMEOUT));
        let sending = time::timeout(SILENCE_TIMEOUT, self.input.write_all(request.as_bytes()));
        sending.await.with_context(silent)??;
        let mut line = String::new();
        while line.trim().is_empty() {
            let mut output = (&mut self.output).take(MAX_REPLY_BYTES);
            let reading = time::timeout(SILENCE_TIMEOUT, output.read_line(&mut line));
            let length = tokio::select! {
                biased;
                length = reading => length.with_context(silent)??,
                () = &mut self.closed => 0,
            };
            if length == 0 {
                bail!("it has exited, or the connection to it has broken");
            }
        }
        let reply: Result<T, String> = serde_json::from_str(&line)
            .context("its reply is invalid; --image must be of the same release as this command")?;
        reply.map_err(|error| anyhow!(error))
    }
}

impl Round {
    async fn run(hosts: &mut [Host]) -> Result<Self> {
        let began = Instant::now();
        let loads = ask_all(hosts, &Request::Load).await?;
        Ok(Self {
            time: began.elapsed(),
            loads,
        })
    }

    fn slowest(&self) -> &(String, Loaded) {
        let slowest = self.loads.iter().max_by_key(|(_, load)| load.time);
        slowest.expect("there is at least one host")
    }

    /// Returns the highest share that any host got from the origin.
    fn origin_share(&self) -> f64 {
        let share =
            |(_, load): &(String, Loaded)| load.origin_bytes as f64 / load.bytes.max(1) as f64;
        self.loads.iter().map(share).fold(0.0, f64::max)
    }

    fn describe(&self) -> String {
        let bytes: u64 = self.loads.iter().map(|(_, load)| load.bytes).sum();
        let seconds = self.time.as_secs_f64();
        format!(
            "{} had the model after {seconds:.2} s, at {}/s in all",
            human::count(self.loads.len(), "host"),
            human::bytes((bytes as f64 / seconds) as u64)
        )
    }

    fn slowest_host(&self) -> Finding {
        let (host, load) = self.slowest();
        Finding::good(&format!("slowest host, {host}"), &load.summary)
    }
}

/// Returns the findings about both rounds. Each says so if its bytes did not come from where they should have.
fn compare(first: &Round, second: &Round, name: &Name) -> Vec<Finding> {
    let mut cold = Finding {
        advice: "if the cache had to start nodes for the model, this includes their start".into(),
        ..Finding::good("from the origin", first.describe())
    };
    if first.origin_share() < 0.9 {
        let advice = format!(
            "the model was already cached, at least in part, or has no origin; for the origin's time, run \
             `infinicache evict {name}` first"
        );
        cold = Finding::doubtful("first load", cold.found, &advice);
    }
    let mut warm = Finding::good("from the cache", second.describe());
    if second.origin_share() > 0.1 {
        let advice = "the cache has not kept the whole model: check its capacity and quotas";
        warm = Finding::doubtful("second load", warm.found, advice);
    } else if cold.level == Level::Good {
        let factor = first.time.as_secs_f64() / second.time.as_secs_f64();
        warm.found += &format!(", which is {factor:.1} times as fast");
    }
    vec![cold, first.slowest_host(), warm, second.slowest_host()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(seconds: u64, origin_bytes: u64) -> Round {
        let load = |host: &str, seconds| {
            let loaded = Loaded {
                bytes: 1 << 30,
                origin_bytes,
                time: Duration::from_secs(seconds),
                summary: String::new(),
            };
            (host.to_owned(), loaded)
        };
        Round {
            time: Duration::from_secs(seconds),
            loads: vec![load("a", 1), load("b", seconds)],
        }
    }

    #[test]
    fn times_are_compared_only_if_the_first_load_missed_and_the_second_hit() {
        let name = Name::parse("hf://acme/model").unwrap();
        let findings = compare(&round(10, 1 << 30), &round(2, 0), &name);
        assert_eq!(findings[1].subject, "slowest host, b");
        assert_eq!(
            findings[2].found,
            "2 hosts had the model after 2.00 s, at 1.00 GiB/s in all, which is 5.0 times as fast"
        );
        for (first, second, subject) in [(0, 0, "first load"), (1 << 30, 1 << 29, "second load")] {
            let findings = compare(&round(10, first), &round(2, second), &name);
            let doubtful = findings
                .iter()
                .filter(|finding| finding.level == Level::Doubtful);
            assert_eq!(
                Vec::from_iter(doubtful.map(|finding| &finding.subject)),
                [subject]
            );
            assert!(!findings[2].found.contains("as fast"));
        }
    }
}
