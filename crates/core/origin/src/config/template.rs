//! URL templates, and the names that keys have in them.

use std::path::{Path, PathBuf};

use infinicache_hub::Repository;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use url::Url;

use crate::error::OriginError;

const KEY: &str = "{key}";

/// The maximum length of an object name, as in S3.
const MAX_NAME_LEN: usize = 1024;

/// The start of the name of a file that is being written to a directory.
pub(crate) const TEMPORARY_PREFIX: &str = ".infinicache-upload-";

/// The characters of a name that are percent-encoded in a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b':');

/// Where an origin's objects are.
pub(crate) enum Location {
    Web(WebLocation),
    Hub(Repository),
    /// A bucket and a prefix.
    Store(Url),
    Directory(PathBuf),
}

/// The parts of an object's URL before and after its name.
pub(crate) struct WebLocation {
    /// Ends within the path or the query, so that nothing after it can change the host.
    pub(crate) start: Url,
    end: String,
}

impl WebLocation {
    /// Returns the location of the objects in the directory at `url`, which has no final slash.
    pub(crate) fn below(url: &str) -> Result<Self, OriginError> {
        Ok(Self {
            start: parse_url(&format!("{url}/"))?,
            end: String::new(),
        })
    }

    pub(crate) fn url(&self, name: &str) -> Result<Url, OriginError> {
        let name = utf8_percent_encode(name, ENCODED);
        let url = Url::parse(&format!("{}{name}{}", self.start, self.end));
        url.map_err(|_| OriginError::NotFound)
    }
}

/// The parts of an object's name before and after the key.
#[derive(Clone, Default)]
pub(crate) struct Naming {
    start: String,
    end: String,
    /// True for S3, where `a/` and `a//b` are names like any other.
    allows_empty_segments: bool,
    /// True for a directory, whose unfinished writes are not objects.
    hides_temporary: bool,
    /// True if `a/` names the marker of the directory `a`.
    has_markers: bool,
}

impl Naming {
    /// Returns the part of each name before its key.
    pub(crate) fn start(&self) -> &str {
        &self.start
    }

    /// Returns whether names continue after their key.
    pub(crate) fn has_suffix(&self) -> bool {
        !self.end.is_empty()
    }

    pub(crate) fn remove_suffix(&mut self) {
        self.end.clear();
    }

    /// Returns how the names of all keys with `prefix` start, unless they would leave the directory.
    pub(crate) fn prefix(&self, prefix: &[u8]) -> Option<String> {
        let start = [&self.start, str::from_utf8(prefix).ok()?].concat();
        self.is_valid_start(&start).then_some(start)
    }

    /// Returns the key of the object `name`, if it has one.
    pub(crate) fn key<'a>(&self, name: &'a str) -> Option<&'a str> {
        let key = name.strip_prefix(&self.start)?.strip_suffix(&self.end)?;
        self.is_valid(name).then_some(key)
    }

    /// Returns the name of the object for `key`, unless it would leave the origin's directory.
    pub(crate) fn name(&self, key: &[u8]) -> Option<String> {
        let name = [&self.start, str::from_utf8(key).ok()?, &self.end].concat();
        self.is_valid(&name).then_some(name)
    }

    /// Returns whether `name` is that of an object within the origin's directory.
    pub(crate) fn is_valid(&self, name: &str) -> bool {
        let is_allowed = |segment: &str| match segment {
            "" => self.allows_empty_segments,
            "." | ".." => false,
            _ => !(self.hides_temporary && segment.starts_with(TEMPORARY_PREFIX)),
        };
        let directory = name.strip_suffix('/').filter(|_| self.has_markers);
        (1..=MAX_NAME_LEN).contains(&name.len())
            && !name.contains('\0')
            && directory.unwrap_or(name).split(['/', '\\']).all(is_allowed)
    }

    /// Returns whether a valid name can start with `start`.
    pub(crate) fn is_valid_start(&self, start: &str) -> bool {
        self.is_valid(start) || self.is_valid(&format!("{start}x"))
    }
}

