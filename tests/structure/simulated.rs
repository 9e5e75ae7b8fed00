//! Checks that simulated crates get time, randomness, tasks and sockets from `host` and `socket`.

use std::{fs, path::Path};

use super::without_tests;

/// Banned APIs, each with its replacement.
const BANNED: &[(&str, &str)] = &[
    ("Instant::now()", "host::clock"),
    (".elapsed()", "host::clock"),
    ("SystemTime::now()", "host::clock"),
    ("getrandom::", "host::random"),
    ("RandomState", "host::hash"),
    ("collections::HashMap", "host::hash"),
    ("collections::HashSet", "host::hash"),
    ("DashMap::new()", "host::hash"),
    ("tokio::spawn(", "host::task"),
    ("task::spawn_local(", "host::task"),
    ("sync::watch", "host::watch"),
    ("net::TcpStream", "socket"),
    ("net::TcpListener", "socket"),
];

/// Returns the numbered lines of a file, without its test module.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(without_tests(text).lines())
}

/// Returns a message for each source of nondeterminism in a file.
fn violations(name: &str, text: &str) -> Vec<String> {
    let mut violations = Vec::new();
    let has_std_instant = text.contains("Duration, Instant}");
    let mut lines = code(text).peekable();
    while let Some((number, line)) = lines.next() {
        if line.trim_start().starts_with("//") {
            continue;
        }
        let banned = BANNED.iter().find(|(banned, _)| line.contains(banned));
        // tokio's `Instant` is allowed, because it follows the paused clock.
        let is_tokio_clock = !has_std_instant && !line.contains("std::time");
        if let Some((banned, instead)) = banned
            && !(*banned == "Instant::now()" && is_tokio_clock)
        {
            violations.push(format!(
                "{name}:{number}: use {instead} instead of {banned}"
            ));
        }
        if line.contains("select! {") {
            let mut body = lines.by_ref().map(|(_, line)| line.trim());
            let first = body.find(|line| !line.starts_with("//"));
            if first != Some("biased;") {
                violations.push(format!("{name}:{number}: select! is not biased"));
            }
        }
    }
    violations
}

fn scan(directory: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            if name != "tests" {
                scan(&path, found);
            }
        } else if !matches!(&*name, "tests.rs" | "fake.rs" | "fixture.rs" | "model.rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.extend(violations(&path.display().to_string(), &text));
        }
    }
}

#[test]
fn simulated_crates_are_deterministic() {
    let roots = crate::modules::roots(&crate::crates());
    let mut found = Vec::new();
    for name in [
        "cache",
        "client",
        "engine",
        "front",
        "http",
        "hub",
        "maintenance",
        "membership",
        "node",
        "objects",
        "origin",
        "pages",
        "parking",
        "policy",
        "pool",
        "proxy",
        "read-through",
        "redis",
        "remote",
        "s3",
        "store",
        "transfers",
        "web",
        "write-back",
    ] {
        scan(roots[name].parent().unwrap(), &mut found);
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn finds_real_clocks_and_unbiased_selects() {
    let text = "\
fn work() {
    let now = std::time::Instant::now();
    let silence = heard.elapsed();
    tokio::select! {
        () = one() => {}
    }
    tokio::select! {
        // In this order.
        biased;
        () = one() => {}
    }
}
#[cfg(test)]
mod tests {
    tokio::spawn(test);
}
";
    assert_eq!(violations("a.rs", text).len(), 3);
}
