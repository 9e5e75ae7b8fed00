//! End-to-end tests with real processes and real clients.
//!
//! Each test starts a cache with `infinicache up`, uses it as a client would, and injects faults
//! into its processes. Tests observe only public behavior: replies, admin pages, metrics, logs and
//! the state of processes.
//!
//! Random choices derive from [`random::SEED`], which `INFINICACHE_E2E_SEED` overrides. Tests poll
//! for the conditions they expect, with a deadline that only a broken cache misses.
//!
//! Support modules:
//!
//! - [`cluster`]: starts a cache and controls its processes;
//! - [`values`]: test values in which every byte identifies the write;
//! - [`history`]: checks a history of operations for linearizability;
//! - [`stored`]: a set of values that must stay readable;
//! - [`traffic`]: background load that records failures;
//! - [`resp`]: a Redis client that can stop in the middle of a value;
//! - [`exposition`]: a strict parser for Prometheus metrics;
//! - [`wire`]: a TCP proxy that injects faults between the nodes and the proxy;
//! - [`minio`]: a real S3 server;
//! - [`python`]: runs the Python tests in `tests/clients`;
//! - [`random`]: a seeded random number generator.
//!
//! Tests:
//!
//! - Redis commands: `redis_*`, `pieces` (`APPEND` and `SETRANGE`), `flush`, `overwrites`,
//!   `scripts`, `script_limits`.
//! - Clients: `clients` and `direct` (the Rust client), `object_store`, `fronts`, `connections`, `remote_clients`,
//!   `other_clients`, `rust_clients` and `s3_clients` (third-party clients and frameworks).
//! - The mirrors: `mirrors`.
//! - The CSI plug-in: `volumes`.
//! - Attributes, listings and hidden databases: `attributes`.
//! - Access and configuration: `tenants`, `files`, `last_good_files`, `certificate_expiry`,
//!   `encrypted_links`.
//! - Node and client failures: `survival`, `frozen`, `half_written`, `evacuation`, `shrunken`.
//! - Proxy failures: `restart`, `failover`, `replicas`, `leader_change`, `library_failover`,
//!   `subscribers`.
//! - Tiers: `classes`, `disks`, `backing_store`, `origin`, `jobs`, `full_store`, `final_backup`,
//!   `second_cache`.
//! - Capacity and memory: `eviction`, `room`, `bounded`, `resident`.
//! - Scaling: `growth`, `scale_to_zero`, `sessions`, `hibernation`, `http_ports`.
//! - Consistency under concurrency and faults: `mixing`, `model`, [`faults`], `feature_pairs`,
//!   `s3_history`.
//! - Kubernetes: [`kubernetes`] (against a simulated API), `manifest_addresses`.
//! - Observability and tools: `pages`, `status_page`, `monitoring`, `traces`, `measured` (`bench`
//!   and `replay`).
#![cfg(target_os = "linux")]

mod cluster;
mod exposition;
mod history;
mod minio;
#[path = "../support/outside.rs"]
mod outside;
#[path = "../../crates/cli/tests/processes/mod.rs"]
mod processes;
mod python;
mod random;
mod resp;
#[path = "../support/scratch.rs"]
mod scratch;
mod stored;
mod traffic;
mod uploads;
mod values;
mod wire;
mod write_back;
mod zero_copy;

mod attributes;
mod backing_store;
mod bounded;
mod certificate_expiry;
mod classes;
mod clients;
mod connections;
mod direct;
mod disks;
mod encrypted_links;
mod evacuation;
mod eviction;
mod failover;
mod faults;
mod feature_pairs;
mod files;
mod final_backup;
mod flush;
mod fronts;
mod frozen;
mod full_store;
mod growth;
mod half_written;
mod hibernation;
mod hot_cache;
mod http_ports;
mod jobs;
mod key_leases;
mod kubernetes;
mod last_good_files;
mod leader_change;
mod library_failover;
mod manifest_addresses;
mod measured;
mod mirrors;
mod mixing;
mod model;
mod monitoring;
mod object_store;
mod origin;
mod other_clients;
mod overwrites;
mod pages;
mod pausing_relay;
mod pieces;
mod read_sources;
mod redis_changes;
mod redis_cli;
mod redis_expiry;
mod redis_info;
mod redis_limits;
mod redis_pipelines;
mod redis_values;
mod remote_clients;
mod replicas;
mod resident;
mod restart;
mod retention;
mod room;
mod rust_clients;
mod s3_clients;
mod s3_history;
mod scale_to_zero;
mod script_limits;
mod scripts;
mod second_cache;
mod sessions;
mod shrunken;
mod small_objects;
mod status_page;
mod subscribers;
mod survival;
mod tenants;
mod traces;
mod volumes;
