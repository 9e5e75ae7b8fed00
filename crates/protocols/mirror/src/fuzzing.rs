//! Checks of the parsers on arbitrary text, for the fuzzer and for property tests.

use url::Url;

use infinicache_web::headers::next_link;

use crate::{
    credentials_file, endpoint,
    headers::Challenge,
    hub::{
        route::{Route, repository_of},
        xet,
    },
    path,
    registry::route,
    response::MetadataResponse,
    selection::Selection,
    spec::MirrorSpec,
    warm::Artifact,
};

/// Parses `text` as everything that a client, an upstream or an operator can send.
///
/// # Panics
///
/// If a path that is accepted would name something else upstream, or a value does not round-trip.
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn check_parsers(text: &str) {
    let stays = |path: &str| {
        let url = Url::parse(&format!("http://upstream/base{path}")).unwrap();
        assert_eq!(url.path().strip_prefix("/base"), Some(path));
    };
    if let Some(route) = Route::parse(text) {
        let path = route.path();
        stays(&path);
        // Encoding may make a path too long.
        assert!(Route::parse(&path).map_or(path.len() > text.len(), |it| it == route));
    }
    if let Some((name, resource)) = route::parse(text).filter(|it| route::is_name(&it.0)) {
        stays(&resource.path(&name));
        assert_eq!(route::parse(&resource.path(&name)), Some((name, resource)));
    }
    if path::is_valid(text, None) {
        // The repository that is checked is the one that the upstream sees.
        let mut url = Url::parse("http://upstream").unwrap();
        url.set_path(text);
        let checked = repository_of(text);
        assert!(
            checked.is_none()
                || url.path().len() >= path::MAX_LEN
                || checked == repository_of(url.path())
        );
    }
    if let Ok(value) = http::HeaderValue::try_from(text) {
        let mut request = http::Request::new(()).into_parts().0;
        for name in ["forwarded", "x-forwarded-host", "x-forwarded-prefix"] {
            request.headers.insert(name, value.clone());
        }
        assert!(endpoint::own_url(&request).is_none_or(|it| !it.contains(['"', '<', '>', '@'])));
    }
    if serde_json::from_str::<serde_json::Value>(text).is_ok() {
        let filtered = xet::remove_fields(text.as_bytes());
        assert!(serde_json::from_slice::<serde_json::Value>(&filtered).is_ok());
    }
    for spec in ["huggingface", "oci=https://r"] {
        let _ = credentials_file::parse(text, &spec.parse().unwrap());
    }
    if let Ok(spec) = text.parse::<MirrorSpec>() {
        assert_eq!(spec.to_string().parse(), Ok(spec));
    }
    if let Some(response) = MetadataResponse::decode(&text.to_owned().into()) {
        assert_eq!(MetadataResponse::decode(&response.encode()), Some(response));
    }
    assert!(next_link(text).is_none_or(|it| text.contains(&format!("<{it}>"))));
    if let Selection::Several(ranges) = Selection::of(text.parse().ok().as_ref(), 1000) {
        assert!(ranges.iter().all(|it| it.start < it.end && it.end <= 1000));
    }
    let _ = (Challenge::parse(text), text.parse::<Artifact>());
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn accepted_paths_stay_in_their_repository(
            start in "(/api/models|/datasets|/v2|hf:/|oci:/|oci=http:/|)",
            name in "(/(a|b|\\.|%2e|%2F|tree|resolve){1,2}){1,2}",
            operation in "/(resolve|tree|revision|manifests|refs)",
            rest in "(/(a|é|\\.|%2e|%2F|%25|%5c|%3F|@|:|,ttl=1s| ){1,3}){0,3}",
        ) {
            check_parsers(&[start, name, operation, rest].concat());
        }
    }
}
