//! The status page: the report of a cache, for people. It has no script and loads nothing.

use axum::{
    http::header,
    response::{Html, IntoResponse, Response},
};
use infinicache_wire::{
    cache_report::{CacheReport, ThroughputSample},
    control::NodeStatus,
};

use super::html::{chart, escape, figures, table};

/// Nodes choose what they are called: a browser is to run nothing, whatever that is.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";

/// The page of the proxy that leads.
pub fn of_cache(report: &CacheReport) -> Response {
    let (class, state) = match report.closed {
        Some(why) => ("bad", why.to_string()),
        None if report.restarted_empty => ("warn", "serving, after restarting empty".into()),
        None if report.degraded_objects > report.evacuating_objects => {
            ("warn", "serving, and repairing".into())
        }
        None => ("good", "serving".into()),
    };
    let nodes: String = report.nodes.iter().map(node).collect();
    let sections = [
        ("Cache", summary(report)),
        ("Throughput", throughput(&report.throughput)),
        ("Pool", format!("<ul>{nodes}</ul>")),
        ("Repairs", repairs(report)),
        ("Slow commands", slow_commands(report)),
    ];
    let sections = sections.map(|(title, body)| format!("<h2>{title}</h2>{body}"));
    page(class, &state, &sections.concat())
}

/// The page of another one, which knows at most where the `leader` serves clients.
pub fn of_follower(leader: Option<&str>) -> Response {
    let Some(leader) = leader.map(escape) else {
        return page("bad", "no proxy leads", "");
    };
    let text =
        format!("<p>The proxy at <b>{leader}</b> leads. Its admin port shows the cache.</p>");
    page("good", "following", &text)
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

fn summary(report: &CacheReport) -> String {
    let awake = report.nodes.iter().filter(|node| node.member.is_some());
    figures(&[
        ("objects", report.objects.to_string()),
        ("used, with parity", bytes(report.used_bytes)),
        (
            "nodes awake",
            format!("{} of {}", awake.count(), report.nodes.len()),
        ),
        (
            "their fill",
            percent(report.used_bytes, report.capacity_bytes),
        ),
        (
            "hit ratio",
            percent(report.hits, report.hits + report.misses),
        ),
    ])
}

fn throughput(samples: &[ThroughputSample]) -> String {
    let of = |figure: fn(&ThroughputSample) -> u64| samples.iter().map(figure).collect::<Vec<_>>();
    let rate = |count| format!("{}/s", bytes(count));
    let charts = [
        chart("reads", &of(|it| it.reads), |count| format!("{count}/s")),
        chart("to nodes", &of(|it| it.bytes_in), rate),
        chart("from nodes", &of(|it| it.bytes_out), rate),
    ];
    let seconds = samples.len() as u64 * ThroughputSample::SPAN.as_secs();
    format!(
        "<section>{}</section><small>The last {seconds} s.</small>",
        charts.concat()
    )
}

fn node(node: &NodeStatus) -> String {
    let NodeStatus {
        used,
        capacity,
        chunks,
        ..
    } = *node;
    let (name, state) = (escape(&node.name), node.state.as_str());
    let class = Some(node.class)
        .filter(|it| !it.is_memory())
        .map_or(String::new(), String::from);
    let place = escape(format!("{class} {} {}", node.host, node.zone).trim());
    let trouble = match node.wake_failure {
        Some(why) => format!(", wake: {}", why.as_str()),
        None if node.slow => ", slow".into(),
        None => String::new(),
    };
    format!(
        "<li class=\"{state}\"><b>{name}</b> <span>{state}{trouble}</span> \
         <progress value=\"{used}\" max=\"{capacity}\"></progress> \
         <small>{}, {chunks} chunks</small> <small>{place}</small></li>",
        bytes(used)
    )
}

fn repairs(report: &CacheReport) -> String {
    figures(&[
        (
            "nodes that may be lost",
            report.losses_survivable.to_string(),
        ),
        ("degraded objects", report.degraded_objects.to_string()),
        ("to rebuild", bytes(report.repair_backlog_bytes)),
        ("chunks rebuilt", report.repaired_chunks.to_string()),
        ("objects lost", report.lost_objects.to_string()),
    ])
}

fn slow_commands(report: &CacheReport) -> String {
    if report.slow_commands.is_empty() {
        return "<p>None.</p>".into();
    }
    let rows = report.slow_commands.iter().map(|it| {
        [
            it.command.clone(),
            format!("{:.1} ms", it.micros as f64 / 1e3),
            format!("{} s ago", it.age_seconds),
            it.id.to_string(),
        ]
    });
    table(["command", "took", "when", "id in SLOWLOG GET"], rows)
}

fn bytes(count: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| count >> shift > 0) {
        Some((shift, unit)) => format!("{:.1} {unit}", count as f64 / (1_u64 << shift) as f64),
        None => format!("{count} B"),
    }
}

fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        return "–".into();
    }
    format!("{:.1} %", 100.0 * part as f64 / whole as f64)
}
