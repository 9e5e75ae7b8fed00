//! Removes credentials from what goes into an archive.
//!
//! No list of secret names can be complete, so a value is kept only if it is known to be harmless.

use serde_json::Value;

const REDACTED: &str = "REDACTED";

/// Returns `text` without the user, the password and the query of each URL.
pub(super) fn urls(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        result += before;
        result += "://";
        let end = after.find(|letter: char| letter.is_whitespace() || letter == '"');
        let word = &after[..end.unwrap_or(after.len())];
        // A list of URLs has no spaces. Without a comma, what looks like the next scheme may be a part of the password.
        let url = match word.split_once("://") {
            Some((first, _)) if first.contains(',') || !has_password(first) => first,
            _ => word,
        };
        let start = start_of_host(url);
        if start > 0 {
            result += REDACTED;
            result += "@";
        }
        if let Some((address, _)) = url[start..].split_once('?') {
            result += &format!("{address}?{REDACTED}");
            // A backslash belongs to an escaped quote that follows.
            rest = &after[word.trim_end_matches('\\').len()..];
        } else {
            result += &url[start..];
            rest = &after[url.len()..];
        }
    }
    result + rest
}

/// Returns the offset of the host in a URL without its scheme.
fn start_of_host(url: &str) -> usize {
    // A password may have a slash that was not escaped. In a path, `@` usually starts a revision or a digest.
    let searched = if has_password(url) {
        url
    } else {
        authority(url)
    };
    searched.rfind('@').map_or(0, |at| at + 1)
}

/// Returns whether a URL without its scheme has a colon before its path that is no part of an address with a port.
fn has_password(url: &str) -> bool {
    let authority = authority(url);
    let ipv6 = authority
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'));
    let rest = ipv6.map_or(authority, |(_, port)| port);
    rest.split_once(':')
        .is_some_and(|(_, end)| end.parse::<u16>().is_err())
}

fn authority(url: &str) -> &str {
    url.split('/').next().unwrap_or_default()
}

/// Returns `value` if the variable `name` is a setting, and not a credential.
pub(super) fn variable<'a>(name: &str, value: &'a str) -> &'a str {
    let is_credential = ["SECRET", "PASSWORD", "TOKEN", "KEY", "HEADER"]
        .iter()
        .any(|word| name.contains(word));
    let is_setting = name.starts_with("INFINICACHE_") && !is_credential;
    let is_location = ["_FILE", "_ENDPOINT", "_ENDPOINT_URL", "_REGION"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    if is_setting || is_location {
        value
    } else {
        REDACTED
    }
}

/// Removes the parts of a Kubernetes object in which its owner can write a credential.
pub(super) fn object(value: &mut Value) {
    let fields = match value {
        Value::Array(items) => return items.iter_mut().for_each(object),
        Value::Object(fields) => fields,
        _ => return,
    };
    fields.remove("managedFields");
    let text = |name| {
        fields
            .get(name)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let name = text("name");
    let image = text("image");
    let is_our_container = image
        .rsplit('/')
        .next()
        .is_some_and(|it| it.starts_with("infinicache"));
    for (key, field) in fields {
        match (key.as_str(), &mut *field) {
            // A variable, or the header of a probe.
            ("value", Value::String(text)) => *text = variable(&name, text).to_owned(),
            ("args", Value::Array(words)) if is_our_container => arguments(words),
            ("args" | "command", Value::Array(_)) | ("volumeAttributes", _) => {
                *field = REDACTED.into();
            }
            // `kubectl apply` keeps a copy of the whole object in one of them.
            ("annotations", Value::Object(annotations)) => annotations.retain(|name, _| {
                let domain = name.split('/').next().unwrap_or_default();
                domain.ends_with("infinicache.io") || domain.ends_with("knative.dev")
            }),
            _ => object(field),
        }
    }
}

/// Removes the value of `--secret`, which is the only flag of ours that takes a credential.
fn arguments(words: &mut [Value]) {
    let mut follows_flag = false;
    for word in words {
        let text = word.as_str().unwrap_or_default();
        let is_secret = follows_flag || text.starts_with("--secret=");
        follows_flag = text == "--secret";
        if is_secret {
            *word = REDACTED.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_models_and_images_stay() {
        let text =
            "hf://acme/tiny@main oci://host:5000/app@sha256:12 http://[::1]:80/a, s3://b/c \"://";
        assert_eq!(urls(text), text);
    }

    #[test]
    fn password_may_look_like_a_port_or_a_scheme() {
        for password in ["secret://", "secret:1/", "a@secret://b"] {
            let redacted = urls(&format!("redis://user:{password}@host:1/0"));
            assert_eq!(redacted, "redis://REDACTED@host:1/0");
        }
    }

    proptest! {
        #[test]
        fn urls_lose_their_credentials(
            before in "([a-z=\" ]{0,5}|http://a,|redis://a:1/2,)",
            user in "[a-z]{0,3}:",
            password in "[a-z0-9@:+=%]{0,4}planted[a-z0-9/@:+=?]{0,4}",
            query in "[a-z=&,@/:]{0,8}",
            after in "[a-z\"\n ]{0,5}",
        ) {
            for url in [
                format!("redis://{user}{password}@host:1/0"),
                "https://planted@host/a".to_owned(),
                format!("https://host/a?{query}signature=planted"),
            ] {
                let redacted = urls(&format!("{before}{url} {after}"));
                prop_assert!(!redacted.contains("planted") && redacted.contains("host"), "{redacted}");
                prop_assert!(redacted.starts_with(&before) && redacted.ends_with(&after));
            }
        }

        #[test]
        fn any_text_is_accepted(text in "[:/@?\\\\\"é a1]{0,30}") {
            urls(&text);
        }
    }

    #[test]
    fn pod_keeps_only_its_settings() {
        let variable = |name, value| json!({ "name": name, "value": value });
        let mut pod = json!({
            "metadata": { "annotations": {
                "kubectl.kubernetes.io/last-applied-configuration": "planted",
                "infinicache.io/max-nodes": "kept",
            }},
            "spec": { "containers": [
                {
                    "image": "registry/infinicache-proxy:1",
                    "args": ["--secret", "planted", "--peers=kept", "--secret=planted"],
                    "env": [
                        variable("INFINICACHE_SECRET", "planted"),
                        variable("ANY_OTHER", "planted"),
                        variable("INFINICACHE_PARITY", "kept"),
                        variable("INFINICACHE_SECRET_FILE", "kept"),
                    ],
                    "livenessProbe": { "exec": { "command": ["planted"] } },
                },
                { "image": "infinicache/sidecar", "args": ["planted"] },
            ]},
        });
        object(&mut pod);
        let text = pod.to_string();
        assert!(!text.contains("planted"), "{text}");
        assert_eq!(text.matches("kept").count(), 4, "{text}");
    }
}