/// Parses a template such as `s3://bucket/{key}` or `https://host/{key}.tar?version=2`.
pub(crate) fn parse(template: &str) -> Result<(Location, Naming), OriginError> {
    let invalid = |message: &str| Err(OriginError::config(message));
    let lower = template.to_ascii_lowercase();
    let Some(at) = template.find(KEY).or(lower.find(KEY)) else {
        return invalid("an origin must contain {key}, as in s3://bucket/{key}");
    };
    let (before, after) = (&template[..at], &template[at + KEY.len()..]);
    let scheme = match lower[..at].split_once("://").unwrap_or_default().0 {
        // Hadoop's name.
        "s3a" => "s3",
        scheme => scheme,
    };
    let is_web = matches!(scheme, "http" | "https");
    if template.contains('#') {
        return invalid("an origin must not have a fragment");
    } else if template.contains('?') && !is_web {
        return invalid("only http:// and https:// origins can have a query");
    } else if before.contains('?') {
        let (start, end) = (parse_url(before)?, after.to_owned());
        return Ok((Location::Web(WebLocation { start, end }), Naming::default()));
    }
    let (folder, before) = before.rsplit_once('/').unwrap_or_default();
    let Some((_, path)) = folder.split_once("://").filter(|it| !it.1.is_empty()) else {
        return invalid(
            "{key} must be in the path or the query of a URL, such as s3://bucket/{key} or file:///dir/{key}",
        );
    };
    let (after, query) = after.split_at(after.find('?').unwrap_or(after.len()));
    let location = match scheme {
        "http" | "https" => Location::Web(WebLocation {
            start: parse_url(&format!("{folder}/"))?,
            end: query.to_owned(),
        }),
        "s3" | "gs" | "az" => Location::Store(parse_url(&format!("{scheme}://{path}"))?),
        "hf" => match Repository::parse(path).filter(|name| name.id.contains('/')) {
            Some(name) => Location::Hub(name),
            None => return invalid("expected hf://[datasets/]OWNER/NAME[@REVISION][/DIRECTORY]"),
        },
        "file" => Location::Directory(directory(path)),
        _ => {
            return invalid(
                "unsupported scheme: expected s3://, gs://, az://, hf://, file://, http:// or https://",
            );
        }
    };
    let naming = Naming {
        start: match &location {
            Location::Hub(name) if !name.path.is_empty() => format!("{}/{before}", name.path),
            _ => before.to_owned(),
        },
        end: after.to_owned(),
        allows_empty_segments: scheme == "s3",
        hides_temporary: scheme == "file",
        has_markers: scheme == "file" && after.is_empty(),
    };
    Ok((location, naming))
}

/// Returns the directory that follows `file://`. Unless that exists as it is written, it is read as
/// a URL, which may name `localhost` and have escapes such as `%20`.
fn directory(text: &str) -> PathBuf {
    if Path::new(text).is_dir() {
        return text.into();
    }
    let path = text.strip_prefix("localhost");
    let path = path.filter(|it| it.starts_with('/')).unwrap_or(text);
    percent_decode_str(path).decode_utf8_lossy().as_ref().into()
}

/// Returns the file that a setting names. Unless that exists as it is written, escapes such as `%20`
/// and `%2C` are decoded, because spaces and commas separate settings.
pub fn unescape_path(path: &Path) -> PathBuf {
    match path.to_str() {
        Some(text) if text.contains('%') && !path.exists() => {
            percent_decode_str(text).decode_utf8_lossy().as_ref().into()
        }
        _ => path.into(),
    }
}

