//! The command-line flags of the mirrors.

use std::{fmt, str::FromStr, time::Duration};

use clap::Args;
use infinicache_daemon::{parse_duration, units::format_duration};
use infinicache_origin::{HostPattern, OriginSettings};
use url::Url;

const DEFAULT_PORT: u16 = 9001;
const PUBLIC_HUB: &str = "https://huggingface.co";
const DOCKER_HUB: &str = "registry-1.docker.io";

/// The longest time for which an upstream's permission is remembered.
const MAX_AUTH_TTL: Duration = Duration::from_secs(3600);

/// The hosts to which public upstreams send clients for downloads and tokens.
const PUBLIC_HOSTS: [(&str, &[&str]); 5] = [
    ("huggingface.co", &["*.huggingface.co", "*.hf.co"]),
    (
        DOCKER_HUB,
        &["*.docker.io", "*.docker.com", "*.r2.cloudflarestorage.com"],
    ),
    ("ghcr.io", &["pkg-containers.githubusercontent.com"]),
    ("quay.io", &["*.quay.io"]),
    (
        "registry.k8s.io",
        &[
            "*.registry.k8s.io",
            "*.pkg.dev",
            "*.amazonaws.com",
            "*.cloudfront.net",
            "storage.googleapis.com",
        ],
    ),
];

/// Options for the mirrors.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct MirrorOptions {
    /// Mirror a model hub or a container registry: huggingface[=URL] or oci=URL, optionally followed by ,SETTING=VALUE. Repeat it for more
    #[arg(
        long = "mirror",
        env = "INFINICACHE_MIRRORS",
        value_name = "MIRROR",
        value_delimiter = '\n'
    )]
    pub mirrors: Vec<MirrorSpec>,

    /// Port of the mirrors; it is opened only if there is a mirror
    #[arg(long, env = "INFINICACHE_MIRROR_PORT", default_value_t = DEFAULT_PORT, value_name = "PORT")]
    pub mirror_port: u16,

    /// How long the cache may be silent before a mirror streams from its upstream instead
    #[arg(long, env = "INFINICACHE_MIRROR_CACHE_TIMEOUT", default_value = "4s", value_name = "TIME", value_parser = parse_cache_timeout)]
    pub mirror_cache_timeout: Duration,
}

fn parse_cache_timeout(text: &str) -> Result<Duration, SpecError> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3600);
    let timeout = parse_duration(text.trim()).ok();
    let timeout = timeout.filter(|it| allowed.contains(it));
    timeout.ok_or_else(|| invalid("expected a duration from 100ms to 1h, such as 4s"))
}

impl Default for MirrorOptions {
    fn default() -> Self {
        Self {
            mirrors: Vec::new(),
            mirror_port: DEFAULT_PORT,
            mirror_cache_timeout: Duration::from_secs(4),
        }
    }
}

impl MirrorOptions {
    /// Returns whether there is a mirror, so that the port should be opened.
    pub fn is_enabled(&self) -> bool {
        !self.mirrors.is_empty()
    }

