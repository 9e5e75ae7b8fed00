//! Checks that the command reference matches the command table, or regenerates it.

use std::{collections::BTreeMap, env, fmt::Write, fs, path::Path};

use crate::table::{COMMANDS, spec::Spec};

/// The lines that enclose the generated part of the page.
const MARKERS: [&str; 2] = [
    "<!-- begin generated tables -->\n",
    "<!-- end generated tables -->\n",
];

const GROUPS: &[(&str, &str)] = &[
    ("string", "Strings"),
    ("bitmap", "Bitmaps"),
    ("generic", "Keys"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts"),
    ("connection", "Connections"),
    ("pubsub", "Pub/Sub"),
    ("server", "Server"),
    ("cluster", "Cluster"),
];

fn tables() -> String {
    let mut groups = BTreeMap::<&str, Vec<&Spec>>::new();
    for spec in COMMANDS.iter().filter(|spec| !spec.since.is_empty()) {
        groups.entry(spec.group).or_default().push(spec);
    }
    let mut text = String::new();
    for (group, title) in GROUPS {
        let mut specs = groups.remove(group).unwrap();
        specs.sort_by_key(|spec| spec.name);
        let _ = writeln!(
            text,
            "\n## {title}\n\n| Command | Description | Since |\n| --- | --- | --- |"
        );
        for spec in specs {
            let name = spec.name.to_uppercase();
            let syntax = spec.syntax.replace('|', "\\|");
            let usage = format!("{name} {syntax}");
            let _ = writeln!(
                text,
                "| `{}` | {} | {} |",
                usage.trim_end(),
                spec.summary,
                spec.since
            );
        }
    }
    assert!(groups.is_empty(), "{groups:?}");
    text + "\n"
}

#[test]
fn page_matches_the_command_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/commands.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(MARKERS[0]).unwrap();
    let (current, after) = rest.split_once(MARKERS[1]).unwrap();
    let tables = tables();
    if env::var("INFINICACHE_WRITE_DOCS").is_ok() {
        let page = [before, MARKERS[0], &tables, MARKERS[1], after].concat();
        fs::write(&path, page).unwrap();
        return;
    }
    assert_eq!(
        current, tables,
        "run this test with INFINICACHE_WRITE_DOCS=1 to regenerate the page"
    );
}
