//! Gets the credentials of a registry's clients.
//!
//! Clients send a password only to the token service that a challenge names, so the mirror names
//! itself. Its token is the client's own password in another wrapping: nothing is stored, any
//! replica accepts it, and the mirror can renew the upstream's token during a long download. The
//! token names its registry, so that the password cannot reach another.

use http::{HeaderMap, HeaderValue, StatusCode, header::AUTHORIZATION};
use infinicache_http::Response;
use serde_json::json;

use crate::{credentials::Credentials, reply};

/// The path of the mirror's token service.
pub(super) const TOKEN_PATH: &str = "/v2/token";

/// The token of a client without credentials, and the start of any other.
const ANONYMOUS: &str = "infinicache.anonymous";
const WRAPPED: &str = "infinicache.basic.";

/// An empty user and password in Base64, which some clients send if they have none.
const EMPTY: &str = "Og==";

enum Login<'a> {
    Anonymous,
    /// A user and a password in Base64.
    Password(&'a str),
    /// Something that only the upstream understands.
    Other(&'a HeaderValue),
}

fn login(headers: &HeaderMap, registry: u64) -> Login<'_> {
    let Some(header) = headers.get(AUTHORIZATION) else {
        return Login::Anonymous;
    };
    let text = header.to_str().unwrap_or_default();
    let (scheme, value) = text.split_once(' ').unwrap_or((text, ""));
    match (&*scheme.to_ascii_lowercase(), value.trim()) {
        ("basic", "" | EMPTY) | ("bearer", "" | ANONYMOUS) => Login::Anonymous,
        ("basic", password) => Login::Password(password),
        ("bearer", token) if token.starts_with(WRAPPED) => {
            let password = token.strip_prefix(&wrapping(registry));
            password.map_or(Login::Anonymous, Login::Password)
        }
        _ => Login::Other(header),
    }
}

fn wrapping(registry: u64) -> String {
    format!("{WRAPPED}{registry:x}.")
}

/// Returns the credentials that the upstream with the ID `registry` should get for a request.
pub(super) fn credentials(headers: &HeaderMap, registry: u64) -> Option<Credentials> {
    let header = match login(headers, registry) {
        Login::Anonymous => return None,
        Login::Password(password) => format!("Basic {password}").try_into().ok()?,
        Login::Other(header) => header.clone(),
    };
    Some(Credentials::new(header))
}

/// Answers a request for a token. Only the upstream checks the password, when the token is used.
pub(super) fn issue_token(headers: &HeaderMap, registry: u64) -> Response {
    let token = match login(headers, registry) {
        Login::Password(password) => wrapping(registry) + password,
        Login::Anonymous | Login::Other(_) => ANONYMOUS.into(),
    };
    let document = json!({ "token": token, "access_token": token, "expires_in": 3600 });
    let mut response = reply::json(StatusCode::OK, &document);
    reply::set(&mut response, "cache-control", "no-store");
    response
}

/// Returns the `WWW-Authenticate` header of the mirror at `url`. Clients repeat the service,
/// which is the request's `namespace`, when they ask for a token.
pub(super) fn challenge(url: Option<&str>, namespace: Option<&str>, name: Option<&str>) -> String {
    let Some(url) = url else {
        return "Basic realm=\"infinicache\"".into();
    };
    let scope = name.map(|it| format!(",scope=\"repository:{it}:pull\""));
    let service = namespace.unwrap_or("infinicache");
    format!(
        "Bearer realm=\"{url}{TOKEN_PATH}\",service=\"{service}\"{}",
        scope.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mirrors_own_tokens_never_reach_the_upstream() {
        for (sent, expected) in [
            ("basic dTpw", Some("Basic dTpw")),
            ("Bearer infinicache.basic.1.dTpw", Some("Basic dTpw")),
            ("Bearer infinicache.basic.2.dTpw", None),
            ("Bearer upstream", Some("Bearer upstream")),
            ("Bearer infinicache.anonymous", None),
            ("Basic Og==", None),
        ] {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(sent))]);
            let credentials = credentials(&headers, 1);
            assert!(!format!("{credentials:?}").contains("dTpw"));
            assert_eq!(
                credentials.map(|it| it.header()),
                expected.map(HeaderValue::from_static)
            );
        }
    }
}