/// Percent-encodes the white space in `text`, and each character of `reserved`.
pub fn escape_setting(text: &str, reserved: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_whitespace() || reserved.contains(character) {
            escaped.extend(utf8_percent_encode(
                &character.to_string(),
                NON_ALPHANUMERIC,
            ));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns the URL of an object store, with its scheme in lower case and no slash at its end. A
/// domain without a scheme uses HTTPS, unless it has another port than 443.
pub(crate) fn parse_endpoint(text: &str) -> Result<String, OriginError> {
    let host = text.split('/').next().unwrap_or_default();
    let host = host.strip_suffix(":443").unwrap_or(host);
    let is_domain = host.contains('.') && !host.contains(':');
    let url = match text.contains("://") {
        true => parse_url(text)?,
        false if is_domain => parse_url(&format!("https://{text}"))?,
        false => {
            return Err(OriginError::config(
                "start the URL with http:// or https://",
            ));
        }
    };
    if !matches!(url.scheme(), "http" | "https") || text.contains(['?', '#']) {
        return Err(OriginError::config(
            "expected an http:// or https:// URL without a query",
        ));
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Checks the syntax of an origin's template, without opening the origin.
///
/// # Errors
///
/// Fails if it is invalid.
pub fn check_template(template: &str) -> Result<(), OriginError> {
    parse(template).map(drop)
}

/// Parses a URL that has a host and no credentials.
pub(crate) fn parse_url(text: &str) -> Result<Url, OriginError> {
    let url = Url::parse(text)
        .map_err(|it| OriginError::config(format!("invalid URL: {it}: expected SCHEME://HOST")))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(OriginError::config(
            "the URL must not contain credentials: put them in a file",
        ));
    } else if !url.has_host() {
        return Err(OriginError::config("the URL must have a host"));
    }
    Ok(url)
}

/// Returns a URL or template with its credentials and the values of its query replaced by `***`.
pub fn redact_url(url: &str) -> String {
    let (address, query) = url
        .split_once('?')
        .map_or((url, None), |(address, query)| (address, Some(query)));
    let mut text = address.to_owned();
    if let Some((scheme, rest)) = address.split_once("://")
        && let Some(at) = rest.split('/').next().and_then(|it| it.rfind('@'))
    {
        text = format!("{scheme}://***{}", &rest[at..]);
    }
    for (index, parameter) in query.into_iter().flat_map(|it| it.split('&')).enumerate() {
        text.push(if index == 0 { '?' } else { '&' });
        match parameter.split_once('=') {
            Some((_, KEY)) => text.push_str(parameter),
            // Otherwise the `=` may be the padding of a token.
            Some((name, value)) if !value.trim_matches('=').is_empty() => {
                text.extend([name, "=***"]);
            }
            _ => text.push_str("***"),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn url(template: &str, key: &str) -> Option<Url> {
        let Ok((Location::Web(location), naming)) = parse(template) else {
            panic!("{template} is not a web server");
        };
        Some(location.url(&naming.name(key.as_bytes())?).unwrap())
    }

    #[test]
    fn invalid_templates_are_rejected_and_not_echoed() {
        for template in [
            "http://{key}/a",
            "http://host{key}",
            "http://host:{key}",
            "http://?{key}",
            "{key}",
            "http://host/",
            "http://host/{key}#hidden",
            "ftp://host/{key}",
            "hf://owner/{key}",
            "hf://hidden@owner/name/{key}",
            "s3://bucket/{key}?hidden",
            "http://me:hidden@host/{key}",
            "s3://me:hidden@bucket/{key}",
        ] {
            let error = parse(template).err().expect(template);
            assert!(!error.to_string().contains("hidden"));
        }
    }

    #[test]
    fn key_is_text_in_path_and_query() {
        for key in ["", "..", "../a", "a/../../b", "/a", "a//b", "..\\a", "./a"] {
            assert_eq!(url("http://host/files/{key}", key), None, "{key}");
        }
        for (template, expected) in [
            ("http://h/v-{key}.tar", "http://h/v-a/%26%3F%23%40%25.tar"),
            ("http://h/{key}?a=/b", "http://h/a/%26%3F%23%40%25?a=/b"),
            ("http://h?n={key}&b", "http://h/?n=a/%26%3F%23%40%25&b"),
        ] {
            assert_eq!(url(template, "a/&?#@%").unwrap().as_str(), expected);
        }
    }

    #[test]
    fn templates_are_read_as_people_write_them() {
        let expected = "https://h/A/k";
        assert_eq!(
            url("HTTPS://H:443/A/{KEY}", "k").unwrap().as_str(),
            expected
        );
        for template in ["S3://b/A/{key}", "s3a://b/A/{Key}"] {
            let Ok((Location::Store(url), naming)) = parse(template) else {
                panic!("{template}");
            };
            assert!(url.as_str() == "s3://b/A" && naming.is_valid("a//b"));
        }
        for template in ["FILE:///no such/{key}", "file://localhost/no%20such/{key}"] {
            let Ok((Location::Directory(path), _)) = parse(template) else {
                panic!("{template}");
            };
            assert_eq!(path, Path::new("/no such"));
        }
    }

    #[test]
    fn endpoint_needs_a_scheme_unless_it_is_a_domain() {
        for (text, expected) in [
            ("HTTP://MinIO:9000/", Some("http://minio:9000")),
            ("https://s3.example:443/S3//", Some("https://s3.example/S3")),
            ("s3.example/", Some("https://s3.example")),
            ("s3.example:443", Some("https://s3.example")),
            ("minio:9000", None),
            ("127.0.0.1:9000", None),
            ("s3://bucket", None),
            ("http://h?a", None),
        ] {
            assert_eq!(parse_endpoint(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn secrets_are_redacted() {
        for (text, expected) in [
            ("s3://b/a@b/{key}", "s3://b/a@b/{key}"),
            ("http://me:pw@h/{key}", "http://***@h/{key}"),
            ("http://h/?n={key}&s=x&y==", "http://h/?n={key}&s=***&***"),
        ] {
            assert_eq!(redact_url(text), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn key_cannot_change_host_directory_or_query(key in "(\\.|/|\\\\|%2e|%2f|[@:?#;a é\t\n]){0,8}") {
            if let Some(url) = url("http://host/files/{key}?v=1", &key) {
                prop_assert_eq!(url.authority(), "host");
                prop_assert_eq!((url.query(), url.fragment()), (Some("v=1"), None));
                let path = percent_decode_str(url.path()).decode_utf8_lossy();
                prop_assert_eq!(path, format!("/files/{key}"));
            }
        }
    }
}