    /// Checks that every request can select its mirror.
    ///
    /// # Errors
    ///
    /// Fails if there are two hubs, or two registries with the same namespace.
    pub fn check(&self) -> Result<(), SpecError> {
        for (at, spec) in self.mirrors.iter().enumerate() {
            let mut earlier = self.mirrors[..at].iter().filter(|it| it.kind == spec.kind);
            match spec.kind {
                MirrorKind::HuggingFace if earlier.next().is_some() => {
                    return Err(invalid("--mirror huggingface can be given only once"));
                }
                MirrorKind::Oci if earlier.any(|it| it.namespace == spec.namespace) => {
                    return Err(invalid(format!(
                        "two mirrors have the namespace {}: set namespace=NAME for one of them",
                        spec.namespace
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the environment variables that pass these options to another process.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let mirrors = Vec::from_iter(self.mirrors.iter().map(ToString::to_string));
        let variables = [
            ("INFINICACHE_MIRRORS", mirrors.join("\n")),
            ("INFINICACHE_MIRROR_PORT", self.mirror_port.to_string()),
            (
                "INFINICACHE_MIRROR_CACHE_TIMEOUT",
                format_duration(self.mirror_cache_timeout),
            ),
        ];
        self.is_enabled().then_some(variables).into_iter().flatten()
    }
}

/// The protocol of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorKind {
    /// A Hugging Face hub.
    HuggingFace,
    /// An OCI registry.
    Oci,
}

/// An error in the description of a mirror. It never repeats a URL, which may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SpecError(String);

fn invalid(message: impl Into<String>) -> SpecError {
    SpecError(message.into())
}

/// One mirror: `huggingface[=URL]` or `oci=URL`, followed by any number of `,SETTING=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSpec {
    text: String,
    pub(crate) kind: MirrorKind,
    pub(crate) url: Url,
    /// The registry's name in image references.
    pub(crate) namespace: String,
    /// How long a branch or tag is served without asking the upstream.
    pub(crate) ttl: Duration,
    /// How long the upstream's permission is remembered.
    pub(crate) auth_ttl: Duration,
    pub(crate) settings: OriginSettings,
}

impl MirrorSpec {
    /// Returns the protocol.
    pub fn kind(&self) -> MirrorKind {
        self.kind
    }

    /// Returns the upstream's URL, without a slash at the end.
    pub fn upstream(&self) -> &str {
        self.url.as_str().trim_end_matches('/')
    }

    /// Returns whether the upstream is Docker Hub, whose official images are under `library/`.
    pub(crate) fn is_docker_hub(&self) -> bool {
        self.url.authority() == DOCKER_HUB
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), SpecError> {
        let duration = || {
            let expected = |_| invalid(format!("{name}: expected a duration such as 30s"));
            parse_duration(value).map_err(expected)
        };
        match name {
            "ttl" => self.ttl = duration()?,
            "auth-ttl" if duration()? > MAX_AUTH_TTL => {
                return Err(invalid("auth-ttl must be at most 1h"));
            }
            "auth-ttl" => self.auth_ttl = duration()?,
            "namespace" if self.kind == MirrorKind::Oci => {
                if value.starts_with('*') || value.parse::<HostPattern>().is_err() {
                    return Err(invalid("namespace: expected a name such as docker.io"));
                }
                self.namespace = value.to_ascii_lowercase();
            }
            "origin-redirect-host" | "origin-proxy" | "origin-concurrency" | "origin-timeout" => {
                let set = self.settings.set(name, value);
                set.map_err(|error| invalid(format!("{name}: {error}")))?;
            }
            _ => {
                return Err(invalid(
                    "unknown setting: expected ttl, auth-ttl, namespace (for oci), \
                     origin-redirect-host, origin-proxy, origin-concurrency or origin-timeout",
                ));
            }
        }
        Ok(())
    }
}

fn parse_url(text: &str, kind: MirrorKind) -> Result<Url, SpecError> {
    let url = Url::parse(text).ok();
    let url = url.filter(|it| matches!(it.scheme(), "http" | "https"));
    let mut url =
        url.ok_or_else(|| invalid("expected a URL that starts with https:// or http://"))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(invalid(
            "the URL must not contain credentials: each client sends its own",
        ));
    } else if url.query().is_some() || url.fragment().is_some() {
        return Err(invalid("the URL must not have a query or a fragment"));
    }
    let mut path = url.path().trim_end_matches('/').to_owned();
    if kind == MirrorKind::Oci {
        path.truncate(path.strip_suffix("/v2").unwrap_or(&path).len());
        // These names do not serve the registry's API themselves.
        if matches!(url.authority(), "docker.io" | "index.docker.io") {
            let _ = url.set_host(Some(DOCKER_HUB));
        }
    }
    url.set_path(&path);
    Ok(url)
}

impl FromStr for MirrorSpec {
    type Err = SpecError;

    fn from_str(text: &str) -> Result<Self, SpecError> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.contains(char::is_control) {
            return Err(invalid("expected one mirror on one line"));
        }
        let mut parts = text.split(',').map(str::trim);
        let first = parts.next().unwrap_or_default();
        let (kind, url) = match first.split_once('=') {
            None if first == "huggingface" => (MirrorKind::HuggingFace, PUBLIC_HUB),
            Some(("huggingface", url)) => (MirrorKind::HuggingFace, url),
            Some(("oci", url)) => (MirrorKind::Oci, url),
            _ => return Err(invalid("expected huggingface, huggingface=URL or oci=URL")),
        };
        let url = parse_url(url, kind)?;
        let public = PUBLIC_HOSTS.iter().filter(|it| it.0 == url.authority());
        let hosts = public.flat_map(|it| it.1).filter_map(|it| it.parse().ok());
        let mut spec = Self {
            text: text.to_owned(),
            kind,
            namespace: match url.authority() {
                DOCKER_HUB => "docker.io".to_owned(),
                authority => authority.to_owned(),
            },
            ttl: Duration::from_secs(10),
            auth_ttl: Duration::from_secs(60),
            settings: OriginSettings {
                redirect_hosts: hosts.collect(),
                ..OriginSettings::default()
            },
            url,
        };
        for part in parts {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            spec.set(name, value)?;
        }
        Ok(spec)
    }
}

/// Formats the text that was parsed.
impl fmt::Display for MirrorSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(specs: &[&str]) -> MirrorOptions {
        MirrorOptions {
            mirrors: specs.iter().map(|it| it.parse().unwrap()).collect(),
            ..MirrorOptions::default()
        }
    }

    #[test]
    fn specs_name_an_upstream_and_its_namespace() {
        for (text, upstream, namespace, hosts) in [
            ("huggingface\r", PUBLIC_HUB, "huggingface.co", 2),
            ("huggingface=http://h:1/a/,ttl=0s", "http://h:1/a", "h:1", 0),
            (
                "oci=https://docker.io",
                "https://registry-1.docker.io",
                "docker.io",
                3,
            ),
            (
                "oci=https://r/v2/,namespace=Quay.io",
                "https://r",
                "quay.io",
                0,
            ),
            (
                "oci=https://ghcr.io,origin-redirect-host=a",
                "https://ghcr.io",
                "ghcr.io",
                2,
            ),
        ] {
            let spec: MirrorSpec = text.parse().unwrap();
            assert_eq!((spec.upstream(), &*spec.namespace), (upstream, namespace));
            assert_eq!(spec.settings.redirect_hosts.len(), hosts, "{text}");
            assert_eq!(spec.to_string().parse(), Ok(spec));
        }
    }

    #[test]
    fn invalid_specs_are_rejected_without_their_secrets() {
        for text in [
            "",
            "oci",
            "npm=https://r",
            "oci=r.example",
            "oci=ftp://r",
            "oci=https://user:secret@r",
            "oci=https://r?token=secret",
            "oci=https://r,token=secret",
            "oci=https://r,ttl=soon",
            "oci=https://r,auth-ttl=2h",
            "oci=https://r,namespace=a/b",
            "huggingface,namespace=a",
            "huggingface\noci=https://r",
        ] {
            let error = text.parse::<MirrorSpec>().unwrap_err();
            assert!(!error.to_string().contains("secret"), "{text}");
        }
    }

    #[test]
    fn mirrors_must_be_distinguishable() {
        let distinct = options(&["huggingface", "oci=http://a", "oci=http://b"]);
        assert_eq!(distinct.check(), Ok(()));
        assert_eq!(distinct.environment().next().unwrap().1.lines().count(), 3);
        assert!(
            options(&["huggingface", "huggingface=http://a"])
                .check()
                .is_err()
        );
        assert!(
            options(&["oci=http://a", "oci=http://b,namespace=a"])
                .check()
                .is_err()
        );
        assert_eq!(options(&[]).environment().count(), 0);
    }
}
