//! The Redis parameters that `CONFIG` exposes.

use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use infinicache_cache::Database;
use infinicache_resp::CLAIM_MAX;

use crate::{
    notify::key_events::KeyEvents,
    session::ServerContext,
    stats::{observer::RedisObserver, slow_log},
};

/// A parameter and its current value.
pub(super) struct Parameter<'a> {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) setting: Option<Setting<'a>>,
}

/// The target of a parameter that `CONFIG SET` can change.
#[derive(Clone, Copy)]
pub(super) enum Setting<'a> {
    /// An integer with its inclusive minimum and maximum.
    Number(&'a AtomicI64, i64, i64),
    KeyEvents(&'a KeyEvents),
    /// The limit on the total size of values (`maxmemory`).
    Memory(&'a RedisObserver),
}

/// Returns all parameters.
pub(super) fn all(state: &ServerContext) -> Vec<Parameter<'_>> {
    let figures = state.observer.stats();
    let limits = figures.limits;
    // Redis uses whole seconds. Round up, because 0 would mean disabled.
    let seconds = |time: Duration| time.as_millis().div_ceil(1000).to_string();
    let fixed = [
        ("appendonly", "no".to_owned()),
        ("client-query-buffer-limit", CLAIM_MAX.to_string()),
        ("cluster-enabled", "no".to_owned()),
        ("daemonize", "no".to_owned()),
        ("databases", Database::COUNT.to_string()),
        ("maxclients", limits.max_clients.to_string()),
        ("maxmemory-policy", "allkeys-lru".to_owned()),
        ("port", figures.port.to_string()),
        ("proto-max-bulk-len", limits.max_object_bytes.to_string()),
        ("replica-read-only", "yes".to_owned()),
        ("replicaof", String::new()),
        ("save", String::new()),
        ("slave-read-only", "yes".to_owned()),
        ("slaveof", String::new()),
        ("tcp-keepalive", seconds(limits.keepalive)),
        ("timeout", seconds(limits.idle_timeout)),
    ];
    let fixed = fixed.map(|(name, value)| Parameter {
        name,
        value,
        setting: None,
    });
    let (latency, log) = (&state.latency, &state.slow_log);
    let settings = [
        ("latency-monitor-threshold", &latency.threshold, 0, i64::MAX),
        ("slowlog-log-slower-than", &log.slower_than, -1, i64::MAX),
        ("slowlog-max-len", &log.max_len, 0, slow_log::MAX_ENTRIES),
    ];
    let settings = settings.map(|(name, number, least, most)| Parameter {
        name,
        value: number.load(Relaxed).to_string(),
        setting: Some(Setting::Number(number, least, most)),
    });
    let encodings = state.encodings.iter().map(|(name, bound)| Parameter {
        name,
        value: bound.load(Relaxed).to_string(),
        setting: Some(Setting::Number(bound, i64::MIN, i64::MAX)),
    });
    let memory = Parameter {
        name: "maxmemory",
        value: figures.max_memory().to_string(),
        setting: Some(Setting::Memory(&state.observer)),
    };
    let events = Parameter {
        name: "notify-keyspace-events",
        value: state.hub.key_events.letters(),
        setting: Some(Setting::KeyEvents(&state.hub.key_events)),
    };
    let all = fixed.into_iter().chain(settings);
    all.chain(encodings).chain([memory, events]).collect()
}
