//! Files with credentials. They are read for each request, so a change applies immediately.

use std::path::PathBuf;

use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HeaderName, HeaderValue},
};
use infinicache_host::{task, text};

use crate::error::OriginError;

const MAX_FILE_BYTES: u64 = 64 << 10;

/// The headers that determine which bytes are requested, and from where.
const RESERVED: [&str; 11] = [
    "accept-encoding",
    "connection",
    "content-length",
    "host",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "range",
    "transfer-encoding",
];

/// A file, and the setting that names it.
#[derive(Clone, Debug)]
pub(crate) struct SecretFile {
    setting: &'static str,
    path: PathBuf,
}

impl SecretFile {
    pub(crate) fn new(setting: &'static str, path: Option<&PathBuf>) -> Option<Self> {
        let path = path?.clone();
        Some(Self { setting, path })
    }

    /// Reads the file when its origin is opened.
    pub(crate) fn read_at_start(&self) -> Result<String, OriginError> {
        self.read_text().map_err(OriginError::InvalidConfig)
    }

    /// Reads the file for a request. A failure is retried, since the file may be being rewritten.
    pub(crate) async fn read(&self) -> Result<String, OriginError> {
        let file = self.clone();
        let text = task::spawn_blocking(move || file.read_text()).await;
        text.map_err(OriginError::unavailable)?
            .map_err(OriginError::Unavailable)
    }

    fn read_text(&self) -> Result<String, String> {
        let failed = |why: &str| format!("{} {}: {why}", self.setting, self.path.display());
        let bytes = text::read_bytes(&self.path, MAX_FILE_BYTES).and_then(|it| text::decode(&it));
        let bytes = bytes.map_err(|error| failed(&error.to_string()))?;
        let text = String::from_utf8(bytes).map_err(|_| failed("invalid UTF-8"))?;
        if text.trim().is_empty() {
            return Err(failed("the file is empty"));
        }
        Ok(text)
    }
}

/// Returns the numbered lines of `text` that are neither blank nor comments.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Adds the bearer token in `text` to `headers`.
pub(crate) fn add_token(text: &str, headers: &mut HeaderMap) -> Result<(), OriginError> {
    let token = text.trim();
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    let value = secret_value(&format!("Bearer {token}"))
        .ok_or_else(|| OriginError::config("origin-token-file: expected a token on one line"))?;
    headers.insert(AUTHORIZATION, value);
    Ok(())
}

/// Adds the `Name: value` lines in `text` to `headers`.
pub(crate) fn add_headers(text: &str, headers: &mut HeaderMap) -> Result<(), OriginError> {
    for (number, line) in lines(text) {
        let invalid =
            |why: &str| OriginError::config(format!("origin-headers-file: line {number}: {why}"));
        let header = line.split_once(':').and_then(|(name, value)| {
            let name: HeaderName = name.trim().parse().ok()?;
            Some((name, secret_value(value.trim())?))
        });
        let (name, value) = header.ok_or_else(|| invalid("expected Name: value"))?;
        if RESERVED.contains(&name.as_str()) {
            return Err(invalid(&format!("the header {name} cannot be set")));
        }
        headers.append(name, value);
    }
    Ok(())
}

fn secret_value(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}
