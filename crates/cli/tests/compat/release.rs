//! Reads the frozen lists of each release, and compares the current programs with them.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
};

/// Every release, oldest first: the name of its directory, and the version that it reports.
const VERSIONS: &[Release] = &[
    Release {
        name: "ef2c92a",
        version: "0.1.0",
    },
    Release {
        name: "0.1.0",
        version: "0.1.0",
    },
    Release {
        name: "0.2.0",
        version: "0.2.0",
    },
    Release {
        name: "523de487",
        version: "0.2.0",
    },
    Release {
        name: "0.3.0",
        version: "0.3.0",
    },
    Release {
        name: "0.4.0",
        version: "0.4.0",
    },
    Release {
        name: "0.5.0",
        version: "0.5.0",
    },
];

/// The lists that begin with a later release than the first, and that release. `ef2c92a` had no
/// operator, chart or backing store, and the syntax of earlier values is in the command lines.
const SINCE: &[(&str, &str)] = &[
    ("buckets.txt", "523de487"),
    ("cache-fields.txt", "0.1.0"),
    ("command-lines.txt", "0.1.0"),
    ("config.yaml", "0.4.0"),
    ("helm-values.txt", "0.1.0"),
    ("host.tar", "0.4.0"),
    ("mirrors.txt", "523de487"),
    ("store.txt", "0.1.0"),
];

/// Set to a version to write its generated lists and its store before they are checked.
const RECORD: &str = "INFINICACHE_COMPAT_RECORD";

/// The suffix of an item whose subject is mandatory.
const REQUIRED: &str = " required";

/// The lines of a list. The words of a line are separated by single spaces.
pub(crate) type Items = BTreeSet<String>;

/// A released version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Release {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
}

impl Release {
    fn all() -> impl Iterator<Item = Self> {
        VERSIONS.iter().copied()
    }

    /// Returns the releases that have `list`.
    pub(crate) fn with(list: &str) -> impl Iterator<Item = Self> {
        let since = SINCE.iter().find(|(name, _)| *name == list);
        Self::all()
            .skip_while(move |release| since.is_some_and(|(_, first)| release.name != *first))
    }

    /// Returns the release that this run records, if any.
    pub(crate) fn being_recorded() -> Option<Self> {
        let version = env::var(RECORD).ok()?;
        let release = Self::all().find(|release| release.name == version);
        Some(release.unwrap_or_else(|| panic!("{RECORD}={version}: add it to VERSIONS first")))
    }

    pub(crate) fn path(self, name: &str) -> PathBuf {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat");
        root.join(self.name).join(name)
    }

    /// Reads a list. Panics if it is missing or empty, because that would check nothing.
    pub(crate) fn read(self, list: &str) -> Items {
        let text = fs::read_to_string(self.path(list));
        let text = text.unwrap_or_else(|error| panic!("{}/{list}: {error}", self.name));
        let items: Items = text.lines().map(str::to_owned).collect();
        assert!(!items.is_empty(), "{}/{list} is empty", self.name);
        items
    }

    pub(crate) fn write(self, list: &str, items: &Items) {
        let lines: Vec<&str> = items.iter().map(String::as_str).collect();
        fs::write(self.path(list), lines.join("\n") + "\n").unwrap();
    }
}

/// Returns the items that `list` has in any release.
pub(crate) fn released(list: &str) -> Items {
    Release::with(list).flat_map(|it| it.read(list)).collect()
}

/// Returns the item that marks `subject` as required.
pub(crate) fn required(subject: &str) -> String {
    format!("{subject}{REQUIRED}")
}

/// Panics unless `current` has every item that a release has in `list`.
///
/// Something that was required may become optional.
pub(crate) fn assert_kept(list: &str, current: &Items) {
    if let Some(release) = Release::being_recorded() {
        release.write(list, current);
    }
    let mut missing = &released(list) - current;
    missing.retain(|item| !item.ends_with(REQUIRED));
    assert_none(list, "released items are missing", missing);
}

/// Panics if `current` requires something that users of a release could omit.
///
/// `parent` returns the item of the command or object that a subject belongs to. A parent that is
/// newer than the release may require anything.
pub(crate) fn assert_nothing_newly_required(
    list: &str,
    current: &Items,
    parent: impl Fn(&str) -> String,
) {
    for release in Release::with(list) {
        let items = release.read(list);
        let added = current.difference(&items).filter(|item| {
            let subject = item.strip_suffix(REQUIRED);
            subject.is_some_and(|subject| items.contains(&parent(subject)))
        });
        let problem = format!("required now, but not in {}", release.name);
        assert_none(list, &problem, added.cloned());
    }
}

/// Panics with all `failures`, if there are any.
pub(crate) fn assert_none(list: &str, problem: &str, failures: impl IntoIterator<Item = String>) {
    let failures: Vec<String> = failures.into_iter().collect();
    assert!(
        failures.is_empty(),
        "{list}: {problem} (see docs/releasing.md):\n  {}",
        failures.join("\n  ")
    );
}

/// An operator tells the caches of an earlier release from its own only by their version.
#[test]
fn version_is_above_every_release() {
    let numbers = |version: &str| -> Vec<u32> {
        let fields = version.split(['.', '-', '+']).take(3);
        fields.map(|field| field.parse().unwrap()).collect()
    };
    let current = env!("CARGO_PKG_VERSION");
    let recording = Release::being_recorded().map(|release| release.name);
    for Release { name, version } in Release::all() {
        assert!(
            numbers(current) > numbers(version) || recording == Some(name),
            "release {name} has the version {version}: raise {current} in Cargo.toml"
        );
    }
}
