//! Tells the origin of a `--bucket` from its settings, although both may have commas and spaces.

use std::{borrow::Cow, path::Path};

use infinicache_origin::{escape_setting, unescape_path};

use super::setting_names;

/// Returns the path in `origin`, if it is a directory.
fn directory(origin: &str) -> Option<&str> {
    if origin.starts_with('/') {
        return Some(origin);
    }
    let (scheme, path) = origin.split_once("://")?;
    scheme.eq_ignore_ascii_case("file").then_some(path)
}

/// Refuses an origin that ends in a mistyped setting, such as `s3://models,write-back`.
pub(super) fn check(origin: &str) -> Result<(), String> {
    let path = directory(origin);
    if path.is_some_and(|it| unescape_path(Path::new(it)).is_dir()) {
        return Ok(());
    }
    let (_, rest) = origin.split_once("://").unwrap_or(("", origin));
    let host = rest.split(['/', '?']).next().filter(|_| path.is_none());
    // Credentials are refused later, by a message that does not quote them.
    let host = host.unwrap_or_default().rsplit('@').next();
    let has_invalid_host = host.is_some_and(|it| it.contains([',', ';', '=', '&']));
    let (_, end) = rest.rsplit_once("{key}").unwrap_or(("", rest));
    let separators: &[char] = if rest.contains('?') {
        &[',']
    } else {
        &[',', ';', '&']
    };
    let is_path = |part: &&str| {
        let name = part.split(['=', ':']).next().unwrap_or_default();
        name.contains('/') || end.ends_with('/')
    };
    let mut parts = end.split(separators).skip(1).filter(|it| !is_path(it));
    match parts.find_map(setting_names::intended) {
        Some(setting) if has_invalid_host => Err(format!(
            "the origin ends in something like a setting: write ,{setting}"
        )),
        Some(setting) => Err(format!(
            "the origin ends in something like a setting: write ,{setting}, or end the origin with \
             a slash if that is part of its name"
        )),
        None if has_invalid_host => Err(
            "the origin's bucket or host must not contain any of ,;=& : expected ,SETTING=VALUE after \
             it, such as ,ttl=1h, or another --bucket"
                .into(),
        ),
        None => Ok(()),
    }
}

/// Returns `origin` with escapes for all that would end it in a `--bucket`.
pub(super) fn escape(origin: &str) -> Result<String, String> {
    check(origin)?;
    let reserved = match directory(origin) {
        Some(_) => ",'\"#?",
        None => ",'\"",
    };
    // Only the directory is decoded again, and not in a hub's repository.
    let literal_from = match origin.to_ascii_lowercase() {
        lower if lower.starts_with("hf://") => 0,
        lower if lower.contains('?') && directory(origin).is_none() => origin.len(),
        lower => lower
            .find("{key}")
            .map_or(origin.len(), |key| lower[..key].rfind('/').unwrap_or(0)),
    };
    let (decoded, literal) = origin.split_at(literal_from);
    if literal.contains(char::is_whitespace) || start_of_settings(literal) < literal.len() {
        return Err(
            "an hf:// origin, and the file name around {key}, must not contain spaces or settings"
                .into(),
        );
    }
    let mut escaped = escape_setting(decoded, reserved);
    // A path is no URL, so its own percent signs are not escapes.
    if escaped != decoded && origin.starts_with('/') {
        escaped = escape_setting(decoded, &format!("{reserved}%"));
    }
    Ok(escaped + literal)
}

/// Escapes the origin in the text of a `--bucket` if it is in quotes, or is a directory with spaces.
pub(super) fn escape_in_bucket(text: &str) -> Result<Cow<'_, str>, String> {
    let Some((name, rest)) = text.split_once('=') else {
        return Ok(text.into());
    };
    if name.trim().contains(is_separator) {
        return Ok(text.into());
    }
    let rest = rest.trim_start();
    let in_quotes = |quote| rest.strip_prefix(quote)?.split_once(quote);
    let (origin, settings) = match ['"', '\''].into_iter().find_map(in_quotes) {
        Some((origin, settings)) => (origin.trim(), settings),
        None if directory(rest).is_some() => {
            let (origin, settings) = rest.split_at(start_of_settings(rest));
            (origin.trim_end_matches(is_separator), settings)
        }
        None => return Ok(text.into()),
    };
    // The text of an origin identifies its cached objects, so it changes only where it must.
    let is_cut = origin.contains(char::is_whitespace)
        || origin.contains(',') && !origin.contains("://")
        || start_of_settings(origin) < origin.len();
    if !is_cut {
        return Ok(text.into());
    }
    Ok(format!("{name}={}{settings}", escape(origin)?).into())
}

