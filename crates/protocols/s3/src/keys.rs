//! Access keys, and the buckets that each may use.
//!
//! ```text
//! # ID      secret        grants
//! trainer   c2VjcmV0...   models:read checkpoints:write
//! ci        b3RoZXI...    build-*:write
//! ```

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use infinicache_host::text;
use parking_lot::RwLock;

use crate::names::is_valid_name;

/// The kind of access that an operation needs. Write access includes read access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Read,
    Write,
}

/// An access key.
#[derive(PartialEq, Eq)]
pub(crate) struct AccessKey {
    pub(crate) secret: String,
    /// Bucket names, each of which may end in `*`.
    grants: Vec<(String, Access)>,
}

impl AccessKey {
    pub(crate) fn allows(&self, bucket: &str, access: Access) -> bool {
        self.grants.iter().any(|(pattern, granted)| {
            let matches = match pattern.strip_suffix('*') {
                Some(prefix) => bucket.starts_with(prefix),
                None => bucket == pattern,
            };
            matches && *granted >= access
        })
    }
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessKey({:?})", self.grants)
    }
}

type KeysById = BTreeMap<String, Arc<AccessKey>>;

/// The keys in a file.
#[derive(Debug)]
pub(crate) struct KeyFile {
    path: PathBuf,
    keys: RwLock<KeysById>,
}

impl KeyFile {
    /// Reads the file, which must have at least one key.
    pub(crate) fn load(path: PathBuf) -> anyhow::Result<Self> {
        let keys = RwLock::default();
        let file = Self { path, keys };
        ensure!(
            file.refresh()?,
            "--s3-keys-file {}: no keys: expected lines such as \"ID SECRET *:write\"",
            file.path.display()
        );
        Ok(file)
    }

    /// Starts with the keys in `last_good`, and then reads the file as a reload does.
    pub(crate) fn restore(path: PathBuf, last_good: &Path) -> anyhow::Result<Self> {
        let Ok(keys) = read(last_good) else {
            return Self::load(path);
        };
        let keys = keys.into();
        let file = Self { path, keys };
        // The next reload reports the error.
        let _ = file.refresh();
        Ok(file)
    }

    #[cfg(any(test, fuzzing))]
    pub(crate) fn of_text(text: &str) -> Self {
        let (path, keys) = (PathBuf::new(), parse(text).unwrap().into());
        Self { path, keys }
    }

    /// Reads the file again, and returns whether the keys changed. An empty file revokes all keys,
    /// and an invalid one changes nothing.
    pub(crate) fn refresh(&self) -> anyhow::Result<bool> {
        let keys = read(&self.path)?;
        let mut current = self.keys.write();
        let has_changed = *current != keys;
        *current = keys;
        Ok(has_changed)
    }

    pub(crate) fn get(&self, id: &str) -> Option<Arc<AccessKey>> {
        self.keys.read().get(id).cloned()
    }
}

/// Reads a key file, which may be empty.
pub(crate) fn read(path: &Path) -> anyhow::Result<KeysById> {
    let read = || parse(&text::read_utf8(path)?);
    read().with_context(|| format!("--s3-keys-file {}", path.display()))
}

/// Parses a key file. Errors quote nothing, because any word may be a misplaced secret.
pub(crate) fn parse(text: &str) -> anyhow::Result<KeysById> {
    let mut keys = KeysById::new();
    let is_no_comment = |word: &&str| !word.starts_with(['#', ';']);
    for (number, line) in (1..).zip(text.lines()) {
        let mut words = line.split_whitespace();
        let Some(id) = words.next().filter(is_no_comment).map(text::unquote) else {
            continue;
        };
        let secret = text::unquote(words.next().unwrap_or_default()).to_owned();
        let grants = words.take_while(is_no_comment).flat_map(|it| it.split(','));
        let grants = grants.filter(|it| !it.is_empty()).map(parse_grant);
        let grants = grants.collect::<Option<Vec<_>>>();
        let Some(grants) =
            grants.filter(|it| !it.is_empty() && !id.is_empty() && !secret.is_empty())
        else {
            bail!(
                "line {number}: expected ID, SECRET, and BUCKET:read or BUCKET:write for each bucket"
            );
        };
        ensure!(
            id.bytes()
                .all(|it| it.is_ascii_graphic() && !b"/,:".contains(&it)),
            "line {number}: an ID must be ASCII, without slashes, commas or colons"
        );
        let previous = keys.insert(id.to_owned(), Arc::new(AccessKey { secret, grants }));
        ensure!(previous.is_none(), "line {number}: duplicate ID");
    }
    Ok(keys)
}

fn parse_grant(word: &str) -> Option<(String, Access)> {
    let word = word.trim_matches(['"', '\'']).to_ascii_lowercase();
    let (pattern, access) = match word.split_once(':')? {
        (pattern, "read") => (pattern, Access::Read),
        (pattern, "write") => (pattern, Access::Write),
        _ => return None,
    };
    let is_valid = match pattern.strip_suffix('*') {
        Some(prefix) => is_valid_name(&format!("{prefix}a")),
        None => is_valid_name(pattern),
    };
    is_valid.then(|| (pattern.to_owned(), access))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Access::*, *};

    #[test]
    fn key_reaches_only_its_buckets() {
        let keys = parse("# keys\n\nci #s3cret models:READ build-*:write # other:write\n").unwrap();
        assert_eq!(keys["ci"].secret, "#s3cret");
        for (bucket, access, expected) in [
            ("models", Read, true),
            ("models", Write, false),
            ("models2", Read, false),
            ("build-x", Read, true),
            ("build-x", Write, true),
            ("build", Read, false),
            ("other", Read, false),
        ] {
            assert_eq!(keys["ci"].allows(bucket, access), expected, "{bucket}");
        }
    }

    #[test]
    fn quotes_commas_and_semicolon_comments_are_accepted() {
        let text = "; keys\r\n'ci'\t\"s3cret\" a:read,\"B:Write\" ; c:write\r\n";
        assert_eq!(
            parse(text).unwrap(),
            parse("ci s3cret a:read b:write").unwrap()
        );
    }

    #[test]
    fn errors_name_the_line_and_no_secret() {
        for line in [
            "id hunter2",
            "id x hunter2",
            "id '' a:read",
            "id hunter2 a:rw",
            "a hunter2 b:read",
        ] {
            let error = parse(&format!("a b c:read\n{line}"))
                .unwrap_err()
                .to_string();
            assert!(
                error.starts_with("line 2: ") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn last_good_keys_apply_only_while_the_file_is_invalid() {
        let directory = tempfile::tempdir().unwrap();
        let [file, copy] = ["keys", "copy"].map(|it| directory.path().join(it));
        std::fs::write(&copy, "old secret *:read").unwrap();
        for (text, has_old) in [("half a", true), ("new secret *:read", false), ("", false)] {
            std::fs::write(&file, text).unwrap();
            let keys = KeyFile::restore(file.clone(), &copy).unwrap();
            assert_eq!(keys.get("old").is_some(), has_old, "{text}");
        }
    }

    proptest! {
        #[test]
        fn write_access_needs_a_write_grant(text in "([a-c#*: \n]|:read| \\*:read){0,30}") {
            for key in parse(&text).unwrap_or_default().values() {
                prop_assert!(!key.allows("a", Write));
            }
        }
    }
}
