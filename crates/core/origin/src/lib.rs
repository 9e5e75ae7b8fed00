//! A client for origins: the object stores, web servers and directories behind a cache.
//!
//! [`Origins::open`] turns an [`OriginConfig`] into an [`Origin`], which has three operations:
//! [`read`](Origin::read), [`stat`](Origin::stat) and [`revalidate`](Origin::revalidate). They wait
//! for their turn, retry and resume by themselves, and time out only on silence. Callers need no
//! timeouts or retries of their own.
//!
//! - `config`, `options`, `template`, `hosts`: what an operator configures;
//! - `object`, `error`, `metrics`: what callers pass and get;
//! - `origins`, `origin`: the operations;
//! - `body`, `gzip`: a stream of one version, across any number of connections;
//! - `negotiate`, `head`, `quirks`: finds a request that the origin answers usefully;
//! - `client`, `limiter`: retries, timeouts and the concurrency limit;
//! - [`source`]: a single request, implemented by `web`, `store`, `directory` and the simulation;
//! - `web_client`, `web_request`: the same limits and redirects for requests that callers build;
//! - [`http`], `secrets`: connections, HTTP proxies and credential files.
//!
//! This crate knows nothing about the cache. Its errors and logs never contain keys, URLs or
//! credentials.
#![forbid(unsafe_code)]

mod body;
mod client;
mod config;
mod directory;
mod error;
mod gzip;
mod head;
mod hosts;
pub mod http;
mod limiter;
mod metrics;
mod negotiate;
mod object;
mod options;
mod origin;
mod origins;
mod quirks;
mod secrets;
pub mod source;
mod store;
mod template;
mod web;
mod web_client;
mod web_request;

pub use hyper::StatusCode;

#[cfg(fuzzing)]
pub use crate::head::check_response_headers;
pub use crate::{
    body::Body,
    config::{OriginConfig, OriginSettings},
    error::OriginError,
    hosts::HostPattern,
    http::Proxy,
    metrics::OriginMetrics,
    object::{Access, ObjectInfo, Priority, ReadRequest, Revalidation},
    options::OriginOptions,
    origin::{Download, Origin},
    origins::Origins,
    template::redact_url,
    web_client::{WebClient, WebResponse},
    web_request::WebRequest,
};
