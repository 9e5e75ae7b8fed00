//! The fields of a policy or bucket that configure its origin.
//!
//! A `Cache` names Secrets, never paths. Each key is mounted at `origins/NAME/KEY` in the proxies'
//! secret volume.

use infinicache_manifests::proxy::SECRETS;
use infinicache_origin::{OriginSettings, redact_url};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    schema::{delay, duration, lifetime, rules},
    units::{FieldKind, InvalidField},
};

/// A reference to a key in a Secret of the cache's namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretKey {
    /// Name of the Secret
    #[schemars(
        length(max = 253),
        regex(pattern = r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Key in the Secret
    #[schemars(
        length(max = 253),
        regex(pattern = r"^\.?[-_a-zA-Z0-9][-._a-zA-Z0-9]*$")
    )]
    pub key: String,
}

impl SecretKey {
    /// Returns the path of the file within the secret volume.
    pub(crate) fn path(&self) -> String {
        format!("origins/{}/{}", self.name, self.key)
    }

    /// Returns the absolute path of the file.
    pub(super) fn file(&self, field: &str) -> Result<String, InvalidField> {
        for part in [&self.name, &self.key] {
            let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-._".contains(&it);
            let is_name = !matches!(part.as_str(), "" | ".") && !part.starts_with("..");
            if !is_name || !part.bytes().all(is_allowed) {
                let reason = "expected the name and key of a Secret";
                return Err(InvalidField::new(field, part, reason));
            }
        }
        if self.name.ends_with("-pool") && self.key.starts_with("pool-secret") {
            let reason = "a pool's secret cannot be sent to an origin";
            return Err(InvalidField::new(field, &self.name, reason));
        }
        Ok(format!("{SECRETS}/{}", self.path()))
    }

    /// Reverses [`Self::file`]. Any other path gives a reference that validation rejects.
    fn from_file(file: &str) -> Self {
        let path = file.strip_prefix(&format!("{SECRETS}/origins/"));
        let (name, key) = path.and_then(|it| it.split_once('/')).unwrap_or(("", file));
        Self {
            name: name.into(),
            key: key.into(),
        }
    }
}

/// The settings of a policy's origin.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct OriginFields {
    /// URL of the origin's object store or hub, such as http://minio:9000
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), regex(pattern = r"^https?://[^\s@?#]+$"))]
    pub origin_endpoint: Option<String>,

    /// Region of the origin's S3 bucket
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[-_a-zA-Z0-9]{1,64}$"))]
    pub origin_region: Option<String>,

    /// Credentials for the origin's object store, as NAME=VALUE lines
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin_credentials_secret_ref: Option<SecretKey>,

    /// Sends unsigned requests, for a public bucket
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin_anonymous: Option<bool>,

    /// Bearer token for the origin's web server or hub
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin_token_secret_ref: Option<SecretKey>,

    /// Headers for the origin's web server, as "Name: value" lines
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin_headers_secret_ref: Option<SecretKey>,

    /// Hosts to which the origin may redirect: HOST, HOST:PORT or *.DOMAIN
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 16),
        inner(length(max = 260), regex(pattern = r"^(\*\.)?[-._:a-zA-Z0-9\[\]]+$"))
    )]
    pub origin_redirect_hosts: Option<Vec<String>>,

    /// HTTP proxy for the origin, such as http://proxy:3128, or none
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 270), regex(pattern = r"^(none|http://[^\s/@?#]+/?)$"))]
    pub origin_proxy: Option<String>,

    /// Maximum number of concurrent requests from each proxy to the origin. Defaults to 64
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub origin_concurrency: Option<i32>,

    /// How long the origin may send nothing. Defaults to 10s
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = duration(
        "originTimeout",
        "duration(self) > duration('0s') && duration(self) <= duration('1h')",
        "from 1ms to 1h",
    )))]
    pub origin_timeout: Option<String>,

    /// How long after its ttl a value may still be read while the origin is down
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = lifetime("staleIfError")))]
    pub stale_if_error: Option<String>,

    /// Age at which a read checks an object at the origin again, or never. Defaults to 2s in a bucket
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("revalidateAfter")))]
    pub revalidate_after: Option<String>,
}

