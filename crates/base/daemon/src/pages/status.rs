//! The status page, which shows a cache's report to people. It has no scripts and loads nothing.

mod cached;
mod nodes;
mod units;

use axum::{
    http::header,
    response::{Html, IntoResponse, Response},
};
use infinicache_wire::read_sources::{ReadSource, SourceBytes};
use infinicache_wire::{
    cache_report::{CacheReport, ThroughputSample},
    control::ClassUsage,
    write_back::UNNAMED_LOSS,
};

pub use self::cached::PublicContents;
use self::units::{ago, duration, percent};
use super::html::{cards, chart, escape, notice, table};
use crate::units::format_size;

/// Nodes choose their own names, so the browser must not run anything that the page contains.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

/// Renders the leader's page. Without `contents`, it does not list what is cached.
pub fn leader_page(report: &CacheReport, contents: Option<&PublicContents>) -> Response {
    let (class, state) = match report.closed {
        Some(reason) => ("bad", format!("not serving: {reason}")),
        None if report.write_back.iter().any(|it| it.lost_objects > 0) => {
            ("bad", "serving; unflushed writes are lost".into())
        }
        None if report.restarted_empty => ("warn", "serving; restarted empty".into()),
        None if !report.failing_disks.is_empty() => {
            let nodes = escape(&report.failing_disks.join(", "));
            ("warn", format!("serving; full or failing disk on {nodes}"))
        }
        None if report.degraded_objects > report.evacuating_objects => {
            ("warn", "serving; repair in progress".into())
        }
        None if !report.origin_failures.is_empty() => {
            ("warn", "serving; an origin is failing".into())
        }
        None => ("good", "serving".into()),
    };
    let sections = [
        ("Is it helping?", benefit(report)),
        ("Capacity", capacity(report)),
        ("Cached", contents.map(cached::render).unwrap_or_default()),
        ("Failing origins", failing_origins(report)),
        ("Traffic", traffic(report)),
        ("Transfers", transfers(report)),
        ("Buckets and mirrors", collections(report)),
        ("Write-back", write_back(report)),
        ("Never evicted", kept(report)),
        ("Incomplete pins and preloads", incomplete(report)),
        ("Redundancy", redundancy(report)),
        ("Backing store", backing_store(report)),
        ("Nodes", nodes::render(&report.nodes)),
        ("Slow commands", slow_commands(report)),
    ];
    let sections = sections.iter().filter(|(_, body)| !body.is_empty());
    let body: String = sections
        .map(|(title, body)| format!("<h2>{title}</h2>{body}"))
        .collect();
    page(class, &state, &body)
}

/// Renders a follower's page. `leader` is the leader's Redis address, if there is a leader.
pub fn follower_page(leader: Option<&str>) -> Response {
    let Some(leader) = leader.map(escape) else {
        return page("bad", "no leader", "");
    };
    let text = format!(
        "<p>The leader is the proxy at <b>{leader}</b>. Open its admin port to see the cache.</p>"
    );
    page("good", "follower", &text)
}

fn page(class: &str, state: &str, body: &str) -> Response {
    let page = format!(
        include_str!("status.html"),
        style = include_str!("status.css"),
        seconds = ThroughputSample::SPAN.as_secs(),
        version = env!("CARGO_PKG_VERSION"),
        class = class,
        state = state,
        body = body,
    );
    ([(header::CONTENT_SECURITY_POLICY, POLICY)], Html(page)).into_response()
}

/// Returns the hit ratio, and the figures behind it.
fn benefit(report: &CacheReport) -> String {
    let (hits, reads) = report.hit_ratio();
    let hit_ratio = ("hit ratio", percent(hits, reads));
    let (totals, method) = if let Some(origins) = report.upstream_totals() {
        let read = origins.read_bytes();
        let totals = cards(&[
            hit_ratio,
            (
                "origins did not have to send",
                format_size(read.saturating_sub(origins.fetched_bytes)),
            ),
            ("fetched from origins", format_size(origins.fetched_bytes)),
            ("origin errors", origins.errors.to_string()),
            ("stale reads", origins.stale_reads.to_string()),
        ]);
        (
            totals,
            "The bytes that clients have read of origins and mirrors",
        )
    } else {
        let totals = cards(&[
            hit_ratio,
            ("hits", report.hits.to_string()),
            ("misses", report.misses.to_string()),
        ]);
        (totals, "The reads of keys")
    };
    let sources = sources(&report.read_bytes);
    format!("{totals}<small>{method}, since this proxy became leader.</small>{sources}")
}

