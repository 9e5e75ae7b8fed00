//! What is in `deploy/` and `docker/`, without a cluster.
//!
//! A developer who changes a manifest seldom has a cluster at hand. So these tests check that a
//! cluster would take it, and that it does what it is for:
//!
//! - [`kustomize`]: an overlay as `kubectl apply -k` would send it;
//! - [`shape`]: which fields there may be, as data;
//! - [`knative`]: which a Knative Service may have without feature flags;
//! - [`policy`]: what network policies let through;
//! - [`outside`]: programs that others wrote;
//! - [`scratch`]: a place for files.
//!
//! And the tests:
//!
//! - `nodes`: the checked-in set is what `infinicache manifests` writes;
//! - `operator`: what the operator makes of a cache, and what it is installed by;
//! - `proxy`: the checked-in proxy is what the operator makes, but for names;
//! - `refusals`: bad manifests, each refused for what is bad about it;
//! - `agreement`: what one document says about another is so;
//! - `flows`: the table in docs/operations.md against the policies;
//! - `components`, `helm`: the optional components, and the chart;
//! - `footprint`, `rights`: how little the cache asks for;
//! - `monitoring`: alerts and dashboards;
//! - `images`: what the Dockerfiles must agree with (`scripts/check-images` builds them);
//! - `archive`: images that were made without an engine;
//! - `scripts`: the scripts, as far as they can be looked at;
//! - `cluster`: the script for a cluster, on one that is a test.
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
mod cluster;
mod components;
mod flows;
mod footprint;
mod helm;
mod images;
mod monitoring;
mod nodes;
mod operator;
mod proxy;
mod refusals;
mod rights;
mod scripts;

use std::path::{Path, PathBuf};

/// A file or directory of the repository.
fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}
