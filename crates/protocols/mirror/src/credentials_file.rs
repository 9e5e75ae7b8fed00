//! The mirror's own credentials: the file of the setting `credentials-file`.

use std::{path::Path, sync::Arc};

use http::HeaderValue;
use infinicache_host::text::{self, settings::split_comment};
use parking_lot::Mutex;
use serde_json::Value;

use crate::{
    credentials::{Credentials, REFRESH_TOKEN_USER, Usage, decode_basic, encode_basic},
    spec::{MirrorKind, MirrorSpec, SpecError, canonical_host, invalid},
};

/// A file, and its last valid content.
pub(crate) struct CredentialsFile {
    spec: MirrorSpec,
    current: Mutex<Credentials>,
}

impl CredentialsFile {
    /// Reads the file of `spec`, if it names one.
    pub(crate) fn open(spec: &MirrorSpec) -> Result<Option<Arc<Self>>, SpecError> {
        let Some(path) = &spec.credentials_file else {
            return Ok(None);
        };
        let current = Mutex::new(read(path, spec)?);
        Ok(Some(Arc::new(Self {
            spec: spec.clone(),
            current,
        })))
    }

    pub(crate) fn current(&self) -> Credentials {
        self.current.lock().clone()
    }

    /// Reloads the file whenever it changes, forever.
    pub(crate) async fn follow(self: Arc<Self>) {
        let reload = move || -> anyhow::Result<bool> {
            let Some(path) = &self.spec.credentials_file else {
                return Ok(false);
            };
            let new = read(path, &self.spec)?;
            let old = std::mem::replace(&mut *self.current.lock(), new.clone());
            Ok(old.header() != new.header())
        };
        infinicache_daemon::follow("credentials of a mirror", reload, |_| {}).await;
    }
}

fn read(path: &Path, spec: &MirrorSpec) -> Result<Credentials, SpecError> {
    let text = text::read_utf8(path).map_err(|error| error.to_string());
    let header = text.and_then(|it| parse(&it, spec));
    let header =
        header.map_err(|why| invalid(format!("credentials-file {}: {why}", path.display())))?;
    Ok(Credentials::new(header, Usage::Own))
}

/// Returns the `Authorization` header for the upstream of `spec`. Errors never repeat `text`.
pub(crate) fn parse(text: &str, spec: &MirrorSpec) -> Result<HeaderValue, String> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines = Vec::from_iter(lines.filter(|it| !it.is_empty() && !it.starts_with('#')));
    let whole = lines.join("\n");
    let header = match (spec.kind, &lines[..]) {
        (_, []) => Err("the file is empty".to_owned()),
        (MirrorKind::HuggingFace, lines) => {
            let token = hub_token(lines[0]).filter(|_| lines.len() == 1);
            token.ok_or_else(|| "expected one token".to_owned())
        }
        (MirrorKind::Oci, _) if whole.starts_with('{') => docker_config(&whole, spec),
        (MirrorKind::Oci, lines) => {
            // Google's password is a JSON document of several lines.
            let document = whole.split_once(':').filter(|it| it.1.starts_with("{\n"));
            let line = value_of(lines[0])
                .split_once(':')
                .filter(|_| lines.len() == 1);
            let login = document.or(line.map(|it| (value_of(it.0), value_of_password(it.1))));
            let login = login.and_then(|it| basic(it.0, it.1));
            login.ok_or_else(|| {
                "expected one line USER:PASSWORD, or a Docker config.json".to_owned()
            })
        }
    };
    HeaderValue::from_bytes(header?.as_bytes())
        .map_err(|_| "the token has invalid characters".to_owned())
}

/// Returns the text between the quotes if only a comment follows them, or else before the comment.
fn value_of(line: &str) -> &str {
    let line = line.trim();
    let quoted = |quote| {
        let (inside, rest) = line.strip_prefix(quote)?.split_once(quote)?;
        split_comment(rest).0.is_empty().then_some(inside)
    };
    let unquoted = ['"', '\''].into_iter().find_map(quoted);
    unquoted.unwrap_or_else(|| split_comment(line).0)
}

/// Like [`value_of`], but a password may start with `#`.
fn value_of_password(text: &str) -> &str {
    if text.starts_with(['"', '\'']) {
        value_of(text)
    } else {
        text.trim()
    }
}

/// Accepts `TOKEN`, `Bearer TOKEN` and `HF_TOKEN=TOKEN`.
fn hub_token(line: &str) -> Option<String> {
    let is_variable = |it: &str| it.trim().to_ascii_uppercase().ends_with("_TOKEN");
    let assigned = line.split_once('=').filter(|it| is_variable(it.0));
    let value = value_of(assigned.map_or(line, |it| it.1));
    let token = value
        .split_once(' ')
        .filter(|it| it.0.eq_ignore_ascii_case("bearer"));
    let token = token.map_or(value, |it| it.1.trim());
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-._~+/=".contains(&it);
    (!token.is_empty() && token.bytes().all(is_allowed)).then(|| format!("Bearer {token}"))
}