fn is_separator(character: char) -> bool {
    character == ',' || character.is_whitespace()
}

/// Returns the offset of the first separator that `NAME=` follows, or the length of `text`.
fn start_of_settings(text: &str) -> usize {
    let is_name = |it: char| it.is_ascii_alphabetic() || it == '-';
    let mut signs = text.match_indices('=');
    let start = signs.find_map(|(sign, _)| {
        let name_end = text[..sign].trim_end();
        let before = name_end.trim_end_matches(is_name);
        let start = before.trim_end_matches(is_separator).len();
        (before.len() < name_end.len() && start < before.len()).then_some(start)
    });
    start.unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use crate::options::BucketSpec;

    #[test]
    fn mistakes_are_refused_with_their_fix() {
        for (text, expected) in [
            ("a=s3://b,write-back", "write ,write=back"),
            ("a=s3://b/p,Write_Through", "write ,write=through"),
            ("a=s3://b/p,writeback,ttl=1h", "write ,write=back"),
            ("a=s3://b/p/,writw-back", "write ,write=back"),
            ("a=s3://b/p,write:back", "write ,write=back"),
            ("a=s3://b/p;write=back", "write ,write=back"),
            ("a=s3://b/{key},public", "write ,public=true"),
            ("a=s3://b/p,flush_wait=1s", "write ,flush-wait=VALUE"),
            ("a=https://h/p?x=1,ttl:1h", "write ,ttl=VALUE"),
            ("a=/no/such,write-back", "write ,write=back"),
            ("a=/no such, write-back", "write ,write=back"),
            ("a=s3://b,scratch", "or another --bucket"),
            ("a=s3://b write-back", "write write=back"),
            ("a,--write-back", "write write=back"),
            ("a,b", "repeat --bucket"),
            ("a=s3://b,c=s3://d", "repeat --bucket"),
            ("a=s3://b/my models", "space in a path as %20"),
            ("a=s3://b,survive=nodes,writw=back", "did you mean write?"),
            ("a=s3://b,region=eu", "did you mean origin-region?"),
            ("a=s3://b,colour=red", "expected one of write, survive"),
            ("a=s3://b,origin-timeout=soon", "origin-timeout: expected"),
            ("a='hf://o/n/my dir'", "must not contain spaces"),
            ("a='s3://b/my {key}'", "must not contain spaces"),
        ] {
            let error = text.parse::<BucketSpec>().expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn origins_keep_their_spaces_and_commas() {
        for (text, policy) in [
            ("a=s3://b/x,y", "origin=s3://b/x,y/{key}"),
            ("a=s3://b/x,public/", "origin=s3://b/x,public/{key}"),
            ("a=s3://b/x,code/y", "origin=s3://b/x,code/y/{key}"),
            ("a=file:///srv/x,y", "origin=file:///srv/x,y/{key}"),
            ("a=/srv/x,y,ttl=1", "origin=file:///srv/x%2Cy/{key} ttl=1"),
            ("a=/srv/x , ttl = 1", "origin=file:///srv/x/{key} ttl=1"),
            (
                "a=/srv/dt=1/x ttl=1",
                "origin=file:///srv/dt=1/x/{key} ttl=1",
            ),
            (
                "a=file:///My Projects/saved,ttl=1",
                "origin=file:///My%20Projects/saved/{key} ttl=1",
            ),
            ("a=/100% a, b", "origin=file:///100%25%20a%2C%20b/{key}"),
            (
                "a=\"s3://b/x y,z=1\",ttl=1",
                "origin=s3://b/x%20y%2Cz=1/{key} ttl=1",
            ),
        ] {
            let spec: BucketSpec = text.parse().expect(text);
            assert_eq!(spec.policy().unwrap(), format!("a/* {policy}"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn accepted_bucket_reaches_a_child_process(
            text in "a=[\"']?(/|file:///|s3://b/|http://h/)(x|é|ttl|write-back|\\{key\\}|[ ,;=/%?\"']){0,6}[\"']?([, ]ttl=1)?",
        ) {
            if let Ok(spec) = text.parse::<BucketSpec>() {
                let is_valid = infinicache_origin::check_template(spec.origin.as_ref().unwrap()).is_ok();
                prop_assert!(!is_valid || spec.to_string().parse::<BucketSpec>().is_ok());
            }
        }
    }
}
