//! The page of commands in the documentation is that of the table.

use std::{collections::BTreeMap, env, fmt::Write, fs, path::Path};

use crate::table::{COMMANDS, spec::Spec};

/// What stands between these lines is made of the table.
const MARKS: [&str; 2] = ["<!-- the table begins -->\n", "<!-- the table ends -->\n"];

const GROUPS: &[(&str, &str)] = &[
    ("string", "Values"),
    ("bitmap", "Bits of values"),
    ("generic", "Keys"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts"),
    ("connection", "Connections"),
    ("pubsub", "Channels"),
    ("server", "The server"),
    ("cluster", "Clusters"),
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
            "\n## {title}\n\n| command | | Redis has it since |\n| --- | --- | --- |"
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
fn the_page_of_commands_is_that_of_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/commands.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(MARKS[0]).unwrap();
    let (told, after) = rest.split_once(MARKS[1]).unwrap();
    let tables = tables();
    if env::var("INFINICACHE_WRITE_DOCS").is_ok() {
        let page = [before, MARKS[0], &tables, MARKS[1], after].concat();
        fs::write(&path, page).unwrap();
        return;
    }
    assert_eq!(
        told, tables,
        "INFINICACHE_WRITE_DOCS=1 has this test write the page anew"
    );
}
