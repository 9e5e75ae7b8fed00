//! The paths of a hub that the mirror serves.

use crate::path;

/// The kinds of repository. All but models have their name in the paths of files.
const KINDS: [&str; 4] = ["models", "datasets", "spaces", "kernels"];

/// A request about one repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    kind: &'static str,
    /// `OWNER/NAME` or `NAME`.
    name: String,
    pub(crate) operation: Operation,
    /// The decoded branch, tag or commit. `None` is the default branch, or no revision at all.
    pub(crate) revision: Option<String>,
    /// The encoded path of a file or directory, which may be empty.
    file: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    File,
    Info,
    Tree,
    PathsInfo,
    Commits,
    Refs,
    AuthCheck,
}

fn is_name(part: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_.".contains(&it);
    part.len() <= 128 && part.bytes().all(is_allowed)
}

impl Route {
    /// Returns `None` for any path that must not reach the hub.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let segments = path::segments(path)?;
        let segments = Vec::from_iter(segments.iter().map(String::as_str));
        let kind_of = |name: &str| KINDS.into_iter().find(|it| *it == name);
        let (is_api, kind, rest) = match &segments[..] {
            ["api", kind, rest @ ..] => (true, kind_of(kind)?, rest),
            ["models", ..] => return None,
            [first, rest @ ..] if let Some(kind) = kind_of(first) => (false, kind, rest),
            rest => (false, "models", rest),
        };
        [2, 1].into_iter().find_map(|length| {
            let (name, rest) = rest.split_at_checked(length)?;
            let (operation, revision, file) = match (is_api, rest) {
                (false, ["resolve", revision, file @ ..]) if !file.is_empty() => {
                    (Operation::File, Some(revision), file)
                }
                (true, []) => (Operation::Info, None, &[][..]),
                (true, ["revision", revision]) => (Operation::Info, Some(revision), &[][..]),
                (true, ["tree", revision, file @ ..]) => (Operation::Tree, Some(revision), file),
                (true, ["paths-info", revision]) => (Operation::PathsInfo, Some(revision), &[][..]),
                (true, ["commits", revision]) => (Operation::Commits, Some(revision), &[][..]),
                (true, ["refs"]) => (Operation::Refs, None, &[][..]),
                (true, ["auth-check"]) => (Operation::AuthCheck, None, &[][..]),
                _ => return None,
            };
            name.iter().all(|it| is_name(it)).then(|| Self {
                kind,
                name: name.join("/"),
                operation,
                revision: revision.map(|it| (*it).to_owned()),
                file: path::join(file),
            })
        })
    }

    /// Returns a name that is unique among all kinds of repository.
    pub(crate) fn repository(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }

    /// Returns the same request about another revision.
    pub(crate) fn at(&self, revision: &str) -> Self {
        Self {
            revision: Some(revision.to_owned()),
            ..self.clone()
        }
    }

    /// Returns another request about the same revision, and about `file` unless that is empty.
    pub(crate) fn with(&self, operation: Operation, file: &str) -> Self {
        Self {
            operation,
            file: path::join(&Vec::from_iter(file.split('/'))),
            ..self.clone()
        }
    }

    /// Returns the encoded path.
    pub(crate) fn path(&self) -> String {
        let Self {
            kind, name, file, ..
        } = self;
        let api = |operation| format!("/api/{kind}/{name}{operation}");
        let start = match self.operation {
            Operation::File if *kind == "models" => format!("/{name}/resolve"),
            Operation::File => format!("/{kind}/{name}/resolve"),
            Operation::Info if self.revision.is_none() => api(""),
            Operation::Info => api("/revision"),
            Operation::Tree => api("/tree"),
            Operation::PathsInfo => api("/paths-info"),
            Operation::Commits => api("/commits"),
            Operation::Refs => api("/refs"),
            Operation::AuthCheck => api("/auth-check"),
        };
        let revision = self
            .revision
            .as_deref()
            .map(path::encode)
            .unwrap_or_default();
        let parts = [&*start, &revision, file].into_iter();
        Vec::from_iter(parts.filter(|it| !it.is_empty())).join("/")
    }
}

#[cfg(test)]
mod tests {
    use super::{Operation::*, *};

    #[test]
    fn known_paths_are_passed_on_unchanged() {
        for (path, repository, operation) in [
            ("/gpt2/resolve/main/a/b%20c", "models/gpt2", File),
            (
                "/o/resolve/resolve/refs%2Fpr%2F1/f",
                "models/o/resolve",
                File,
            ),
            ("/datasets/o/n/resolve/v1/f", "datasets/o/n", File),
            ("/api/models/gpt2", "models/gpt2", Info),
            ("/api/models/gpt2/revision/main", "models/gpt2", Info),
            ("/api/datasets/o/n/tree/main/a%2Fb", "datasets/o/n", Tree),
            ("/api/models/o/n/paths-info/main", "models/o/n", PathsInfo),
            ("/api/models/o/n/refs", "models/o/n", Refs),
        ] {
            let route = Route::parse(path).expect(path);
            assert_eq!(
                (&*route.path(), &*route.repository(), route.operation),
                (path, repository, operation)
            );
        }
    }

    #[test]
    fn other_paths_are_refused() {
        for path in [
            "/api/models",
            "/api/whoami-v2",
            "/api/models/o/n/xet-read-token/main",
            "/api/models/gpt2/xet-read-token/main",
            "/api/models/o/n/settings",
            "/api/models/o%2Fn/x",
            "/api/resolve/main/f",
            "/o/n/resolve/main",
            "/o/n/resolve/main/../../x",
            "/o/n/resolve/..%2F..%2Fx/f",
            "/o/n/raw/main/f",
        ] {
            assert_eq!(Route::parse(path), None, "{path}");
        }
    }
}
