//! Checks that the links, files, modules, types and variables in the documentation exist.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::modules::{modules, roots, types};

pub(crate) fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the path and text of each document that describes the current product.
pub(crate) fn documents() -> Vec<(String, String)> {
    let with_readme = [
        "benchmarks",
        "crates",
        "benchmarks/checkpoints",
        "benchmarks/loads",
        "benchmarks/operations",
        "benchmarks/origins",
        "benchmarks/rivals",
        "crates/base/wire",
        "crates/testing/sim",
        "deploy",
        "deploy/k8s",
        "deploy/knative",
        "examples",
        "tests",
        "tests/soak",
    ];
    let mut paths = Vec::from(with_readme.map(|it| format!("{it}/README.md")));
    for directory in [
        "",
        "docs/",
        "docs/guide/",
        "docs/reference/",
        "docs/design/",
        "docs/design/adr/",
    ] {
        for entry in fs::read_dir(root().join(directory)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            // The changelog may name things that no longer exist.
            if name.ends_with(".md") && name != "CHANGELOG.md" {
                paths.push(format!("{directory}{name}"));
            }
        }
    }
    let read = |path: String| {
        let text = fs::read_to_string(root().join(&path)).unwrap();
        (path, text)
    };
    paths.into_iter().map(read).collect()
}

/// Returns a document without its fenced code blocks.
fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// Returns the inline code spans of a document.
pub(crate) fn code(text: &str) -> Vec<String> {
    let lines = prose(text);
    let spans = lines
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.map(str::to_owned).collect()
}

/// Returns the URL fragment for a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let is_kept = |it: &char| it.is_alphanumeric() || [' ', '-', '_'].contains(it);
    heading
        .chars()
        .filter(is_kept)
        .collect::<String>()
        .replace(' ', "-")
}

/// Returns whether the target of a link in the document at `path` exists.
fn link_resolves(path: &str, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let file = match file {
        "" => root().join(path),
        file => root().join(path).parent().unwrap().join(file),
    };
    if fragment.is_empty() {
        return file.exists();
    }
    let text = fs::read_to_string(file).unwrap_or_default();
    let headings = prose(&text);
    let mut headings = headings.lines().filter(|it| it.starts_with('#'));
    headings.any(|it| anchor(it) == fragment)
}

#[test]
fn links_resolve() {
    let mut dead = Vec::new();
    for (path, text) in documents() {
        let prose = prose(&text);
        let links = prose
            .split("](")
            .skip(1)
            .filter_map(|it| it.split(')').next());
        let ours = links.filter(|it| !it.starts_with("http"));
        dead.extend(
            ours.filter(|it| !link_resolves(&path, it))
                .map(|it| format!("{path}: {it}")),
        );
    }
    assert!(dead.is_empty(), "broken links: {dead:#?}");
}

#[test]
fn documented_files_exist() {
    let is_path = |it: &String| {
        let first = it.split('/').next().unwrap();
        it.contains('/')
            && !first.is_empty()
            && !it.contains([' ', '*', ':'])
            && first != ".."
            && root().join(first).exists()
            // Build output does not exist in a fresh clone.
            && first != "target"
    };
    let mut missing = Vec::new();
    for (path, text) in documents() {
        let paths = code(&text).into_iter().filter(is_path);
        let absent = paths.filter(|it| !root().join(it).exists());
        missing.extend(absent.map(|it| format!("{path}: {it}")));
    }
    assert!(missing.is_empty(), "missing files: {missing:#?}");
}

/// Returns whether a path such as `engine::write` or `engine::Budget` names a module or a type.
fn item_exists(name: &str, modules: &BTreeSet<String>, types: &BTreeSet<String>) -> bool {
    let is_type = |part: &&str| part.starts_with(|it: char| it.is_uppercase());
    match name.split("::").find(is_type) {
        Some(part) => types.contains(part),
        None => modules
            .iter()
            .any(|it| it == name || it.ends_with(&format!("::{name}"))),
    }
}

#[test]
fn documented_modules_and_types_exist() {
    let crates = root().join("crates");
    let modules: BTreeSet<String> = modules(&crates).into_keys().collect();
    let types: BTreeSet<String> = types(&crates).into_keys().collect();
    let is_name = |it: &String| {
        let is_name_char = |it: char| it.is_alphanumeric() || ['_', '-', ':'].contains(&it);
        it.contains("::") && it.chars().all(is_name_char)
    };
    let mut absent = Vec::new();
    for (path, text) in documents() {
        let names = code(&text).into_iter().filter(is_name);
        let unknown = names.filter(|it| !item_exists(it, &modules, &types));
        absent.extend(unknown.map(|it| format!("{path}: {it}")));
    }
    assert!(absent.is_empty(), "unknown modules or types: {absent:#?}");
}

/// Appends the text of all sources, manifests and scripts in a directory tree.
fn sources(directory: &Path, text: &mut String) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, text);
        } else if path
            .extension()
            .is_none_or(|it| it == "rs" || it == "yaml" || it == "py")
        {
            text.push_str(&fs::read_to_string(&path).unwrap_or_default());
        }
    }
}

#[test]
fn documented_variables_exist() {
    let mut text = String::new();
    for directory in ["benchmarks", "crates", "tests"] {
        sources(&root().join(directory), &mut text);
    }
    let literals = text.split("\"INFINICACHE_").skip(1);
    let known: BTreeSet<&str> = literals
        .filter_map(|rest| Some(rest.split_once('"')?.0))
        .collect();
    let mut unknown = BTreeSet::new();
    for (path, document) in documents() {
        for rest in document.split("INFINICACHE_").skip(1) {
            let is_name_char =
                |it: char| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_';
            let end = rest.find(|it: char| !is_name_char(it));
            let name = &rest[..end.unwrap_or(rest.len())];
            if !known.contains(name) {
                unknown.insert(format!("{path}: INFINICACHE_{name}"));
            }
        }
    }
    assert!(unknown.is_empty(), "unknown variables: {unknown:#?}");
}

#[test]
fn rust_examples_are_compiled() {
    let library = fs::read_to_string(root().join("crates/testing/local/src/lib.rs")).unwrap();
    for (path, text) in documents() {
        let is_compiled = library.contains(&format!("include_str!(\"../../../../{path}\")"));
        assert!(
            is_compiled || !text.contains("```rust"),
            "{path} has a Rust example that no doc test compiles"
        );
    }
}

#[test]
fn moved_log_targets_exist() {
    let crates = root().join("crates");
    let mut known = modules(&crates);
    known.extend(roots(&crates));
    let source = fs::read_to_string(crates.join("base/daemon/src/moved_targets.rs")).unwrap();
    let rows = source.lines().filter(|it| it.starts_with("    (\""));
    let moves = rows.filter_map(|it| it.split('"').nth(1).zip(it.split('"').nth(3)));
    let moves: Vec<_> = moves.collect();
    assert!(!moves.is_empty());
    // A crate's directory has hyphens where its targets have underscores.
    let known: BTreeSet<_> = known.keys().map(|it| it.replace('-', "_")).collect();
    for (_, target) in &moves {
        let has_moved_again = moves.iter().any(|(old, _)| old == target);
        let module = target.trim_start_matches("infinicache_");
        assert!(has_moved_again || known.contains(module), "{target}");
    }
}
