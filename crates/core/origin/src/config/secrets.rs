//! Files with credentials. They are read for each request, so a change applies immediately.

use std::{env, path::PathBuf};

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
        // A shell does not expand a tilde in the middle of an argument.
        let path = match (path?.strip_prefix("~"), env::home_dir()) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => path?.clone(),
        };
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
        let text = String::from_utf8_lossy(&bytes).into_owned();
        // Other encodings are harmless in comments.
        if lines(&text).any(|(_, it)| plain_value(it, &['#', ';']).contains('\u{FFFD}')) {
            return Err(failed("invalid UTF-8"));
        }
        if text.trim().is_empty() {
            return Err(failed("the file is empty"));
        }
        Ok(text)
    }
}

/// Returns whether a line without leading white space is blank or a comment.
pub(crate) fn is_ignored(line: &str) -> bool {
    line.is_empty() || line.starts_with(['#', ';'])
}

/// Returns the numbered lines of `text` that are neither blank nor comments.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !is_ignored(line))
}

/// Returns a value without its quotes, or else without a comment. That starts with white space and
/// one of `marks`.
pub(crate) fn plain_value<'a>(text: &'a str, marks: &[char]) -> &'a str {
    let text = text.trim();
    if let Some(quote) = text.chars().next().filter(|it| matches!(it, '"' | '\''))
        && let Some((value, rest)) = text[1..].split_once(quote)
        && is_ignored(rest.trim_start())
    {
        return value;
    }
    // A value may itself start with a mark.
    let is_comment = |at: &usize| match at {
        0 => text[1..].starts_with([' ', '\t']),
        _ => text[..*at].ends_with([' ', '\t']),
    };
    let comment = text.match_indices(marks).map(|it| it.0).find(is_comment);
    text[..comment.unwrap_or(text.len())].trim_end()
}

/// Returns `text` without `prefix`, which may be in any letter case, and the white space after it.
pub(crate) fn without_prefix<'a>(text: &'a str, prefix: &str) -> &'a str {
    match text.split_at_checked(prefix.len()) {
        Some((start, rest)) if start.eq_ignore_ascii_case(prefix) => rest.trim_start(),
        _ => text,
    }
}

/// Adds the bearer token in `text` to `headers`.
pub(crate) fn add_token(text: &str, headers: &mut HeaderMap) -> Result<(), OriginError> {
    let line = match Vec::from_iter(lines(text))[..] {
        [(_, line)] => Some(line),
        // A single word is a token, whatever it starts with.
        _ => Some(text.trim()).filter(|it| !it.contains(char::is_whitespace)),
    };
    let token = line.map(token).filter(|it| !it.is_empty());
    let value = token.and_then(|it| secret_value(&format!("Bearer {it}")));
    let invalid = || OriginError::config("origin-token-file: expected a token on one line");
    headers.insert(AUTHORIZATION, value.ok_or_else(invalid)?);
    Ok(())
}

/// Returns the token in a line, which may be a header or a variable such as `HF_TOKEN=...`.
fn token(line: &str) -> &str {
    let value = match line.split_once('=') {
        // Base64 has `=` only at its end.
        Some((name, value))
            if name.trim_end().to_ascii_uppercase().ends_with("TOKEN")
                && !value.trim_matches('=').is_empty() =>
        {
            value
        }
        _ => line,
    };
    let value = without_prefix(plain_value(value, &['#', ';']), "authorization:");
    without_prefix(value, "bearer ")
}

/// Adds the `Name: value` lines in `text` to `headers`.
pub(crate) fn add_headers(text: &str, headers: &mut HeaderMap) -> Result<(), OriginError> {
    for (number, line) in lines(text) {
        let invalid =
            |why: &str| OriginError::config(format!("origin-headers-file: line {number}: {why}"));
        // A semicolon separates the parts of many headers, so it starts no comment here.
        let header = plain_value(line, &['#']).split_once(':');
        let header = header.and_then(|(name, value)| {
            let name: HeaderName = name.trim().parse().ok()?;
            // Quotes are part of the syntax of some standard headers.
            let is_secret = name == AUTHORIZATION || name.as_str().starts_with("x-");
            let value = if is_secret {
                plain_value(value, &[])
            } else {
                value.trim()
            };
            Some((name, secret_value(value)?))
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
    let mut value = HeaderValue::from_bytes(text.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_read_as_people_write_it() {
        let read = |text| {
            let mut headers = HeaderMap::new();
            add_token(text, &mut headers).map(|()| headers[AUTHORIZATION].clone())
        };
        for text in [
            "a#b==",
            "\n# for the hub\n  a#b==  # until May\n\n",
            "; for the hub\n\"a#b==\"\n",
            "BEARER a#b==",
            "authorization: Bearer a#b==",
            "export HF_TOKEN='a#b=='",
            "token = a#b==",
        ] {
            assert_eq!(read(text).unwrap(), "Bearer a#b==", "{text}");
        }
        assert_eq!(read("#token==\n").unwrap(), "Bearer #token==");
        for text in ["a\nb", "# no token", "''"] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn headers_lose_their_comments_and_keep_their_syntax() {
        let text = "; hub\nX-KEY : 'a#b' # until May\n\n\"X-Other: c\"\nCookie: a=1 ; b=2\nHint: \"d\"\nX-Team: Zürich\n";
        let mut headers = HeaderMap::new();
        add_headers(text, &mut headers).unwrap();
        let values = ["x-key", "x-other", "cookie", "hint"].map(|it| &headers[it]);
        assert_eq!(values, ["a#b", "c", "a=1 ; b=2", "\"d\""]);
        assert_eq!(headers["x-team"].as_bytes(), "Zürich".as_bytes());
    }
}
