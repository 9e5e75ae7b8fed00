//! Checks a cache through the ports that its clients use.

use std::time::Duration;

use anyhow::Result;
use futures_util::{StreamExt, stream};
use infinicache_client::{BucketClient, BucketOptions, ErrorKind, ListOptions, Name};
use infinicache_remote::{LeaderClient, ProxySet};
use infinicache_wire::{
    control::{NodeState, NodeStatus, PoolStatus},
    write_back::{BacklogReply, BacklogRequest},
};

use super::{
    content::Content,
    finding::{Finding, Level},
    reading::{self, Subject},
};
use crate::{connect::Servers, human};

/// How long a failed request is retried. A program would wait longer for an origin, but a person wants the error.
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// The most buckets whose origins are asked, 16 at a time. Only clients that create buckets make more.
const MAX_BUCKETS: usize = 256;

const ADDRESS_ADVICE: &str = "start the cache with `infinicache up`, or give its address with --server or INFINICACHE_SERVERS";

const REDIS_ADVICE: &str =
    "only the Redis port shows the nodes: give its address, and its password if it has one";

const KEY_ADVICE: &str =
    "set INFINICACHE_ACCESS_KEY_ID and INFINICACHE_SECRET_ACCESS_KEY to a key of this cache";

/// Checks the cache that `servers` select. With a `name`, it reads that instead of trying each bucket.
///
/// # Errors
///
/// If the name is of a kind that cannot be read, or the variables or files for the connection are invalid.
pub async fn as_client(servers: &Servers, name: Option<&Name>) -> Result<Vec<Finding>> {
    let subject = name.map(Subject::of).transpose()?;
    let options = subject
        .as_ref()
        .map_or_else(BucketOptions::from_env, Subject::options)?;
    let client = servers.buckets_with(options.failover_wait(RETRY_WAIT))?;

    let proxies = servers.proxies().await;
    let (mut findings, mut contents) = match &proxies {
        Ok(proxies) => (pools(proxies).await, contents(proxies).await),
        Err(error) => {
            // A client of buckets and models does not need the Redis port.
            let found = format!("{error:#}");
            let is_model = matches!(subject, Some(Subject::Repository(_)));
            if !is_model && client.has_gateway().await.is_err() {
                return Ok(vec![Finding::bad("cache", found, ADDRESS_ADVICE)]);
            }
            (
                vec![Finding::unknown("nodes", found, REDIS_ADVICE)],
                Vec::new(),
            )
        }
    };
    if let Some(subject) = subject {
        // The read decides whether this name works.
        for finding in &mut contents {
            finding.level = finding.level.min(Level::Doubtful);
        }
        findings.extend(contents);
        findings.extend(reading::check(&client, &subject).await);
        return Ok(findings);
    }
    let mut others = buckets(&client, proxies.as_ref().ok()).await;
    others.retain(|other| contents.iter().all(|known| known.subject != other.subject));
    findings.extend(contents.into_iter().chain(others));
    findings.push(match client.mirror_url().await {
        Ok(url) => mirror(&client, &url).await,
        Err(error) if error.kind() == ErrorKind::NotFound => Finding::good("mirror", "none"),
        Err(error) => Finding::unknown("mirror", reading::describe(error), "hf:// names need it"),
    });
    let advice = "name a model or a prefix: `infinicache doctor hf://OWNER/NAME` or `infinicache doctor BUCKET/PREFIX`";
    findings.push(Finding::unknown("speed", "not measured", advice));
    Ok(findings)
}

async fn pools(proxies: &ProxySet) -> Vec<Finding> {
    let finding = |(address, status): (String, Result<PoolStatus, _>)| {
        let subject = format!("cache {address}");
        match status {
            Ok(status) => nodes(&subject, &status),
            Err(error) => Finding::bad(&subject, format!("{error}"), ADDRESS_ADVICE),
        }
    };
    proxies.pools().await.into_iter().map(finding).collect()
}

