//! Properties of the parsers, for the seeded tests and the fuzz target.

use std::{
    collections::BTreeMap,
    path::{Component, Path},
};

use infinicache_wire::ports::Ports;

use super::{
    indexes::Indexes,
    manifest::FileEntry,
    name::{Name, is_relative_path},
    patterns::{Pattern, Patterns},
    record::{Record, is_reserved},
    saves::{CommitFile, INDEX, Listing, MANIFEST},
    tree::split,
    weights::{EntryPoint, may_be_weights},
};
use crate::address::site::Site;

/// Treats each line of `text` as a source's name, an address, a list of ports, a pattern, a key, and the
/// contents of a commit file, of an index and of a record.
///
/// # Panics
///
/// Panics if a property does not hold.
pub fn check(text: &str) {
    let mut listing = Listing::default();
    let mut commits = BTreeMap::new();
    for line in text.lines() {
        check_name(line);
        check_pattern(line);
        check_address(line);
        check_record(line);
        check_index(line);
        let mut name = line;
        for file in [INDEX, MANIFEST] {
            if let Some(commit) = CommitFile::parse(file, line.as_bytes()) {
                commits.insert(file.to_owned(), commit);
                name = file;
            }
        }
        let entry = FileEntry::new(name, name.to_owned(), 0, String::new());
        listing.files.insert(name.to_owned(), entry);
    }
    if listing.keep_one_save(&commits).is_ok() && listing.follow_marks(&BTreeMap::new()).is_ok() {
        assert!(listing.files.iter().all(|(name, file)| *name == file.name));
        assert!(
            listing
                .missing
                .iter()
                .all(|name| !listing.files.contains_key(name))
        );
    }
}

fn check_name(text: &str) {
    if is_relative_path(text) {
        let is_normal = |component| matches!(component, Component::Normal(_));
        assert!(Path::new(text).components().all(is_normal));
    }
    if let Some(entry) = EntryPoint::parse(text).filter(|_| is_relative_path(text)) {
        assert!(entry.family.entry_points().iter().any(|name| name == text));
        let directory = &entry.family.directory;
        let rivals = entry.family.rivals();
        assert!(rivals.iter().all(|name| split(name).0 == directory));
    }
    if let Ok(name @ (Name::Key(_) | Name::Object(_))) = Name::parse(text) {
        assert_eq!(Name::parse(name.to_string()).ok(), Some(name));
    }
    if let Ok(Name::Repository(repository)) = Name::parse(text) {
        // Other processes get this URL, and must find the same directory.
        let Ok(Name::Repository(pinned)) = Name::parse(repository.url_at("abc")) else {
            panic!("{text:?} has no valid URL");
        };
        assert_eq!(pinned.url_at("abc"), repository.url_at("abc"));
    }
}

fn check_index(text: &str) {
    let mut indexes = Indexes::default();
    indexes.add(INDEX, text.as_bytes());
    for shard in indexes.shards_of(INDEX).into_iter().flatten() {
        assert!(is_relative_path(shard));
        assert!(indexes.owners_of(shard).eq([INDEX]));
    }
    let families = indexes.families_of(text);
    assert!(families.is_empty() || may_be_weights(text));
}

fn check_record(text: &str) {
    if let Some(mut record) = Record::parse(text.as_bytes()) {
        let mut names = record.files.keys().chain(record.directories.keys());
        assert!(names.all(|name| is_relative_path(name) && !is_reserved(name)));
        assert!(Record::parse(&record.encode(None)) == Some(record));
    }
}

fn check_address(text: &str) {
    assert!(
        Site::parse(text).is_err() || Site::of_url(text).is_none_or(|site| site.path.is_empty())
    );
    let ports = Ports::parse(text);
    assert_eq!(Ports::parse(&ports.to_string()), ports);
}

fn check_pattern(text: &str) {
    let selects = |pattern: &str, name: &str| {
        let patterns = Patterns {
            include: vec![Pattern::new(pattern)],
            exclude: Vec::new(),
        };
        let is_selected = patterns.selects(name);
        // A listing of the scope has every selected file. Only patterns take a backslash for a slash.
        let scope = patterns.scope(std::iter::empty());
        let is_listed = scope.is_empty() || format!("{name}/").starts_with(&format!("{scope}/"));
        assert!(!is_selected || is_listed || name.contains('\\'));
        is_selected
    };
    let escape = |character| match character {
        '*' | '?' | '[' => format!("[{character}]"),
        _ => character.to_string(),
    };
    assert!(selects(&String::from_iter(text.chars().map(escape)), text));
    if selects(text, text) {
        assert!(selects(&format!("*{text}"), &format!("a/b{text}")));
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

    const PIECES: [&str; 31] = [
        "\n",
        "\ns3://",
        "\nhf://",
        "/",
        "@",
        "%2F",
        "a",
        "é",
        ".",
        "*",
        "[",
        "]",
        "!",
        "-",
        "datasets",
        "refs/pr",
        ".spare/",
        ".requires-manifest",
        "model-0123456789ab-1-of-1.safetensors",
        "\n{\"id\": \"0123456789abcdef0123456789abcdef\", \"files\": [\"a\", \"../a\"]}\n",
        "\n{\"weight_map\": {\"w\": \"a\"}, \"metadata\": {\"infinicache_files\": {\"é\": \"\"}}}\n",
        "\0",
        "model.bin",
        ".index.json",
        ".index",
        ".json",
        ".fp16",
        "-1-of-2",
        "\n{\"format\": 2, \"files\": {\"",
        "\": {\"version\": \"\", \"size\": 1, \"modified\": 1}}}\n",
        ".infinicache",
    ];

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2000) })]

        #[test]
        fn parsers_keep_their_properties(pieces in vec(select(&PIECES[..]), 0..30)) {
            super::check(&pieces.concat());
        }
    }
}
