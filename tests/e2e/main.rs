//! End to end: real processes, real clients.
//!
//! Each test starts a whole cache with `infinicache up`, uses it as its users
//! do, and does to its processes what the world does. Nothing is looked at but
//! what is public: replies, pages, metrics, and processes from outside.
//!
//! Nothing here is random: what looks so follows from [`random::SEED`], which
//! `INFINICACHE_E2E_SEED` replaces. What is waited for is asked for again and
//! again until a deadline that only a broken cache misses.
//!
//! What the tests stand on:
//!
//! - [`cluster`]: a cache, its processes and its pages;
//! - [`values`]: values that tell who wrote them, at every byte;
//! - [`history`]: whether what was read may have been;
//! - [`stored`]: values that are there, and must stay;
//! - [`traffic`]: clients that notice what fails;
//! - [`resp`]: a Redis client that can stop half way;
//! - [`exposition`]: metrics, read strictly;
//! - [`wire`]: a bad network between nodes and proxy;
//! - [`minio`]: an S3 that others wrote;
//! - [`random`]: numbers that are the same each time.
//!
//! And the tests:
//!
//! - `redis_*`: what a Redis client sees;
//! - `pieces`: uploads by `APPEND` and `SETRANGE`; `flush`: `FLUSHALL ASYNC`; `scripts`: their atomicity;
//! - `leader_change`: settings, users and scripts after a failover or hibernation;
//! - `tenants`: those who share it, and see nothing of each other;
//! - `files`: users, passwords, secrets and policies as people save them, and their reloads;
//! - `clients`: the Rust client beside it; `fronts`: clients of a front; `failover`: what they see
//!   when the proxy is lost; `replicas`: several proxies that take over from each other;
//! - `connections`: more of them than there may be, and those whose client vanishes;
//! - `survival`, `frozen`, `half_written`: nodes and clients that fail;
//! - `evacuation`: nodes that get SIGTERM;
//! - `restart`: the proxy fails;
//! - `classes`, `backing_store`, `origin`: what is behind memory; `jobs`: policies with an end;
//! - `full_store`, `final_backup`, `eviction`: a store or a pool without room, and a cache that stops;
//! - `growth`: a pool that grows and shrinks with its content; `shrunken`: nodes that are gone for good;
//! - [`kubernetes`]: a cluster, as far as its API and its manifests go;
//! - `hibernation`: proxies that end while the cache is idle;
//! - `feature_pairs`: features together; `last_good_files`: proxies that start with a broken file;
//!   `certificate_expiry`: invalid certificates; `second_cache`: two caches on one store;
//! - `scale_to_zero`, `bounded`, `resident`, `room`, `script_limits`: what may run and what may be held;
//! - `mixing`, `model`: never a wrong byte;
//! - [`faults`]: never a wrong answer, whatever goes wrong under load;
//! - `pages`, `status_page`: what operators see; `monitoring`: what they are called for; `traces`: what their
//!   collector receives;
//! - `measured`: benchmarks and replays, against it and a real Redis;
//! - `other_clients`, `rust_clients`: clients and frameworks that others wrote; `object_store`: what
//!   those of object stores expect of the Rust client.
#![cfg(target_os = "linux")]

mod cluster;
mod exposition;
mod history;
mod minio;
#[path = "../support/outside.rs"]
mod outside;
#[path = "../../crates/cli/tests/processes/mod.rs"]
mod processes;
mod random;
mod resp;
#[path = "../support/scratch.rs"]
mod scratch;
mod stored;
mod traffic;
mod values;
mod wire;

mod backing_store;
mod bounded;
mod certificate_expiry;
mod classes;
mod clients;
mod connections;
mod direct;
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
mod jobs;
mod kubernetes;
mod last_good_files;
mod leader_change;
mod manifest_addresses;
mod measured;
mod mixing;
mod model;
mod monitoring;
mod object_store;
mod origin;
mod other_clients;
mod overwrites;
mod pages;
mod pieces;
mod redis_changes;
mod redis_cli;
mod redis_commands;
mod redis_limits;
mod redis_options;
mod redis_pipelines;
mod redis_values;
mod replicas;
mod resident;
mod restart;
mod room;
mod rust_clients;
mod scale_to_zero;
mod script_limits;
mod scripts;
mod second_cache;
mod sessions;
mod shrunken;
mod status_page;
mod survival;
mod tenants;
mod traces;
