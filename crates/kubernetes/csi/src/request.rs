//! Parses the kubelet's request for a volume. A tenant chooses its attributes and its Secret.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use infinicache_client::{Name, Repository};
use serde::{Deserialize, Serialize};

use crate::{failure::Failure, messages::PublishRequest};

/// The prefixes of the attributes that Kubernetes adds.
const SYSTEM_PREFIXES: [&str; 2] = ["csi.storage.k8s.io/", "storage.kubernetes.io/"];

/// The limit on an attribute. Matching takes the product of its length, a name's, and the number of files.
const MAX_ATTRIBUTE_BYTES: usize = 4096;

/// A valid request.
// Not `Debug`: it has credentials.
#[derive(PartialEq, Eq)]
pub(crate) struct VolumeRequest {
    pub(crate) target: PathBuf,
    pub(crate) selection: Selection,
    pub(crate) pod: PodName,
    pub(crate) login: Login,
}

/// The files that a volume asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub(crate) source: String,
    pub(crate) include: Vec<String>,
    pub(crate) exclude: Vec<String>,
}

/// The pod that gets a volume. The kubelet overwrites any attribute that claims otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodName {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
}

/// The entries of the Secret that apply to the source. Those that name files are never read.
#[derive(PartialEq, Eq)]
pub(crate) struct Login {
    /// The URL of the cache's port, for which nobody has vouched yet.
    pub(crate) address: String,
    pub(crate) access_key: Option<(String, String)>,
    pub(crate) hub_token: Option<String>,
    /// CA certificates, in PEM format.
    pub(crate) authorities: Option<String>,
}

impl VolumeRequest {
    /// Parses `request`, whose target must be below the kubelet's directory `pods`.
    pub(crate) fn parse(request: &PublishRequest, pods: &Path) -> Result<Self, Failure> {
        let target = parse_target(&request.volume_id, &request.target_path, pods)?;
        let capability = request.capability.as_ref();
        if capability.is_none_or(|capability| capability.mount.is_none()) {
            let text = "a model is a directory: the volume's mode must be Filesystem";
            return Err(Failure::Invalid(text.into()));
        }
        let selection = Selection::parse(&request.context)?;
        Ok(Self {
            target,
            pod: PodName::parse(&request.context)?,
            login: Login::parse(&request.secrets, selection.repository().is_some())?,
            selection,
        })
    }
}

/// Checks the arguments that both calls for a volume have, and returns the target.
pub(crate) fn parse_target(volume_id: &str, target: &str, pods: &Path) -> Result<PathBuf, Failure> {
    if volume_id.is_empty() {
        return Err(Failure::Invalid("the volume has no ID".into()));
    }
    let below = Path::new(target)
        .strip_prefix(pods)
        .unwrap_or(Path::new(""));
    let is_name = |part| matches!(part, Component::Normal(_));
    if below.file_name().is_none() || !below.components().all(is_name) {
        return Err(Failure::Invalid(format!(
            "the path {target:?} is not below {pods:?}: correct the chart's volumes.kubeletDir"
        )));
    }
    Ok(pods.join(PathBuf::from_iter(below)))
}

impl Selection {
    fn parse(context: &BTreeMap<String, String>) -> Result<Self, Failure> {
        let mut selection = Self::default();
        for (key, value) in context {
            if SYSTEM_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) {
                continue;
            }
            if value.len() > MAX_ATTRIBUTE_BYTES {
                let text = format!("the attribute {key:?} has over {MAX_ATTRIBUTE_BYTES} bytes");
                return Err(Failure::Invalid(text));
            }
            let patterns = value.split([',', '\n']).filter_map(clean);
            match &*key.to_ascii_lowercase() {
                "source" => selection.source = clean(value).unwrap_or_default(),
                "include" => selection.include.extend(patterns),
                "exclude" => selection.exclude.extend(patterns),
                _ => {
                    return Err(Failure::Invalid(format!(
                        "unknown attribute {key:?}: volumeAttributes takes source, include and exclude"
                    )));
                }
            }
        }
        match Name::parse(&selection.source) {
            Ok(Name::Repository(_)) => Ok(selection),
            Ok(name) if name.object().is_some() => Ok(selection),
            _ => Err(Failure::Invalid(format!(
                "the attribute source is {:?}: expected hf://OWNER/NAME[@REVISION][/PATH] or s3://BUCKET[/PREFIX]",
                selection.source
            ))),
        }
    }

    /// Returns the hub's repository that the source names, or `None` for a bucket.
    pub(crate) fn repository(&self) -> Option<Repository> {
        match Name::parse(&self.source) {
            Ok(Name::Repository(repository)) => Some(repository),
            _ => None,
        }
    }
}