/// Returns the bytes of all buckets and mirrors by where they came from, once there are any.
fn sources(bytes: &SourceBytes) -> String {
    if bytes.total() == 0 {
        return String::new();
    }
    let size = |source| format_size(bytes[source]);
    cards(&[
        ("read from memory", size(ReadSource::Memory)),
        ("read from disks", size(ReadSource::Disk)),
        ("read from the backing store", size(ReadSource::Store)),
        ("read from origins", size(ReadSource::Origin)),
    ])
}

fn capacity(report: &CacheReport) -> String {
    let mut classes = vec![ClassUsage {
        used: report.used_bytes,
        filled: report.used_bytes,
        // A draining node still holds data, but its capacity no longer counts as usable.
        capacity: report.total_capacity_bytes.max(report.capacity_bytes),
        ..ClassUsage::default()
    }];
    let others = ClassUsage::of(&report.nodes).into_iter();
    classes.extend(others.filter(|usage| !usage.class.is_memory()));
    let used = classes.iter().map(|usage| usage.used).sum();
    let filled = classes.iter().map(|usage| usage.filled).sum();
    let total = classes.iter().map(|usage| usage.capacity).sum();
    // With a backing store, values are parked rather than evicted when space runs out.
    let last_full = report.last_eviction_seconds;
    let totals = cards(&[
        ("keys and pages", report.objects.to_string()),
        ("used, with parity", format_size(used)),
        ("capacity of all nodes", format_size(total)),
        ("full", percent(filled, total)),
        ("objects evicted", report.evicted_objects.to_string()),
        ("last out of space", last_full.map_or("never".into(), ago)),
    ]);
    if classes.len() == 1 {
        return totals;
    }
    let rows = classes.iter().map(|usage| {
        [
            usage.class.to_string(),
            format_size(usage.used),
            format_size(usage.capacity),
            percent(usage.filled, usage.capacity),
        ]
    });
    totals + &table(["class", "used", "capacity", "full"], rows)
}

fn traffic(report: &CacheReport) -> String {
    let samples = &report.throughput;
    let series = |of: fn(&ThroughputSample) -> u64| samples.iter().map(of).collect::<Vec<_>>();
    let count_rate = |count| format!("{count}/s");
    let byte_rate = |count| format!("{}/s", format_size(count));
    let charts = [
        chart("reads", &series(|it| it.reads), count_rate),
        chart("writes", &series(|it| it.writes), count_rate),
        chart("evictions", &series(|it| it.evictions), count_rate),
        chart("read from nodes", &series(|it| it.bytes_out), byte_rate),
        chart("written to nodes", &series(|it| it.bytes_in), byte_rate),
        chart(
            "fetched from origins",
            &series(|sample| sample.bytes_fetched),
            byte_rate,
        ),
        chart(
            "flushed to origins",
            &series(|sample| sample.bytes_flushed),
            byte_rate,
        ),
    ];
    let seconds = samples.len() as u64 * ThroughputSample::SPAN.as_secs();
    format!(
        "<section>{}</section><small>Charts show the last {seconds} s.</small>",
        charts.concat()
    )
}

fn transfers(report: &CacheReport) -> String {
    if report.transfers.is_empty() {
        return String::new();
    }
    let rows = report.transfers.iter().map(|transfer| {
        [
            transfer.name.clone(),
            percent(
                transfer.done_bytes,
                transfer.done_bytes.saturating_add(transfer.left_bytes),
            ),
            format_size(transfer.left_bytes),
            format!("{}/s", format_size(transfer.bytes_per_second)),
            transfer
                .time_left()
                .map_or("unknown".into(), |time| duration(time.as_secs())),
        ]
    });
    let table = table(["transfer", "done", "left", "rate", "time left"], rows);
    format!(
        "{table}<small>Proxies and fronts that help the leader: {}.</small>",
        report.workers
    )
}

fn failing_origins(report: &CacheReport) -> String {
    let line = |(keys, failure): (&String, &String)| {
        notice("warn", &format!("origin of {keys}: {failure}"))
    };
    report.origin_failures.iter().map(line).collect()
}

fn collections(report: &CacheReport) -> String {
    if report.collections.is_empty() {
        return String::new();
    }
    let rows = report.collections.iter().map(|it| {
        [
            it.name.clone(),
            it.kind.clone(),
            format_size(it.stored_bytes),
            percent(it.hit_bytes, it.hit_bytes + it.miss_bytes),
            format_size(it.fetched_bytes),
        ]
    });
    table(
        ["name", "kind", "cached", "bytes that hit", "fetched"],
        rows,
    )
}