/// Returns the rules for a policy, which reject fields that do not apply to its origin.
pub(super) fn origin_rules() -> Value {
    rules(&[
        (
            "has(self.origin) || !(has(self.originProxy) || has(self.originConcurrency) \
             || has(self.originTimeout) || has(self.staleIfError) || has(self.revalidateAfter))",
            "originProxy, originConcurrency, originTimeout, staleIfError and revalidateAfter \
             require origin",
        ),
        (
            "has(self.origin) && !self.origin.startsWith('http') || !(has(self.originEndpoint) \
             || has(self.originRegion) || has(self.originCredentialsSecretRef) \
             || has(self.originAnonymous))",
            "originEndpoint, originRegion, originCredentialsSecretRef and originAnonymous require \
             an s3://, gs:// or az:// origin",
        ),
        (
            "has(self.origin) && (self.origin.startsWith('http') || self.origin.startsWith('hf:')) \
             || !(has(self.originTokenSecretRef) || has(self.originHeadersSecretRef) || has(self.originRedirectHosts))",
            "originTokenSecretRef, originHeadersSecretRef and originRedirectHosts require an \
             http:// or https:// origin, or hf://",
        ),
        (
            "!has(self.origin) || !self.origin.startsWith('hf:') || !(has(self.originRegion) \
             || has(self.originCredentialsSecretRef) || has(self.originAnonymous))",
            "an hf:// origin takes no originRegion, originCredentialsSecretRef or originAnonymous",
        ),
        (
            "!(has(self.originCredentialsSecretRef) && has(self.originAnonymous) \
             && self.originAnonymous)",
            "originAnonymous cannot be combined with originCredentialsSecretRef",
        ),
    ])
}

impl OriginFields {
    /// Returns the Secrets, each with the setting that names its file.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = (&'static str, &SecretKey)> {
        let credentials = &self.origin_credentials_secret_ref;
        let all = [
            ("origin-credentials-file", credentials),
            ("origin-token-file", &self.origin_token_secret_ref),
            ("origin-headers-file", &self.origin_headers_secret_ref),
        ];
        all.into_iter()
            .filter_map(|(name, secret)| Some((name, secret.as_ref()?)))
    }

    /// Returns each setting as ` name=value`, after checking it with the proxies' own parser.
    /// Errors name `section`.
    pub(super) fn words(&self, section: &str) -> Result<String, InvalidField> {
        let field = |name: &str| format!("{section}: {name}");
        let time = |name: &str, value: &Option<String>| {
            let format = |it| FieldKind::Lifetime.for_proxy(&field(name), it);
            value.as_deref().map(format).transpose()
        };
        let anonymous = self.origin_anonymous.map(|it| it.to_string());
        let concurrency = self.origin_concurrency.map(|it| it.to_string());
        let timeout = time("origin-timeout", &self.origin_timeout)?;
        let mut all = vec![
            ("origin-endpoint", self.origin_endpoint.clone()),
            ("origin-region", self.origin_region.clone()),
            ("origin-anonymous", anonymous),
            ("origin-proxy", self.origin_proxy.clone()),
            ("origin-concurrency", concurrency),
            ("origin-timeout", timeout),
        ];
        let hosts = self.origin_redirect_hosts.iter().flatten();
        all.extend(hosts.map(|it| ("origin-redirect-host", Some(it.clone()))));
        for (name, secret) in self.secrets() {
            all.push((name, Some(secret.file(&field(name))?)));
        }
        let mut settings = OriginSettings::default();
        for (name, value) in all {
            let Some(value) = value else { continue };
            let invalid = |error| InvalidField::new(&field(name), &redact_url(&value), error);
            settings.set(name, &value).map_err(invalid)?;
        }
        let mut words = settings.to_string();
        if let Some(stale) = time("stale-if-error", &self.stale_if_error)? {
            words += &format!(" stale-if-error={stale}");
        }
        if let Some(age) = &self.revalidate_after {
            let age = FieldKind::Delay.for_proxy(&field("revalidate-after"), age)?;
            words += &format!(" revalidate-after={age}");
        }
        Ok(words)
    }

    /// Parses the settings in a line of a policy file.
    pub(super) fn from_line(line: &str) -> Self {
        let all = |name: &'static str| {
            let words = line.split_whitespace().skip(1);
            words.filter_map(move |it| it.strip_prefix(name)?.strip_prefix('='))
        };
        let text = |name| all(name).next().map(str::to_owned);
        let secret = |name| all(name).next().map(SecretKey::from_file);
        let hosts = all("origin-redirect-host").flat_map(|it| it.split(','));
        let hosts: Vec<_> = hosts.map(str::to_owned).collect();
        let is_true = |it: String| matches!(&*it.to_ascii_lowercase(), "true" | "yes");
        Self {
            origin_endpoint: text("origin-endpoint"),
            origin_region: text("origin-region"),
            origin_credentials_secret_ref: secret("origin-credentials-file"),
            origin_anonymous: text("origin-anonymous").map(is_true),
            origin_token_secret_ref: secret("origin-token-file"),
            origin_headers_secret_ref: secret("origin-headers-file"),
            origin_redirect_hosts: (!hosts.is_empty()).then_some(hosts),
            origin_proxy: text("origin-proxy"),
            // Validation rejects 0.
            origin_concurrency: text("origin-concurrency").map(|it| it.parse().unwrap_or(0)),
            origin_timeout: text("origin-timeout"),
            stale_if_error: text("stale-if-error"),
            revalidate_after: text("revalidate-after"),
        }
    }
}