impl PodName {
    fn parse(context: &BTreeMap<String, String>) -> Result<Self, Failure> {
        let field = |name: &str| {
            let value = context.get(&format!("csi.storage.k8s.io/pod.{name}"));
            let text = "the kubelet has not named the pod: the CSIDriver must have podInfoOnMount";
            value.cloned().ok_or_else(|| Failure::Invalid(text.into()))
        };
        Ok(Self {
            namespace: field("namespace")?,
            name: field("name")?,
            uid: field("uid")?,
        })
    }
}

impl Login {
    fn parse(secret: &BTreeMap<String, String>, is_for_hub: bool) -> Result<Self, Failure> {
        let entry = |key: &str| clean(secret.get(key)?);
        let (keys, needed) = if is_for_hub {
            (
                ["INFINICACHE_MIRROR_URL", "HF_ENDPOINT"],
                "a HuggingFace mirror",
            )
        } else {
            (["INFINICACHE_SERVERS", "AWS_ENDPOINT_URL"], "buckets")
        };
        let address = keys.into_iter().find_map(entry).ok_or_else(|| {
            let mut text = format!(
                "the volume has no Secret with {}: set nodePublishSecretRef to NAME-library-env of a Cache with \
                 {needed}, or copy that entry to your own",
                keys[0]
            );
            if !is_for_hub {
                text += "; a hub's model needs hf:// before its name";
            }
            Failure::Invalid(text)
        })?;
        let access_key = ["INFINICACHE", "AWS"].into_iter().find_map(|prefix| {
            let id = entry(&format!("{prefix}_ACCESS_KEY_ID"));
            id.zip(entry(&format!("{prefix}_SECRET_ACCESS_KEY")))
        });
        Ok(Self {
            address,
            access_key,
            hub_token: entry("HF_TOKEN"),
            authorities: entry("ca.crt"),
        })
    }
}

/// Removes the byte order mark and the line ends that a value from a file may have. Returns `None` if it is blank.
fn clean(value: &str) -> Option<String> {
    let value = value.trim_start_matches('\u{feff}').trim();
    (!value.is_empty()).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
        entries.iter().map(owned).collect()
    }

    #[test]
    fn values_from_files_read_like_clean_ones() {
        let attributes = map(&[
            ("Source", "\u{feff}HF://acme/tiny\r\n"),
            ("include", "*.json, *.txt\r\n*.safetensors\r\n"),
            ("csi.storage.k8s.io/ephemeral", "true"),
        ]);
        let selection = Selection::parse(&attributes).unwrap();
        assert_eq!(selection.repository().unwrap().id, "acme/tiny");
        assert_eq!(selection.include, ["*.json", "*.txt", "*.safetensors"]);

        let secret = map(&[
            ("HF_ENDPOINT", "http://a:1\n"),
            ("HF_TOKEN", "\u{feff}hf_a\r\n"),
        ]);
        let login = Login::parse(&secret, true).unwrap();
        assert_eq!(login.address, "http://a:1");
        assert_eq!(login.hub_token.as_deref(), Some("hf_a"));
    }

    #[test]
    fn halves_of_different_keys_do_not_mix() {
        let secret = map(&[
            ("INFINICACHE_SERVERS", "http://a:1"),
            ("INFINICACHE_ACCESS_KEY_ID", "ours"),
            ("AWS_SECRET_ACCESS_KEY", "theirs"),
        ]);
        assert_eq!(Login::parse(&secret, false).unwrap().access_key, None);
    }

    #[test]
    fn targets_stay_below_the_pods() {
        let parse = |target| parse_target("id", target, Path::new("/kubelet/pods")).ok();
        assert_eq!(
            parse("/kubelet/pods/a//b/"),
            Some("/kubelet/pods/a/b".into())
        );
        for target in [
            "",
            "a",
            "/etc",
            "/kubelet/pods",
            "/kubelet/pods2/a",
            "/kubelet/pods/../a",
        ] {
            assert_eq!(parse(target), None, "{target}");
        }
    }
}
