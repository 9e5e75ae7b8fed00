//! The URL of an S3 bucket or of a directory on a web server.

use std::{fmt, path::PathBuf};

use infinicache_sigv4::IN_PATH;
use percent_encoding::{percent_decode_str, percent_encode};
use url::Url;

/// Where the objects are: `s3://[KEY:SECRET@]HOST:PORT/BUCKET[/PATH]` over HTTP,
/// `s3://[KEY:SECRET@]BUCKET[/PATH]` at `AWS_ENDPOINT_URL`, or `http[s]://HOST[:PORT][/PATH]`.
///
/// S3 requests use path-style addresses. They are signed if the URL or the environment has a key.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// False for a plain web server.
    pub is_s3: bool,
    pub(super) is_tls: bool,
    pub(super) host: String,
    pub(super) port: u16,
    /// The encoded path that keys are appended to. It starts and ends with a slash.
    pub(super) path: String,
    pub(super) credentials: Option<Credentials>,
    /// The certificate authorities to trust instead of the system's.
    pub(super) ca_file: Option<PathBuf>,
}

/// The credentials with which requests are signed.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) key_id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
    pub(super) region: String,
}

/// An error from parsing an [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseEndpointError {
    /// The text is not a URL.
    #[error("invalid URL: {0}")]
    Url(#[from] url::ParseError),
    /// The URL has a part that cannot be used.
    #[error("the URL must have no query or fragment, and a login only with s3://")]
    Extra,
    /// An S3 URL has no bucket.
    #[error("expected s3://HOST:PORT/BUCKET, or s3://BUCKET with AWS_ENDPOINT_URL")]
    Bucket,
    /// `s3://BUCKET` was given without a valid endpoint.
    #[error("s3://BUCKET requires an http:// or https:// URL in AWS_ENDPOINT_URL")]
    Variable,
    /// The credentials are incomplete, or cannot be sent in a header.
    #[error("expected an access key ID with a secret, and only printable ASCII in the credentials")]
    Credentials,
}

impl Endpoint {
    /// Parses a URL. `variable` returns the value of an environment variable.
    ///
    /// # Errors
    ///
    /// Fails if the URL or a variable that it requires is invalid.
    pub fn parse(
        text: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ParseEndpointError> {
        let url = Url::parse(text)?;
        let is_s3 = url.scheme() == "s3";
        let has_login = !url.username().is_empty() || url.password().is_some();
        if url.query().is_some() || url.fragment().is_some() || (has_login && !is_s3) {
            return Err(ParseEndpointError::Extra);
        }
        let mut path = url.path().to_owned();
        let mut server = url.clone();
        if is_s3 && url.port().is_none() {
            let bucket = url.host_str().ok_or(ParseEndpointError::Bucket)?;
            server = variable("AWS_ENDPOINT_URL_S3")
                .or_else(|| variable("AWS_ENDPOINT_URL"))
                .and_then(|text| Url::parse(&text).ok())
                .filter(|url| matches!(url.scheme(), "http" | "https"))
                .ok_or(ParseEndpointError::Variable)?;
            path = format!("{}/{bucket}{path}", server.path().trim_end_matches('/'));
        }
        let path: Vec<u8> = percent_decode_str(path.trim_end_matches('/')).collect();
        if is_s3 && path.is_empty() {
            return Err(ParseEndpointError::Bucket);
        }
        let credentials = is_s3.then(|| Credentials::find(&url, has_login, &variable));
        let ca_file = variable("AWS_CA_BUNDLE").filter(|_| is_s3);
        Ok(Self {
            is_s3,
            is_tls: server.scheme() == "https",
            host: server.host_str().ok_or(url::ParseError::EmptyHost)?.into(),
            port: server.port_or_known_default().unwrap_or(80),
            path: format!("{}/", percent_encode(&path, IN_PATH)),
            credentials: credentials.transpose()?.flatten(),
            ca_file: ca_file.map(PathBuf::from),
        })
    }

    /// Returns the value of the `Host` header.
    pub(super) fn authority(&self) -> String {
        match (self.is_tls, self.port) {
            (false, 80) | (true, 443) => self.host.clone(),
            (_, port) => format!("{}:{port}", self.host),
        }
    }
}

impl Credentials {
    fn find(
        url: &Url,
        has_login: bool,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, ParseEndpointError> {
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (key_id, secret, token) = if has_login {
            (decoded(url.username()), url.password().map(decoded), None)
        } else if let Some(key_id) = variable("AWS_ACCESS_KEY_ID") {
            let secret = variable("AWS_SECRET_ACCESS_KEY");
            (key_id, secret, variable("AWS_SESSION_TOKEN"))
        } else {
            return Ok(None);
        };
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".into());
        let is_printable =
            |text: &String| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let is_valid = [&key_id, &region]
            .into_iter()
            .chain(&token)
            .all(is_printable);
        let secret = secret.filter(|_| is_valid);
        Ok(Some(Self {
            key_id,
            secret: secret.ok_or(ParseEndpointError::Credentials)?,
            token,
            region,
        }))
    }
}

impl fmt::Display for Endpoint {
    /// Formats the endpoint without its credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (self.is_s3, self.is_tls) {
            (true, _) => "s3",
            (false, true) => "https",
            (false, false) => "http",
        };
        write!(f, "{scheme}://{}:{}{}", self.host, self.port, self.path)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variable(name: &str) -> Option<String> {
        match name {
            "AWS_ENDPOINT_URL" => Some("https://store/".into()),
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("inherited".into()),
            _ => None,
        }
    }

    #[test]
    fn url_overrides_the_environment() {
        for (text, shown, secret) in [
            ("s3://a:9000/b", "s3://a:9000/b/", Some("inherited")),
            ("s3://k:x%2Fy@[::1]:1/b/", "s3://[::1]:1/b/", Some("x/y")),
            (
                "s3://b/c d+",
                "s3://store:443/b/c%20d%2B/",
                Some("inherited"),
            ),
            ("http://a", "http://a:80/", None),
            ("https://a:1/b", "https://a:1/b/", None),
        ] {
            let endpoint = Endpoint::parse(text, variable).unwrap();
            assert_eq!(format!("{endpoint:?}"), shown);
            assert_eq!(endpoint.credentials.map(|it| it.secret).as_deref(), secret);
        }
    }

    #[test]
    fn incomplete_urls_are_rejected() {
        for (text, error) in [
            ("s3://a:1/", ParseEndpointError::Bucket),
            ("s3://", ParseEndpointError::Bucket),
            ("s3://bucket", ParseEndpointError::Variable),
            ("s3://key@a:1/b", ParseEndpointError::Credentials),
            ("s3://k%0D%0A:s@a:1/b", ParseEndpointError::Credentials),
            ("s3://a:1/b?c", ParseEndpointError::Extra),
            ("http://me:secret@a/", ParseEndpointError::Extra),
        ] {
            assert_eq!(Endpoint::parse(text, |_| None), Err(error), "{text}");
        }
    }
}