fn nodes(subject: &str, pool: &PoolStatus) -> Finding {
    let count = |is_counted: fn(&NodeStatus) -> bool| {
        pool.nodes.iter().filter(|node| is_counted(node)).count()
    };
    let found = format!(
        "{}, {} awake, with {} in use",
        human::count(pool.nodes.len(), "node"),
        count(|node| node.state == NodeState::Active),
        human::bytes(pool.nodes.iter().map(|node| node.used).sum())
    );
    let advice = "see `infinicache pool`, and the log of the cache";
    match count(|node| node.slow || node.state == NodeState::Lost) {
        _ if pool.nodes.is_empty() => Finding::bad(subject, found, advice),
        0 => Finding::good(subject, found),
        failing => Finding::doubtful(subject, format!("{found}; {failing} slow or lost"), advice),
    }
}

/// Returns the findings about what the caches keep, and about the origins that their leaders know to fail.
async fn contents(proxies: &ProxySet) -> Vec<Finding> {
    let mut findings = Vec::new();
    for leader in proxies.all() {
        let subject = format!("cache {}", leader.address());
        findings.extend(Content::ask(leader).await.findings(&subject));
    }
    findings
}

/// Lists one key of each bucket, for which the cache asks the bucket's origin. With `proxies`, it also asks
/// whether the bucket's writes reach that origin.
async fn buckets(client: &BucketClient, proxies: Option<&ProxySet>) -> Vec<Finding> {
    let names = match client.has_gateway().await {
        Ok(false) => return vec![Finding::good("buckets", "none")],
        Ok(true) => client.list_buckets().await,
        Err(error) => Err(error),
    };
    let names = match names {
        Ok(names) if names.is_empty() => {
            return vec![Finding::doubtful("buckets", "none is readable", KEY_ADVICE)];
        }
        Ok(names) => names,
        Err(error) => {
            let advice = match error.kind() {
                ErrorKind::Unauthorized => KEY_ADVICE,
                _ => "check that this host can reach the cache's S3 port",
            };
            return vec![Finding::bad("buckets", reading::describe(error), advice)];
        }
    };
    let list = async |name: &String| {
        let subject = format!("bucket {name}");
        for leader in proxies.into_iter().flat_map(ProxySet::all) {
            if let Some(finding) = blocked_flush(leader, name).await {
                return finding;
            }
        }
        let first_key = ListOptions::default().limit(1);
        match client.bucket(name).list(&first_key).await {
            Ok(_) => Finding::good(&subject, "readable"),
            // A web server has no listing.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                let advice = format!("try an object: `infinicache doctor {name}/KEY`");
                Finding::unknown(&subject, reading::describe(error), &advice)
            }
            Err(error) => Finding::failing_origin(&format!("{name}/*"), reading::describe(error)),
        }
    };
    let listings = stream::iter(names.iter().take(MAX_BUCKETS)).map(list);
    listings.buffered(16).collect().await
}

/// Returns a finding if the acknowledged writes of a write-back bucket do not reach its origin.
async fn blocked_flush(leader: &LeaderClient, bucket: &str) -> Option<Finding> {
    let prefix = format!("{bucket}/").into();
    let found = match leader.backlog(&prefix, BacklogRequest::Flush(None)).await {
        Ok(BacklogReply::Pending(pending)) if !pending.lost.is_empty() => format!(
            "writes were lost before their upload, including {:?}, and later ones are held",
            pending.lost
        ),
        Ok(BacklogReply::Pending(pending)) => format!(
            "the flush fails: {:?}; unflushed writes: {}",
            pending.failure?, pending.objects
        ),
        Ok(BacklogReply::UnnamedLoss) => {
            "unflushed writes may have been lost with their nodes".into()
        }
        // A user who may not ask this gets a finding about the cache's content instead.
        Ok(_) | Err(_) => return None,
    };
    let advice = format!(
        "check the origin and its credentials, and run `infinicache flush {bucket} --list`"
    );
    Some(Finding::bad(&format!("flush of {bucket}"), found, &advice))
}

/// Checks that a mirror answers at `url`, which a flag or a variable may have given.
async fn mirror(client: &BucketClient, url: &str) -> Finding {
    match client.check_mirror().await {
        Ok(()) => Finding::good(
            "mirror",
            format!("{url} answers; name a model to check its hub too"),
        ),
        Err(error) => {
            let advice = "correct --mirror-url or INFINICACHE_MIRROR_URL, or leave both out";
            Finding::bad("mirror", reading::describe(error), advice)
        }
    }
}
