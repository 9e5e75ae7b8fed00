//! A client for origins: the object stores, web servers, hubs and directories behind a cache.
//!
//! [`Origins::open`] turns an [`OriginConfig`] into an [`Origin`], which reads with
//! [`read`](Origin::read), [`stat`](Origin::stat) and [`revalidate`](Origin::revalidate). They wait
//! for a permit, retry and resume by themselves, and time out only on silence. Callers need no
//! timeouts or retries of their own. All but web servers also have listings, and S3 buckets and
//! directories accept writes.
//!
//! - `config`, `options`, `template`, `hub_name`, `hosts`: what an operator configures;
//! - `object`, `listing`, `write`, `error`, `metrics`: what callers pass and get;
//! - `version`: what tells the versions of an object apart;
//! - `origins`, `origin`, `origin_check`, `origin_listing`, `origin_write`, `upload`: the operations;
//! - `upload_checksum`, `upload_error`: what protects an upload, and what became of it;
//! - `listing_cache`: answers listings from earlier ones;
//! - `body`, `gzip`: a stream of one version, across any number of connections;
//! - `negotiate`, `head`, `kind`, `quirks`: finds a request that the origin answers usefully;
//! - `client`, `health`, `limiter`, `rate_limit`: retries, timeouts and the concurrency limit;
//! - [`source`]: a single request, implemented by `web`, `store`, `directory` and the simulation;
//! - `hub`, [`headers`]: the files and listings of a Hugging Face repository, on top of `web`;
//! - [`link`], [`json`]: download links and documents, which the mirrors share;
//! - `web_client`, `web_request`: the same limits and redirects for requests that callers build;
//! - `store_listing`, `list_document`, [`xml`], `directory_listing`: the listing of each kind;
//! - `forward`, `directory_write`, `directory_parts`: the writes of each kind;
//! - `directory_attributes`: the MD5s and directory markers that writes leave in a directory;
//! - `signer`, `s3`, `secrets`, `credentials_file`: signatures and credential files;
//! - [`http`], `aligned`: connections, HTTP proxies, and reads that need no further copy.
//!
//! This crate knows nothing about the cache. Its errors and logs never contain keys, URLs or
//! credentials, except that an [`UploadError`] quotes the origin's own message.
#![forbid(unsafe_code)]

mod aligned;
mod body;
mod client;
mod config;
mod credentials_file;
mod directory;
mod directory_attributes;
mod directory_listing;
mod directory_parts;
mod directory_write;
mod error;
mod forward;
mod gzip;
mod head;
pub mod headers;
mod health;
mod hosts;
pub mod http;
mod hub;
mod hub_name;
pub mod json;
mod kind;
mod limiter;
pub mod link;
mod list_document;
mod listing;
mod listing_cache;
mod metrics;
mod negotiate;
mod object;
mod options;
mod origin;
mod origin_check;
mod origin_listing;
mod origin_write;
mod origins;
mod quirks;
mod rate_limit;
mod s3;
mod secrets;
mod signer;
pub mod source;
mod store;
mod store_listing;
mod template;
mod upload;
mod upload_checksum;
mod upload_error;
mod version;
mod web;
mod web_client;
mod web_request;
mod write;
pub mod xml;

pub use hyper::StatusCode;

pub use crate::{
    body::Body,
    config::{OriginConfig, OriginSettings},
    directory_attributes::FileVersion,
    directory_parts::PartFile,
    directory_write::WriteCondition,
    error::OriginError,
    forward::ForwardRequest,
    hosts::HostPattern,
    http::Proxy,
    hub_name::{HubName, PUBLIC_HUB, PUBLIC_HUB_DOWNLOADS},
    listing::{ListQuery, ListedObject, ListedUpload, ObjectPage, UploadPage},
    listing_cache::{ListingCache, ListingTicket},
    metrics::OriginMetrics,
    object::{Access, ObjectInfo, Priority, ReadRequest, Revalidation},
    options::OriginOptions,
    origin::{Download, Origin},
    origins::{KeyOrigins, Origins},
    signer::s3_environment,
    template::{check_template, escape_setting, redact_url, unescape_path},
    upload::{CopySource, Publication, completion_document},
    upload_checksum::{ContentMd5, multipart_etag},
    upload_error::UploadError,
    version::{Revision, dated_etag, is_placeholder_etag},
    web_client::{WebClient, WebResponse},
    web_request::{RedirectFilter, WebRequest},
    write::{UploadBody, WriteError},
};
#[cfg(fuzzing)]
pub use crate::{
    credentials_file::check_credentials_file, head::check_response_headers, hub::check_hub_input,
    list_document::check_list_document,
};
