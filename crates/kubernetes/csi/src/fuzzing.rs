//! Properties of the parsers, for the seeded tests and the fuzz target.

use std::path::{Component, Path};

use tonic::Status;

use crate::{
    caches::service_of,
    messages::{PublishRequest, VolumeCapability},
    request::VolumeRequest,
};

/// Treats the first line of `text` as a target. Each other is `KEY=VALUE`: an entry of the Secret if the key starts
/// with a capital letter, and otherwise an attribute.
///
/// # Panics
///
/// Panics if a property does not hold.
pub fn check(text: &str) {
    let mut lines = text.lines();
    let mut request = PublishRequest {
        volume_id: "id".into(),
        target_path: lines.next().unwrap_or_default().into(),
        capability: Some(VolumeCapability { mount: Some(()) }),
        ..PublishRequest::default()
    };
    for field in ["name", "namespace", "uid"] {
        let key = format!("csi.storage.k8s.io/pod.{field}");
        request.context.insert(key, field.into());
    }
    for (key, value) in lines.filter_map(|line| line.split_once('=')) {
        let entries = if key.starts_with(char::is_uppercase) {
            &mut request.secrets
        } else {
            &mut request.context
        };
        entries.insert(key.into(), value.into());
    }
    match VolumeRequest::parse(&request, Path::new("/pods")) {
        Ok(volume) => {
            assert!(volume.target.parent().unwrap().starts_with("/pods"));
            assert!(
                volume
                    .target
                    .components()
                    .all(|part| part != Component::ParentDir)
            );
            // These become segments of a path in the Kubernetes API.
            if let Some((name, namespace)) = service_of(&volume.login.address, "own") {
                let is_safe = |it: char| it.is_ascii_alphanumeric() || it == '-';
                assert!(name.chars().chain(namespace.chars()).all(is_safe));
                assert!(!name.is_empty() && !namespace.is_empty());
            }
        }
        Err(failure) => assert!(!Status::from(failure).message().contains(char::is_control)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn requests_are_refused_or_safe(
            target in "/pods(/(a|a|a|\\.\\.|\\.|)){0,3}",
            source in "(hf://|s3://|)[ab/@.%\t]{1,5}",
            address in "https?://[aA%.-]{0,2}\\.[b/.]{0,2}\\.svc(:9001|\\.x|@a|)",
        ) {
            super::check(&format!(
                "{target}\nsource={source}\nINFINICACHE_SERVERS={address}\nHF_ENDPOINT={address}"
            ));
        }
    }
}
