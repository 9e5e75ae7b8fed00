//! The patterns of the settings `allow` and `publish`.

use infinicache_host::text::excerpt;
use infinicache_wire::contents::matches_wildcards;

/// The kinds of a hub's repositories. All but models have their name in the paths of files.
pub(crate) const HUB_KINDS: [&str; 4] = ["models", "datasets", "spaces", "kernels"];

const MAX_LEN: usize = 255;

/// How an upstream's short names are completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    /// A name without a kind is a model's.
    Hub,
    /// A name without a slash is in `library/`.
    DockerHub,
    Registry,
}

/// A repository's name in which `*` stands for any text, including slashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    /// The lower-case pattern for a full name. At a hub, that starts with the kind.
    text: String,
    names: Names,
}

impl Pattern {
    /// Parses a pattern that may start with a host that `is_upstream` accepts.
    pub(crate) fn parse(
        given: &str,
        names: Names,
        is_upstream: impl Fn(&str) -> bool,
    ) -> Result<Self, String> {
        let lower = given.to_ascii_lowercase();
        let is_host = |it: &str| it.contains(['.', ':']) && is_upstream(it);
        let name = lower.split_once('/').filter(|it| is_host(it.0));
        let name = name.map_or(&*lower, |it| it.1);
        let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_.*".contains(&it);
        let is_part = |it: &str| !matches!(it, "" | "." | "..") && it.bytes().all(is_allowed);
        if name.len() > MAX_LEN || !name.split('/').all(is_part) {
            return Err(format!(
                "{}: expected a repository's name without a tag or revision, such as acme/app or acme/*",
                excerpt(given)
            ));
        }
        let has_kind = name
            .split_once('/')
            .is_some_and(|it| HUB_KINDS.contains(&it.0));
        let text = match names {
            _ if name.bytes().all(|it| it == b'*') => "*".to_owned(),
            Names::Hub if !has_kind => format!("models/{name}"),
            Names::DockerHub if !name.contains('/') => format!("library/{name}"),
            _ => name.to_owned(),
        };
        Ok(Self { text, names })
    }

    /// Returns whether it matches all of a full name, in any letter case.
    pub(crate) fn matches(&self, name: &str) -> bool {
        let is_short = self.names == Names::DockerHub && !name.contains('/');
        let name = [if is_short { "library/" } else { "" }, name]
            .concat()
            .to_ascii_lowercase();
        matches_wildcards(&self.text, &name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::spec::MirrorSpec;

    #[test]
    fn patterns_match_whole_names_of_their_kind() {
        for (mirror, pattern, name, expected) in [
            ("huggingface", "Acme/*", "models/ACME/Model", true),
            ("huggingface", "acme/*", "models/acme-evil/model", false),
            ("huggingface", "acme/*", "datasets/acme/model", false),
            ("huggingface", "*/model", "datasets/acme/model", false),
            ("huggingface", "data*", "datasets/acme/model", false),
            ("huggingface", "datasets/acme/*", "datasets/acme/rows", true),
            ("huggingface", "hf.co/acme/model", "models/acme/model", true),
            ("huggingface", "acme/model", "models/acme/model-2", false),
            ("huggingface", "*", "spaces/acme/demo", true),
            ("oci=docker.io", "nginx", "library/nginx", true),
            ("oci=docker.io", "library/*", "nginx", true),
            ("oci=docker.io", "ng*", "ngrok/agent", false),
            ("oci=docker.io", "docker.io/acme/*", "acme/app", true),
            ("oci=r.example", "nginx", "library/nginx", false),
            ("oci=r.example", "team/*", "team/sub/app", true),
            ("oci=r.example", "team/app", "team/app/secret", false),
            ("oci=r.example/v2/hub", "team/*", "hub/team/app", true),
            ("oci=r.example/v2/hub", "*", "other/app", false),
        ] {
            let spec: MirrorSpec = format!("{mirror},allow={pattern}").parse().unwrap();
            assert_eq!(spec.is_allowed(name), expected, "{pattern} and {name}");
            assert!(!spec.is_published(name));
        }
        for pattern in [
            "", "/a", "a/", "a//b", "a/../b", "a:v1", "a@main", "a b", "a?", "a%2Fb",
        ] {
            assert!(
                Pattern::parse(pattern, Names::Registry, |_| false).is_err(),
                "{pattern}"
            );
        }
    }

    fn matches_by_backtracking(pattern: &[u8], name: &[u8]) -> bool {
        match pattern.split_first() {
            None => name.is_empty(),
            Some((b'*', rest)) => {
                (0..=name.len()).any(|at| matches_by_backtracking(rest, &name[at..]))
            }
            Some((first, rest)) => {
                name.first() == Some(first) && matches_by_backtracking(rest, &name[1..])
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn stars_match_any_text(text in "[ab/*]{0,6}", name in "[ab/]{0,6}") {
            let expected = matches_by_backtracking(text.as_bytes(), name.as_bytes());
            prop_assert_eq!(Pattern { text, names: Names::Registry }.matches(&name), expected);
        }
    }
}
