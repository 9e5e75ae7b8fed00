//! Decides which upstream may get a client's `Authorization` header.
//!
//! All upstreams share one address, so a client may send the credentials for one with a request for
//! another. Credentials that show their issuer go only there, and the request is anonymous anywhere
//! else.

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use serde_json::Value;

use crate::{
    credentials::{Credentials, Usage, decode_basic},
    spec::{DOCKER_HUB, MirrorKind, MirrorSpec},
};

/// The start of all tokens that the mirror issues.
const OWN: &str = "infinicache.";

/// The token of a client without credentials, and the start of any other.
const ANONYMOUS: &str = "infinicache.anonymous";
const WRAPPED: &str = "infinicache.basic.";

/// An empty user and password in Base64, which some clients send if they have none.
const EMPTY: &str = "Og==";

/// How the tokens of a hub start.
const HUB_PREFIXES: [&str; 2] = ["hf_", "api_org_"];

/// A user name that starts like a token is one only from this length.
const MIN_TOKEN_LEN: usize = 30;

/// How the tokens of public registries start.
const REGISTRY_PREFIXES: [(&str, &[&str]); 4] = [
    (DOCKER_HUB, &["dckr_"]),
    ("ghcr.io", &["ghp_", "gho_", "ghs_", "ghu_", "github_pat_"]),
    ("registry.gitlab.com", &["glpat-", "gldt-"]),
    ("nvcr.io", &["nvapi-"]),
];

/// What a client has sent.
pub(crate) enum Authorization {
    None,
    /// A user and a password in Base64.
    Password(String),
    /// The same in a token of the mirror, for the registry with this ID.
    Wrapped(String, u64),
    /// Something that only an upstream understands.
    Token(HeaderValue),
}

/// The registry that a request is for.
pub(crate) struct Recipient<'a> {
    pub(crate) spec: &'a MirrorSpec,
    pub(crate) id: u64,
    /// The other upstreams on the port.
    pub(crate) others: Vec<&'a MirrorSpec>,
    pub(crate) naming: Naming,
}

/// How a request has selected its registry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Naming {
    /// By `ns`. Such a client has chosen its credentials for that registry.
    Namespace,
    /// By the start of the image's name. The credentials are those for the mirror's address.
    Prefix,
    Default,
}

