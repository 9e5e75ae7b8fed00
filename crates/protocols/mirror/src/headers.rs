//! Parses the `WWW-Authenticate` and `Link` headers.

use infinicache_web::headers::{parameter, split};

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

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use infinicache_web::headers::next_link;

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
