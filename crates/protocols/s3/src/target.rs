//! The bucket, key and parameters in a request's URL.

use std::str::FromStr;

use http::{header, request::Parts};
use percent_encoding::percent_decode_str;

use crate::error::{Result, S3Error};

/// The maximum length of a key in bytes.
const MAX_KEY_BYTES: usize = 1024;

/// The resource that a request names. Keys are not paths, so nothing is normalized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Target {
    /// Empty if the request is about all buckets.
    pub(crate) bucket: String,
    /// Empty if the request is about the bucket.
    pub(crate) key: String,
    /// True if the bucket is named by the host instead of the path.
    pub(crate) is_virtual_hosted: bool,
    pub(crate) query: Query,
}

impl Target {
    /// Parses a request's URL. A subdomain of one of `domains` is a bucket.
    pub(crate) fn of(request: &Parts, domains: &[String]) -> Result<Self> {
        let path = request.uri.path().strip_prefix('/');
        let path = decode(path.ok_or(S3Error::INVALID_URI)?)?;
        let host = request.headers.get(header::HOST);
        let hosted = host.and_then(|it| bucket_in_host(it.to_str().ok()?, domains));
        let (bucket, key) = match &hosted {
            Some(bucket) => (&bucket[..], &path[..]),
            None => {
                // Some clients keep the slash at the end of their endpoint.
                let path = path.trim_start_matches('/');
                path.split_once('/').unwrap_or((path, ""))
            }
        };
        Ok(Self {
            bucket: bucket.to_owned(),
            key: check_key(key)?.to_owned(),
            is_virtual_hosted: hosted.is_some(),
            query: Query::parse(request.uri.query().unwrap_or_default())?,
        })
    }

    /// Parses the value of `x-amz-copy-source`.
    pub(crate) fn of_copy_source(source: &[u8]) -> Result<Self> {
        let source = str::from_utf8(source).map_err(|_| S3Error::INVALID_URI)?;
        let (path, query) = match source.rsplit_once('?') {
            Some((path, query)) if query.starts_with("versionId=") => (path, query),
            _ => (source, ""),
        };
        // Unlike in a path, a plus is a space here.
        let path = decode(&path.replace('+', " "))?;
        let names = path.strip_prefix('/').unwrap_or(&path).split_once('/');
        let Some((bucket, key)) = names.filter(|(_, key)| !key.is_empty()) else {
            let message = "x-amz-copy-source must be BUCKET/KEY";
            return Err(S3Error::INVALID_ARGUMENT.because(message));
        };
        let query = Query::parse(query)?;
        check_version(query.get("versionId"))?;
        Ok(Self {
            bucket: bucket.to_owned(),
            key: check_key(key)?.to_owned(),
            is_virtual_hosted: false,
            query,
        })
    }
}

pub(crate) fn check_key(key: &str) -> Result<&str> {
    let is_valid = key.len() <= MAX_KEY_BYTES;
    is_valid.then_some(key).ok_or(S3Error::KEY_TOO_LONG)
}

/// Checks a version ID. Objects have one version, which S3 calls `null`.
pub(crate) fn check_version(id: Option<&str>) -> Result<()> {
    match id {
        None | Some("null") => Ok(()),
        Some(_) => Err(S3Error::INVALID_ARGUMENT.because("The only version ID is null")),
    }
}

/// Returns the part of `host` before the longest of `domains`, unless it is one of them itself.
fn bucket_in_host(host: &str, domains: &[String]) -> Option<String> {
    let name = host.split(':').next()?.trim_end_matches('.');
    let name = name.to_ascii_lowercase();
    let before = |domain: &String| {
        let rest = name.strip_suffix(domain)?;
        rest.strip_suffix('.').or(rest.is_empty().then_some(""))
    };
    let bucket = domains
        .iter()
        .filter_map(before)
        .min_by_key(|it| it.len())?;
    (!bucket.is_empty()).then(|| bucket.to_owned())
}

fn decode(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok();
    let decoded = decoded.filter(|it| !it.contains('\0'));
    Ok(decoded.ok_or(S3Error::INVALID_URI)?.into_owned())
}

/// The decoded parameters of a URL, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    fn parse(text: &str) -> Result<Self> {
        let parameter = |text: &str| {
            let text = text.replace('+', " ");
            let (name, value) = text.split_once('=').unwrap_or((&text, ""));
            Ok((decode(name)?, decode(value)?))
        };
        let parameters = text.split('&').filter(|it| !it.is_empty());
        parameters.map(parameter).collect::<Result<_>>().map(Self)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&name[..], &value[..]))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns a parameter that must be a non-negative integer if it is present.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let invalid = |_| {
            let message = format!("{name} must be a non-negative integer");
            S3Error::INVALID_ARGUMENT.because(message)
        };
        let number = self.get(name).map(|it| it.parse().map_err(invalid));
        number.transpose()
    }
}

#[cfg(test)]
mod tests {
    use infinicache_sigv4::IN_PATH;
    use percent_encoding::utf8_percent_encode;
    use proptest::prelude::*;

    use super::*;

    fn target(host: &str, uri: &str) -> Result<Target> {
        let request = http::Request::get(uri).header("host", host).body(());
        let domains = ["localhost", "svc", "cache.svc"].map(String::from);
        Target::of(&request.unwrap().into_parts().0, &domains)
    }

    #[test]
    fn bucket_is_in_the_host_or_the_path() {
        for (host, uri, expected) in [
            ("127.0.0.1:9000", "/", ("", "")),
            ("[::1]:9000", "/b/", ("b", "")),
            ("localhost", "/b/a+%20/../c//", ("b", "a+ /../c//")),
            ("cache.svc:9000", "/b/k", ("b", "k")),
            ("notlocalhost", "/b/k", ("b", "k")),
            ("A.b.Cache.svc.:9000", "//k", ("a.b", "/k")),
            ("b.svc", "/", ("b", "")),
            ("localhost", "//b//k", ("b", "/k")),
        ] {
            let target = target(host, uri).unwrap();
            assert_eq!((&target.bucket[..], &target.key[..]), expected, "{host}");
        }
    }

    #[test]
    fn invalid_urls_are_refused() {
        let long = format!("/b/{}", "k".repeat(1025));
        for uri in ["/b/%ff", "/b/%00", "/b?prefix=%ff", &long] {
            assert_eq!(target("localhost", uri).unwrap_err().status(), 400, "{uri}");
        }
    }

    proptest! {
        #[test]
        fn any_key_can_be_named(key in "[^\0]{1,20}") {
            let path = format!("/b/{}", utf8_percent_encode(&key, IN_PATH));
            prop_assert_eq!(&target("localhost", &path).unwrap().key, &key);
            prop_assert_eq!(Target::of_copy_source(path.as_bytes()).unwrap().key, key);
        }
    }
}
