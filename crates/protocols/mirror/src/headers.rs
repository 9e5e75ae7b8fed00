//! Parses the `WWW-Authenticate` and `Link` headers.

/// A registry's request for credentials.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    /// A token from the service at the URL `realm`.
    Bearer {
        realm: String,
        service: Option<String>,
    },
}

/// Splits `text` at each `separator` that is neither in quotes nor in angle brackets.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let (mut closing, mut is_escaped) = (None, false);
    let is_separator = move |it: char| {
        match (closing, it) {
            _ if is_escaped => is_escaped = false,
            (Some('"'), '\\') => is_escaped = true,
            (Some(end), _) if end == it => closing = None,
            (None, '"') => closing = Some('"'),
            (None, '<') => closing = Some('>'),
            (None, _) => return it == separator,
            (Some(_), _) => {}
        }
        false
    };
    text.split(is_separator).map(str::trim)
}

/// Parses `NAME=VALUE` or `NAME="VALUE"`, and returns the name in lower case.
fn parameter(text: &str) -> Option<(String, String)> {
    let (name, value) = text.split_once('=')?;
    let value = match value.trim().strip_prefix('"') {
        Some(quoted) => {
            let (mut value, mut characters) = (String::new(), quoted.strip_suffix('"')?.chars());
            while let Some(it) = characters.next() {
                value.push(if it == '\\' { characters.next()? } else { it });
            }
            value
        }
        None => value.trim().to_owned(),
    };
    Some((name.trim().to_ascii_lowercase(), value))
}

impl Challenge {
    /// Returns the best challenge in a `WWW-Authenticate` header, which may have several.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let (mut scheme, mut has_basic) = (String::new(), false);
        let (mut realm, mut service) = (None, None);
        for mut item in split(header, ',') {
            let (word, rest) = item.split_once(' ').unwrap_or((item, ""));
            if !word.is_empty() && !word.contains('=') && !rest.trim_start().starts_with('=') {
                if realm.is_some() {
                    break;
                }
                (scheme, item) = (word.to_ascii_lowercase(), rest);
                has_basic |= scheme == "basic";
            }
            match parameter(item).filter(|_| scheme == "bearer") {
                Some((name, value)) if name == "realm" => realm = Some(value),
                Some((name, value)) if name == "service" => service = Some(value),
                _ => {}
            }
        }
        let bearer = realm.map(|realm| Self::Bearer { realm, service });
        bearer.or(has_basic.then_some(Self::Basic))
    }
}

/// Returns the target of the link with the relation `next` in a `Link` header.
pub(crate) fn next_link(header: &str) -> Option<&str> {
    let is_next = |link: &Link<'_>| link.relations.split_whitespace().any(|it| it == "next");
    links(header).find(is_next).map(|it| it.target)
}

/// One item of a `Link` header.
pub(crate) struct Link<'a> {
    pub(crate) target: &'a str,
    /// The text after the target.
    pub(crate) parameters: &'a str,
    /// The value of `rel`, in lower case.
    pub(crate) relations: String,
}

/// Returns the valid items of a `Link` header.
pub(crate) fn links(header: &str) -> impl Iterator<Item = Link<'_>> {
    split(header, ',').filter_map(|link| {
        let (target, parameters) = link.strip_prefix('<')?.split_once('>')?;
        let mut pairs = split(parameters, ';').filter_map(parameter);
        let relations = pairs.find(|it| it.0 == "rel")?.1.to_ascii_lowercase();
        Some(Link {
            target,
            parameters,
            relations,
        })
    })
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn bearer_is_preferred_among_challenges() {
        let bearer = |service: Option<&str>| {
            let (realm, service) = ("https://a/t".into(), service.map(Into::into));
            Some(Challenge::Bearer { realm, service })
        };
        for (header, expected) in [
            (
                r#"Bearer realm="https://a/t",service="s",scope="r:x:pull,push""#,
                bearer(Some("s")),
            ),
            (
                r#"Basic realm="x", bearer Realm = https://a/t"#,
                bearer(None),
            ),
            (
                r#"Bearer realm="https://a/t", Other service="s""#,
                bearer(None),
            ),
            (
                r#"Basic realm="Bearer realm=x, Bearer""#,
                Some(Challenge::Basic),
            ),
            ("Bearer", None),
            (r#"Bearer realm="https://a/t"#, None),
        ] {
            assert_eq!(Challenge::parse(header), expected, "{header}");
        }
    }

    #[test]
    fn only_the_next_link_is_taken() {
        let header = r#"<https://x/auth>; rel="xet-auth", </a?b=1,2;3>; title="a,b"; rel="x next""#;
        assert_eq!(next_link(header), Some("/a?b=1,2;3"));
        assert_eq!(next_link(r#"</a>; title="rel=next""#), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn quoted_values_round_trip(realm in r#"[a-b ,;=<>"\\é]{0,12}"#, target in "[a-b ,;=\"]{0,12}") {
            let quoted = realm.replace('\\', "\\\\").replace('"', "\\\"");
            let parsed = Challenge::parse(&format!("Bearer error=\"{quoted}\", realm=\"{quoted}\""));
            prop_assert_eq!(parsed, Some(Challenge::Bearer { realm, service: None }));
            let links = format!("<x>; title=\"{quoted}\", <{target}>; rel=next");
            prop_assert_eq!(next_link(&links), Some(&*target));
        }
    }
}
