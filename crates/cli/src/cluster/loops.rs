//! Refuses to start a cache that would be its own origin, upstream or backing store.
//!
//! That happens easily: the greeting tells users to export `AWS_ENDPOINT_URL`, and the next `up` in
//! that shell inherits it.

use std::{
    env,
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use anyhow::{Result, ensure};
use infinicache_cache::Policies;
use infinicache_engine::Code;
use infinicache_origin::unescape_path;
use infinicache_policy::KeyPolicy;
use infinicache_store::StoreMetrics;
use tokio::{net::lookup_host, time};
use url::Url;

use super::{plan::Plan, replicas::Replica};

/// The variables with the endpoint of `s3://` URLs. The first overrides the others.
const ENDPOINT_VARIABLES: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// How long a host name may take to resolve. After that it counts as another machine's.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks that the cache sends no requests to its own S3 and mirror ports.
///
/// # Errors
///
/// If it would, or if a policy or bucket is invalid. The error names the setting to change.
pub(super) async fn check(plan: &Plan, replicas: &[Replica]) -> Result<()> {
    let own = replicas.iter().flat_map(|it| [it.s3, it.mirror]);
    let own: Vec<_> = own.chain(plan.http_addresses()).flatten().collect();
    if own.is_empty() {
        return Ok(());
    }
    let policies = Policies::load(
        &plan.tiers,
        Code::new(plan.data, plan.parity)?,
        &StoreMetrics::default(),
    )?
    .all();
    let store = plan
        .tiers
        .store
        .as_ref()
        .filter(|it| it.starts_with("s3://"));
    let mut origins = policies.iter().filter(|it| uses_endpoint_variable(it));
    let origin = origins
        .next()
        .map(|it| format!("the origin of {}*", it.prefix));
    let mut variables = ENDPOINT_VARIABLES.into_iter();
    if let Some(user) = store.map(|_| "--store".to_owned()).or(origin)
        && let Some((name, url)) = variables.find_map(|it| Some((it, env::var(it).ok()?)))
    {
        ensure!(
            !leads_to(&url, &own).await,
            "{name} points to this cache, so {user} would be the cache itself: unset the variable \
             and the AWS keys that were exported with it, or set it to your object store"
        );
    }
    for policy in &policies {
        for url in [&policy.origin, &policy.origin_settings.endpoint]
            .into_iter()
            .flatten()
        {
            ensure!(
                !leads_to(url, &own).await,
                "the origin of {}* is this cache itself: correct its URL, or choose another port \
                 with --s3-port or --mirror-port",
                policy.prefix
            );
        }
    }
    for upstream in plan.gateway.mirror.mirrors.iter().map(|it| it.upstream()) {
        ensure!(
            !leads_to(upstream, &own).await,
            "--mirror {upstream} is this cache itself: correct the URL, or choose another port \
             with --mirror-port"
        );
    }
    Ok(())
}

fn uses_endpoint_variable(policy: &KeyPolicy) -> bool {
    let settings = &policy.origin_settings;
    let credentials = settings.credentials_file.as_deref().map(unescape_path);
    let credentials = credentials.and_then(|it| infinicache_host::text::read(&it).ok());
    let names_endpoint = |text: &[u8]| {
        let text = String::from_utf8_lossy(text).to_uppercase();
        let mut lines = text.lines().filter(|it| !it.trim_start().starts_with('#'));
        lines.any(|it| it.contains("AWS_ENDPOINT") || it.contains("ENDPOINT_URL"))
    };
    policy
        .origin
        .as_ref()
        .is_some_and(|it| it.to_ascii_lowercase().starts_with("s3://"))
        && settings.endpoint.is_none()
        && !credentials.is_some_and(|it| names_endpoint(&it))
}

/// Returns whether a request to `url` would reach one of the `listeners` of this machine.
async fn leads_to(url: &str, listeners: &[SocketAddr]) -> bool {
    let Ok(url) = Url::parse(url) else {
        return false;
    };
    let (Some(host), Some(port)) = (url.host_str(), url.port_or_known_default()) else {
        return false;
    };
    let listeners: Vec<_> = listeners.iter().filter(|it| it.port() == port).collect();
    if listeners.is_empty() {
        return false;
    }
    let resolved = time::timeout(RESOLVE_TIMEOUT, lookup_host(format!("{host}:{port}"))).await;
    resolved.into_iter().flatten().flatten().any(|address| {
        let ip = address.ip().to_canonical();
        listeners.iter().map(|it| it.ip()).any(|own| {
            // Only an address of this machine can be bound.
            let is_local = || UdpSocket::bind((ip, 0)).is_ok();
            own == ip
                || own.is_loopback() && ip.is_unspecified()
                || own.is_unspecified() && (own.is_ipv6() || ip.is_ipv4()) && is_local()
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn own_port_is_recognized_under_other_names() {
        for (listener, url, expected) in [
            ("127.0.0.1:9000", "http://127.0.0.1:9000", true),
            ("127.0.0.1:9000", "https://localhost:9000/a/{key}", true),
            ("127.0.0.1:9000", "http://0.0.0.0:9000/", true),
            ("0.0.0.0:80", "http://127.0.0.1", true),
            ("127.0.0.1:9000", "http://127.0.0.1:9002", false),
            ("127.0.0.1:9000", "http://127.0.0.2:9000", false),
            ("0.0.0.0:9000", "http://[::1]:9000", false),
            ("127.0.0.1:9000", "s3://localhost/{key}", false),
        ] {
            let is_own = leads_to(url, &[listener.parse().unwrap()]).await;
            assert_eq!(is_own, expected, "{listener} {url}");
        }
    }
}
