//! Comments and pages name who acts: the proxy, a member, a client.

use std::fs;

use crate::documents::{documents, root};

/// Words that stand where the actor should.
const VAGUE: [&str; 5] = ["nobody", "somebody", "anybody", "everybody", "whoever"];

/// Words that hide the actor when "told" follows them.
const PASSIVE: [&str; 4] = ["is", "are", "was", "were"];

/// The prose of a line: all of it in a page, and in Rust the text of a comment line.
fn prose<'a>(path: &str, line: &'a str) -> &'a str {
    if path.ends_with(".md") {
        return line.trim();
    }
    let comment = line.trim().strip_prefix("//").unwrap_or_default();
    comment.trim_start_matches(['/', '!']).trim()
}

/// The lines of a file that hide an actor, as `file:line`. Spans and blocks of code do not count.
fn faults(path: &str, text: &str) -> Vec<String> {
    let mut faults = Vec::new();
    let mut is_code = false;
    // A phrase may begin on the line before.
    let mut before = String::new();
    for (index, line) in text.lines().enumerate() {
        let line = prose(path, line).to_lowercase();
        if line.starts_with("```") {
            is_code = !is_code;
        }
        if is_code || line.is_empty() {
            before.clear();
            continue;
        }
        let outside: Vec<&str> = line.split('`').step_by(2).collect();
        let outside = outside.join("`");
        for token in outside.split_whitespace() {
            let mut words = token.split(|it: char| !it.is_alphanumeric() && it != '_');
            let follows_passive = PASSIVE.contains(&before.as_str());
            if words.any(|it| VAGUE.contains(&it) || (follows_passive && it == "told")) {
                faults.push(format!("{path}:{}", index + 1));
            }
            token.clone_into(&mut before);
        }
    }
    faults
}

/// Adds the sources and pages below a folder, by their path in the repository.
fn add_files(folder: &str, files: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let path = format!("{folder}/{name}");
        if name == "target" || path == "tests/structure/prose.rs" {
            continue;
        }
        let file = root().join(&path);
        if file.is_dir() {
            add_files(&path, files);
        } else if name.ends_with(".rs") || name.ends_with(".md") {
            files.push((path, fs::read_to_string(file).unwrap()));
        }
    }
}

#[test]
fn comments_and_pages_name_who_acts() {
    let mut files = documents();
    let changelog = fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
    files.push(("CHANGELOG.md".to_owned(), changelog));
    for folder in [".github", "crates", "tests"] {
        add_files(folder, &mut files);
    }
    let mut found = Vec::new();
    for (path, text) in files {
        found.extend(faults(&path, &text));
    }
    assert!(found.is_empty(), "name who acts: {found:#?}");
}

#[test]
fn a_hidden_actor_counts_in_prose_and_not_in_code() {
    let source = "// Nobody asks.\nlet nobody = 1;\n/// `Nobody` is\n/// told so.\n";
    assert_eq!(faults("a.rs", source), ["a.rs:1", "a.rs:4"]);
    let page = "```\nnobody\n```\nThis told whoever asked.\n";
    assert_eq!(faults("a.md", page), ["a.md:4"]);
}