fn basic(user: &str, password: &str) -> Option<String> {
    let is_complete = !user.is_empty() && !password.is_empty();
    is_complete.then(|| format!("Basic {}", encode_basic(user, password)))
}

/// Takes only the entry for the upstream's own host. Its namespace may be another service's.
fn docker_config(text: &str, spec: &MirrorSpec) -> Result<String, String> {
    let config: Value =
        serde_json::from_str(text).map_err(|it| format!("line {}: invalid JSON", it.line()))?;
    let host = canonical_host(spec.url.authority());
    let is_own = |key: &str| {
        let address = key.split_once("://").map_or(key, |it| it.1);
        canonical_host(address.split('/').next().unwrap_or_default()) == host
    };
    let header = |entry: &Value| {
        let field = |name: &str| {
            let mut fields = entry.as_object()?.iter();
            let value = fields
                .find(|it| it.0.eq_ignore_ascii_case(name))?
                .1
                .as_str();
            value.map(str::trim).filter(|it| !it.is_empty())
        };
        if let Some(token) = field("identitytoken") {
            basic(REFRESH_TOKEN_USER, token)
        } else if let Some(token) = field("registrytoken") {
            Some(format!("Bearer {token}"))
        } else if let Some((user, password)) = field("auth").and_then(decode_basic) {
            // `echo USER:PASSWORD | base64` adds a line break.
            basic(&user, password.trim_end_matches(['\r', '\n']))
        } else {
            basic(field("username")?, field("password")?)
        }
    };
    // The older `.dockercfg` has the entries at the top.
    let entries = config
        .get("auths")
        .unwrap_or(&config)
        .as_object()
        .into_iter()
        .flatten();
    let found = entries
        .filter(|it| is_own(it.0))
        .find_map(|it| header(it.1));
    found.ok_or_else(|| {
        format!("auths has no credentials for {host}; credential helpers are not run")
    })
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn header(mirror: &str, text: &str) -> Result<String, String> {
        parse(text, &mirror.parse().unwrap()).map(|it| it.to_str().unwrap().to_owned())
    }

    #[test]
    fn files_are_read_as_people_write_them() {
        for text in [
            "hf_a",
            "\u{feff}# For the mirror\r\n\r\n  hf_a  \r\n\r\n",
            "\"hf_a\" # expires in May\n",
            "bearer hf_a",
            "export HF_TOKEN='hf_a'\n",
        ] {
            assert_eq!(
                header("huggingface", text).as_deref(),
                Ok("Bearer hf_a"),
                "{text}"
            );
        }
        for text in [
            "u:p",
            "\u{feff}# Robot\r\n\r\n'u:p' # until May\r\n",
            "\"u\":\"p\"\n",
            "u: p # until May",
            "\u{feff}{\"auths\": {\r\n\"ghcr.io\": {\"auth\": \"eDp5\"},\r\n\"https://Index.Docker.io/v1/\": {\"auth\": \"dTpwCg==\"}}}\r\n",
            r#"{"auths": {"docker.io": {"Username": "u", "Password": "p", "auth": ""}}}"#,
            r#"{"registry-1.docker.io:443": {"auth": "dTpw"}}"#,
        ] {
            assert_eq!(
                header("oci=docker.io", text).as_deref(),
                Ok("Basic dTpw"),
                "{text}"
            );
        }
    }

    #[test]
    fn errors_do_not_repeat_the_file() {
        for (mirror, text) in [
            ("huggingface", "# secret\n"),
            ("huggingface", "user:secret"),
            ("huggingface", "secret\nsecret"),
            ("oci=r", "secret"),
            ("oci=r", "secret:"),
            ("oci=r", "a:secret\nb:secret"),
            ("oci=r", "{\"secret"),
            ("oci=r", r#"{"auths": {"r": {}}, "credsStore": "secret"}"#),
            (
                "oci=r,namespace=docker.io",
                r#"{"auths": {"docker.io": {"auth": "dTpw"}}}"#,
            ),
        ] {
            assert!(
                !header(mirror, text).expect_err(text).contains("secret"),
                "{text}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn passwords_keep_their_characters(password in "[a#:=é{$][a#:=é{$'\"]{0,8}") {
            let expected = format!("Basic {}", encode_basic("robot$a", &password));
            prop_assert_eq!(header("oci=r", &format!("robot$a:{password}\r\n")), Ok(expected));
        }
    }
}
