//! Command-line flags that apply to all origins of a process.

use std::{num::NonZero, sync::Arc, time::Duration};

use clap::Args;
use infinicache_daemon::units::format_duration;

use crate::{
    config::{hosts::HostPattern, parse_timeout},
    http::Proxy,
    source::Source,
};

/// The default limit on the concurrent requests of one process to one origin.
pub const CONCURRENCY: NonZero<u16> = NonZero::new(64).unwrap();

/// Options for all origins.
#[derive(Args, Clone, Debug)]
pub struct OriginOptions {
    /// Host to which origins may redirect: HOST, HOST:PORT or *.DOMAIN. Repeat it, or separate hosts with commas
    #[arg(
        long = "origin-redirect-host",
        env = "INFINICACHE_ORIGIN_REDIRECT_HOST",
        value_name = "HOST",
        value_delimiter = ','
    )]
    pub origin_redirect_hosts: Vec<HostPattern>,

    /// HTTP proxy for origins, or "none". By default, HTTP_PROXY, HTTPS_PROXY and NO_PROXY apply
    #[arg(
        long,
        env = "INFINICACHE_ORIGIN_PROXY",
        hide_env_values = true,
        value_name = "URL"
    )]
    pub origin_proxy: Option<Proxy>,

    /// Maximum number of concurrent requests from this process to each origin, and of the bulk transfers of all
    /// processes together. Default: 64, and as many bulk transfers as raise the throughput
    #[arg(long, env = "INFINICACHE_ORIGIN_CONCURRENCY", value_name = "COUNT")]
    pub origin_concurrency: Option<NonZero<u16>>,

    /// How long an origin may send nothing; a transfer that makes progress has no time limit
    #[arg(long, env = "INFINICACHE_ORIGIN_TIMEOUT", default_value = "10s", value_name = "TIME", value_parser = parse_timeout)]
    pub origin_timeout: Duration,

    /// Answers the requests to all origins, instead of the network and the file system. The
    /// simulation provides its origins this way.
    #[arg(skip)]
    pub origin_source: Option<Arc<dyn Source>>,
}

impl Default for OriginOptions {
    fn default() -> Self {
        Self {
            origin_redirect_hosts: Vec::new(),
            origin_proxy: None,
            origin_concurrency: None,
            origin_timeout: Duration::from_secs(10),
            origin_source: None,
        }
    }
}

impl OriginOptions {
    /// Returns the environment variables that pass these options to another process.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let hosts = self.origin_redirect_hosts.iter().map(ToString::to_string);
        let hosts = hosts.collect::<Vec<_>>().join(",");
        let proxy = self.origin_proxy.as_ref().map(Proxy::encode);
        let concurrency = self
            .origin_concurrency
            .map(|limit| limit.to_string())
            .unwrap_or_default();
        let timeout = format_duration(self.origin_timeout);
        let variables = [
            ("INFINICACHE_ORIGIN_REDIRECT_HOST", hosts),
            ("INFINICACHE_ORIGIN_PROXY", proxy.unwrap_or_default()),
            ("INFINICACHE_ORIGIN_CONCURRENCY", concurrency),
            ("INFINICACHE_ORIGIN_TIMEOUT", timeout),
        ];
        variables.into_iter().filter(|(_, it)| !it.is_empty())
    }
}
