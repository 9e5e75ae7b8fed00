//! What documents name exists: files, places that links lead to, modules, types, variables and rules.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::modules::{modules, roots, types};

pub(crate) fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The documents that tell how things are, by their path in the repository.
pub(crate) fn documents() -> Vec<(String, String)> {
    let mut paths = vec!["deploy/README.md".to_owned()];
    for folder in [
        "",
        "docs/",
        "docs/guide/",
        "docs/reference/",
        "docs/design/",
        "docs/design/adr/",
    ] {
        for entry in fs::read_dir(root().join(folder)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            // The changelog tells how things were.
            if name.ends_with(".md") && name != "CHANGELOG.md" {
                paths.push(format!("{folder}{name}"));
            }
        }
    }
    let read = |path: String| {
        let text = fs::read_to_string(root().join(&path)).unwrap();
        (path, text)
    };
    paths.into_iter().map(read).collect()
}

/// A document without its blocks of code.
fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// What stands between code marks.
pub(crate) fn code(text: &str) -> Vec<String> {
    let lines = prose(text);
    let spans = lines
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.map(str::to_owned).collect()
}

/// The part of a link that leads to a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let is_kept = |it: &char| it.is_alphanumeric() || [' ', '-', '_'].contains(it);
    heading
        .chars()
        .filter(is_kept)
        .collect::<String>()
        .replace(' ', "-")
}

/// Whether there is what a link of the document at `path` leads to.
fn leads_somewhere(path: &str, link: &str) -> bool {
    let (file, place) = link.split_once('#').unwrap_or((link, ""));
    let file = match file {
        "" => root().join(path),
        file => root().join(path).parent().unwrap().join(file),
    };
    if place.is_empty() {
        return file.exists();
    }
    let text = fs::read_to_string(file).unwrap_or_default();
    let headings = prose(&text);
    let mut headings = headings.lines().filter(|it| it.starts_with('#'));
    headings.any(|it| anchor(it) == place)
}

#[test]
fn each_link_of_a_document_leads_somewhere() {
    let mut dead = Vec::new();
    for (path, text) in documents() {
        let prose = prose(&text);
        let links = prose
            .split("](")
            .skip(1)
            .filter_map(|it| it.split(')').next());
        let ours = links.filter(|it| !it.starts_with("http"));
        dead.extend(
            ours.filter(|it| !leads_somewhere(&path, it))
                .map(|it| format!("{path}: {it}")),
        );
    }
    assert!(dead.is_empty(), "{dead:#?}");
}

#[test]
fn each_file_that_a_document_names_exists() {
    let is_path = |it: &String| {
        let first = it.split('/').next().unwrap();
        it.contains('/')
            && !first.is_empty()
            && !it.contains([' ', '*', ':'])
            && first != ".."
            && root().join(first).exists()
            // What is built is not there at first.
            && first != "target"
    };
    let mut missing = Vec::new();
    for (path, text) in documents() {
        let paths = code(&text).into_iter().filter(is_path);
        let gone = paths.filter(|it| !root().join(it).exists());
        missing.extend(gone.map(|it| format!("{path}: {it}")));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Whether a name such as `proxy::pool` or `Store::within` is that of a module or of a type.
fn is_known(name: &str, modules: &BTreeSet<String>, types: &BTreeSet<String>) -> bool {
    let is_type = |part: &&str| part.starts_with(|it: char| it.is_uppercase());
    match name.split("::").find(is_type) {
        Some(part) => types.contains(part),
        None => modules
            .iter()
            .any(|it| it == name || it.ends_with(&format!("::{name}"))),
    }
}

#[test]
fn each_module_and_type_that_a_document_names_exists() {
    let crates = root().join("crates");
    let modules: BTreeSet<String> = modules(&crates).into_keys().collect();
    let types: BTreeSet<String> = types(&crates).into_keys().collect();
    let is_name = |it: &String| {
        let is_of_name = |it: char| it.is_alphanumeric() || ['_', ':'].contains(&it);
        it.contains("::") && it.chars().all(is_of_name)
    };
    let mut gone = Vec::new();
    for (path, text) in documents() {
        let names = code(&text).into_iter().filter(is_name);
        let unknown = names.filter(|it| !is_known(it, &modules, &types));
        gone.extend(unknown.map(|it| format!("{path}: {it}")));
    }
    assert!(gone.is_empty(), "{gone:#?}");
}

/// The text of all sources, manifests and scripts below a folder.
fn sources(folder: &Path, text: &mut String) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, text);
        } else if path.extension().is_none_or(|it| it == "rs" || it == "yaml") {
            text.push_str(&fs::read_to_string(&path).unwrap_or_default());
        }
    }
}

#[test]
fn each_variable_that_a_document_names_is_read_somewhere() {
    let mut text = String::new();
    for folder in ["crates", "tests"] {
        sources(&root().join(folder), &mut text);
    }
    let mut unknown = BTreeSet::new();
    for (path, document) in documents() {
        for rest in document.split("INFINICACHE_").skip(1) {
            let is_of_name = |it: char| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_';
            let end = rest.find(|it: char| !is_of_name(it));
            let name = format!("INFINICACHE_{}", &rest[..end.unwrap_or(rest.len())]);
            if !text.contains(&format!("\"{name}\"")) {
                unknown.insert(format!("{path}: {name}"));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}

#[test]
fn the_page_on_consistency_has_each_rule_of_the_protocol() {
    let rules = fs::read_to_string(root().join("crates/testing/sim/src/rules.rs")).unwrap();
    let rules = rules.split("    rule(\n        \"").skip(1);
    let rules: BTreeSet<&str> = rules.filter_map(|it| it.split('"').next()).collect();
    let page = fs::read_to_string(root().join("docs/reference/consistency.md")).unwrap();
    let rows = page.lines().filter_map(|it| it.strip_prefix("| `"));
    let told: BTreeSet<&str> = rows.filter_map(|it| it.split('`').next()).collect();
    assert_eq!(told, rules);
}

#[test]
fn each_example_in_rust_is_compiled() {
    let library = fs::read_to_string(root().join("crates/testing/local/src/lib.rs")).unwrap();
    for (path, text) in documents() {
        let is_compiled = library.contains(&format!("include_str!(\"../../../../{path}\")"));
        assert!(is_compiled || !text.contains("```rust"), "{path}");
    }
}

#[test]
fn moved_log_targets_exist() {
    let crates = root().join("crates");
    let mut known = modules(&crates);
    known.extend(roots(&crates));
    let source = fs::read_to_string(crates.join("base/daemon/src/moved_targets.rs")).unwrap();
    let rows = source.lines().filter(|it| it.starts_with("    (\""));
    let targets: Vec<_> = rows.filter_map(|it| it.split('"').nth(3)).collect();
    assert!(!targets.is_empty());
    for target in targets {
        let module = target.trim_start_matches("infinicache_");
        assert!(known.contains_key(module), "{target}");
    }
}