impl Authorization {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let Some(header) = headers.get(AUTHORIZATION) else {
            return Self::None;
        };
        let text = String::from_utf8_lossy(header.as_bytes());
        let (scheme, value) = text.split_once([' ', '\t']).unwrap_or((&text, ""));
        match (&*scheme.to_ascii_lowercase(), value.trim()) {
            ("basic", "" | EMPTY) | ("bearer" | "", "") => Self::None,
            ("basic", password) => Self::Password(password.into()),
            (_, token) if token.starts_with(OWN) => Self::unwrap(token).unwrap_or(Self::None),
            _ => Self::Token(header.clone()),
        }
    }

    fn unwrap(token: &str) -> Option<Self> {
        let (id, password) = token.strip_prefix(WRAPPED)?.split_once('.')?;
        Some(Self::Wrapped(
            password.into(),
            u64::from_str_radix(id, 16).ok()?,
        ))
    }

    /// Returns the mirror's token for these credentials, which only `recipient` will get.
    pub(crate) fn wrap(&self, recipient: Option<&Recipient<'_>>) -> String {
        let Self::Password(password) = self else {
            return ANONYMOUS.into();
        };
        let id = recipient
            .filter(|it| !self.is_foreign_to(it))
            .map_or(0, |it| it.id);
        format!("{WRAPPED}{id:x}.{password}")
    }

    /// Returns the token or password, if it starts with one of `prefixes`.
    fn secret_with(&self, prefixes: &[&str]) -> Option<String> {
        let candidates = match self {
            Self::None => return None,
            Self::Password(encoded) | Self::Wrapped(encoded, _) => {
                let (user, password) = decode_basic(encoded)?;
                let user = Some(user).filter(|it| it.len() >= MIN_TOKEN_LEN);
                [Some(password), user]
            }
            Self::Token(header) => {
                let text = String::from_utf8_lossy(header.as_bytes());
                [text.split_whitespace().last().map(Into::into), None]
            }
        };
        let secrets = candidates.iter().flatten();
        let mut secrets = secrets.map(|it| it.trim().trim_matches(['"', '\'']));
        let secret = secrets.find(|secret| prefixes.iter().any(|it| secret.starts_with(it)));
        secret.map(Into::into)
    }

    /// Returns whether they are recognizably those of a hub.
    pub(crate) fn is_for_hub(&self) -> bool {
        self.secret_with(&HUB_PREFIXES).is_some()
    }

    /// Returns the public registry that has recognizably issued them.
    fn issuer(&self) -> Option<&'static str> {
        let mut known = REGISTRY_PREFIXES.iter();
        known
            .find(|it| self.secret_with(it.1).is_some())
            .map(|it| it.0)
    }

    /// Returns whether they are a JSON Web Token with the claim that registries' tokens have.
    fn is_registry_token(&self) -> bool {
        let Self::Token(header) = self else {
            return false;
        };
        let payload = header.as_bytes().split(|it| *it == b'.').nth(1);
        let payload = payload.and_then(|it| BASE64_URL_SAFE_NO_PAD.decode(it).ok());
        let claims = payload.and_then(|it| serde_json::from_slice::<Value>(&it).ok());
        claims.is_some_and(|it| it.get("access").is_some())
    }

    fn is_foreign_to(&self, Recipient { spec, others, .. }: &Recipient<'_>) -> bool {
        if self.is_for_hub() {
            // The hub has registries of its own.
            let is_hub = |it: &&MirrorSpec| {
                it.kind == MirrorKind::HuggingFace && it.url.origin() == spec.url.origin()
            };
            let is_public_hub = spec.is_public_hub() || spec.url.authority() == "registry.hf.space";
            return !is_public_hub && !others.iter().any(is_hub);
        }
        // A private installation may issue tokens of the same form.
        let issuer = self.issuer().filter(|it| !spec.is_named(it));
        issuer.is_some_and(|issuer| {
            let is_public = REGISTRY_PREFIXES.iter().any(|it| spec.is_named(it.0));
            is_public || others.iter().any(|it| it.is_named(issuer))
        })
    }

    /// Returns the credentials that the hub gets. Unless the request is certainly one of a hub's
    /// client, those are only tokens that are recognizably the hub's.
    pub(crate) fn for_hub(&self, is_hub_client: bool, has_registries: bool) -> Option<Credentials> {
        let header = match self {
            Self::Token(header) if self.is_for_hub() => header.clone(),
            _ if let Some(token) = self.secret_with(&HUB_PREFIXES) => {
                format!("Bearer {token}").try_into().ok()?
            }
            _ if !is_hub_client || self.issuer().is_some() || self.is_registry_token() => {
                return None;
            }
            Self::Token(header) => header.clone(),
            // `docker login` and `.netrc` store a password for the whole address.
            Self::Password(password) if !has_registries => {
                format!("Basic {password}").try_into().ok()?
            }
            _ => return None,
        };
        Some(Credentials::new(header, Usage::Always))
    }

    /// Returns the credentials that a registry gets.
    pub(crate) fn for_registry(&self, recipient: &Recipient<'_>) -> Option<Credentials> {
        let Recipient {
            id, others, naming, ..
        } = recipient;
        match self {
            _ if self.is_foreign_to(recipient) => None,
            Self::None => None,
            Self::Wrapped(_, wrapped_for) if wrapped_for != id => None,
            Self::Password(password) | Self::Wrapped(password, _) => {
                let is_alone = others.iter().all(|it| it.kind != MirrorKind::Oci);
                let is_certain = is_alone || *naming == Naming::Namespace;
                let usage = if is_certain {
                    Usage::Always
                } else {
                    Usage::IfRefused
                };
                Some(Credentials::new(
                    format!("Basic {password}").try_into().ok()?,
                    usage,
                ))
            }
            // Any of the upstreams may have issued it.
            Self::Token(_) if *naming == Naming::Default && !others.is_empty() => None,
            Self::Token(header) => Some(Credentials::new(header.clone(), Usage::Always)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::encode_basic;

    fn sent(text: &str) -> Authorization {
        Authorization::of(&HeaderMap::from_iter([(
            AUTHORIZATION,
            text.parse().unwrap(),
        )]))
    }

    fn text(credentials: Option<Credentials>) -> Option<String> {
        assert!(!format!("{credentials:?}").contains("dTpw"));
        credentials.map(|it| it.header().to_str().unwrap().to_owned())
    }

    #[test]
    fn a_registry_gets_only_what_may_be_its_own() {
        let [spec, hub, docker] =
            ["oci=r", "huggingface", "oci=docker.io"].map(|it| it.parse().unwrap());
        let recipient = |naming| Recipient {
            spec: &spec,
            id: 1,
            others: vec![&hub, &docker],
            naming,
        };
        let hub_password = encode_basic("u", "hf_a");
        for (header, expected) in [
            ("basic dTpw", Some("Basic dTpw")),
            ("Bearer infinicache.basic.1.dTpw", Some("Basic dTpw")),
            ("Bearer infinicache.basic.2.dTpw", None),
            ("Bearer upstream", Some("Bearer upstream")),
            ("Bearer infinicache.anonymous", None),
            ("Basic Og==", None),
            ("bearer \t hf_a", None),
            ("hf_a", None),
            (&format!("Basic {hub_password}"), None),
            (&format!("Bearer infinicache.basic.1.{hub_password}"), None),
            (
                &format!("Basic {}", encode_basic(&"hf_".repeat(12), "")),
                None,
            ),
            (&format!("Basic {}", encode_basic("u", "dckr_pat_a")), None),
        ] {
            let credentials = sent(header).for_registry(&recipient(Naming::Namespace));
            assert_eq!(text(credentials).as_deref(), expected, "{header}");
        }
        assert!(
            sent("Bearer upstream")
                .for_registry(&recipient(Naming::Default))
                .is_none()
        );
        // Not even an older process may unwrap it for the registry.
        let token = sent(&format!("Basic {hub_password}")).wrap(Some(&recipient(Naming::Prefix)));
        assert_eq!(token, format!("infinicache.basic.0.{hub_password}"));
    }

    #[test]
    fn the_hub_gets_only_what_may_be_its_own() {
        let hub_password = encode_basic("u", "hf_a");
        for (header, is_hub_client, expected) in [
            ("Bearer hf_a", false, Some("Bearer hf_a")),
            (&format!("Basic {hub_password}"), false, Some("Bearer hf_a")),
            (
                &format!("Bearer infinicache.basic.0.{hub_password}"),
                false,
                Some("Bearer hf_a"),
            ),
            ("Bearer other", true, Some("Bearer other")),
            ("Bearer other", false, None),
            ("Bearer ghp_a", true, None),
            ("Bearer e30.eyJhY2Nlc3MiOltdfQ.c2ln", true, None),
            ("Basic dTpw", true, None),
            ("Bearer infinicache.basic.1.dTpw", true, None),
            ("Bearer infinicache.anonymous", true, None),
        ] {
            let credentials = sent(header).for_hub(is_hub_client, true);
            assert_eq!(text(credentials).as_deref(), expected, "{header}");
        }
        assert!(sent("Basic dTpw").for_hub(true, false).is_some());
    }
}
