//! Tests `deploy/` and `docker/` without a cluster.
//!
//! A developer who changes a manifest rarely has a cluster available. These tests check that a
//! cluster would accept the manifest, and that it has the intended effect.
//!
//! Support modules:
//!
//! - [`kustomize`]: renders an overlay as `kubectl apply -k` would;
//! - [`shape`]: a small schema language;
//! - [`knative`]: the schema of a Knative Service without feature flags;
//! - [`policy`]: evaluates network policies;
//! - [`outside`]: runs external programs;
//! - [`scratch`]: temporary directories.
//!
//! Tests:
//!
//! - `nodes`: the checked-in nodes match the output of `infinicache manifests`;
//! - `operator`: the operator's installation manifests and the objects it generates are valid;
//! - `isolation`: all of those network policies together admit only the clients of a cache;
//! - `proxy`: the checked-in proxy matches the operator's, except for names;
//! - `refusals`: invalid manifests are rejected for the right reason;
//! - `agreement`: the manifests agree with each other;
//! - `flows`: the network policies match the table in docs/reference/threat-model.md;
//! - `components`, `helm`: the optional components and the chart;
//! - `http_ports`: S3 and the mirrors, with Compose and with their components;
//! - `footprint`, `rights`: resource requests and permissions are minimal;
//! - `monitoring`: alerts and dashboards;
//! - `images`: the Dockerfiles match the workspace (`scripts/check-images` builds them);
//! - `archive`: images built without a container engine;
//! - `scripts`: the parts of scripts that need no cluster or build.
#![cfg(target_os = "linux")]

mod knative;
mod kustomize;
#[path = "../support/outside.rs"]
mod outside;
mod policy;
#[path = "../support/scratch.rs"]
mod scratch;
mod shape;

mod agreement;
mod archive;
mod components;
mod flows;
mod footprint;
mod helm;
mod http_ports;
mod images;
mod isolation;
mod monitoring;
mod nodes;
mod operator;
mod proxy;
mod refusals;
mod rights;
mod scripts;

use std::path::{Path, PathBuf};

/// Returns the path of a file or directory in the repository.
fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