fn write_back(report: &CacheReport) -> String {
    if report.write_back.is_empty() {
        return String::new();
    }
    let mut problems = String::new();
    for backlog in &report.write_back {
        let failure = backlog
            .failure
            .iter()
            .map(|it| format!("The flush is failing: {it}"));
        let loss = (backlog.lost_objects > 0).then(|| {
            let names = backlog.lost.join(", ");
            format!(
                "Lost writes: {} ({names}). Held writes: {}.",
                backlog.lost_objects, backlog.held_objects
            )
        });
        let danger = backlog.endangered_reason.as_ref().map(|reason| {
            let count = backlog.endangered_objects;
            format!("Endangered writes: {count}. They lack {reason} for their promised protection.")
        });
        let hosts = backlog
            .lacks_hosts
            .then(|| "New writes go through, because they would not survive a host.".into());
        let unnamed = backlog.has_unnamed_loss.then(|| UNNAMED_LOSS.into());
        for text in failure
            .chain(loss)
            .chain(unnamed)
            .chain(danger)
            .chain(hosts)
        {
            problems += &notice("bad", &format!("{}: {text}", backlog.bucket));
        }
    }
    let rows = report.write_back.iter().map(|it| {
        [
            it.bucket.clone(),
            it.objects.to_string(),
            format_size(it.bytes),
            format_size(it.limit_bytes),
            format!("{} s", it.age_seconds),
            it.written_back.to_string(),
            it.written_through.to_string(),
            it.through_reason.clone().unwrap_or_default(),
        ]
    });
    let columns = [
        "bucket",
        "unflushed",
        "size",
        "bound",
        "age",
        "written back",
        "written through",
        "last reason",
    ];
    problems + &table(columns, rows)
}

fn kept(report: &CacheReport) -> String {
    let Some(kept) = &report.kept else {
        return String::new();
    };
    let warning = if kept.is_overcommitted() {
        "<p class=\"warn\">Pins and quotas would not fit after the loss of nodes.</p>"
    } else {
        ""
    };
    let totals = cards(&[
        ("pinned", format_size(kept.pinned_bytes)),
        ("quotas with evict=never", format_size(kept.reserved_bytes)),
        ("used by both", format_size(kept.used_bytes)),
        ("room after node failures", format_size(kept.room_bytes)),
    ]);
    format!("{warning}{totals}")
}

fn incomplete(report: &CacheReport) -> String {
    let preloads = report.preload.iter();
    let preloads =
        preloads.filter_map(|preload| Some((&preload.source, preload.failure.as_ref()?)));
    let line = |(name, failure): (&String, &String)| notice("warn", &format!("{name}: {failure}"));
    preloads.chain(&report.pin_failures).map(line).collect()
}

fn redundancy(report: &CacheReport) -> String {
    let (class, tolerance) = match report.losses_survivable {
        0 => ("bad", "Another node failure may lose data.".into()),
        1 => ("warn", "Tolerates 1 more node failure.".into()),
        count => ("good", format!("Tolerates {count} more node failures.")),
    };
    let repairs = cards(&[
        ("degraded objects", report.degraded_objects.to_string()),
        ("repair backlog", format_size(report.repair_backlog_bytes)),
        ("chunks rebuilt", report.repaired_chunks.to_string()),
        ("objects lost", report.lost_objects.to_string()),
    ]);
    let hosts = hosts(report);
    format!("<p class=\"{class}\">{tolerance}</p>{hosts}{repairs}")
}

fn hosts(report: &CacheReport) -> String {
    let Some(hosts) = &report.hosts else {
        return String::new();
    };
    let (class, tolerance) = match hosts.losses_survivable {
        0 => ("warn", "A host failure may lose data.".into()),
        1 => ("good", "Tolerates 1 host failure.".into()),
        count => ("good", format!("Tolerates {count} host failures.")),
    };
    let count = hosts.count;
    let code = escape(&hosts.code);
    format!("<p class=\"{class}\">{tolerance} Hosts: {count}. Code of large values: {code}.</p>")
}

fn backing_store(report: &CacheReport) -> String {
    let Some(store) = &report.store else {
        return String::new();
    };
    let failure = store.failure.as_deref().map_or(String::new(), |error| {
        notice("bad", &format!("Requests are failing: {error}"))
    });
    let totals = cards(&[
        ("objects backed up", store.objects.to_string()),
        ("size", format_size(store.bytes)),
        ("objects parked", report.parked_objects.to_string()),
        ("backup lag", format!("{} s", store.lag_seconds)),
    ]);
    format!("{failure}{totals}")
}

fn slow_commands(report: &CacheReport) -> String {
    if report.slow_commands.is_empty() {
        return "<p>None.</p>".into();
    }
    let rows = report.slow_commands.iter().map(|it| {
        [
            it.command.clone(),
            format!("{:.1} ms", it.micros as f64 / 1e3),
            ago(it.age_seconds),
            it.id.to_string(),
        ]
    });
    table(["command", "duration", "when", "ID in SLOWLOG GET"], rows)
}
