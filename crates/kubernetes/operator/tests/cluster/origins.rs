//! Tests the origin settings of policies, and the Secrets that they mount.

use infinicache_operator::{kinds::Kind, resource::tiers::PrefixPolicy};
use serde_json::{Value, json};

use crate::{
    api::admission::admitted,
    world::{World, key},
};

const WEB: &str = "https://hub.example/{key}?v=1";
const STORE: &str = "s3://data/{key}";

fn policy(origin: Option<&str>, mut fields: Value) -> Value {
    fields["prefix"] = json!("a/");
    if let Some(origin) = origin {
        fields["origin"] = json!(origin);
    }
    fields
}

#[tokio::test(start_paused = true)]
async fn settings_reach_the_proxies_and_each_key_is_mounted_once() {
    let secret = |key| json!({ "name": "keys", "key": key });
    let policies = json!([
        {
            "prefix": "a/", "origin": STORE, "originEndpoint": "http://minio:9000",
            "originRegion": "eu-1", "originCredentialsSecretRef": secret("minio"),
            "originProxy": "none", "originConcurrency": 8, "originTimeout": "30s",
            "staleIfError": "1h",
        },
        {
            "prefix": "b/", "origin": WEB, "originTokenSecretRef": secret("token"),
            "originHeadersSecretRef": secret("headers"),
            "originRedirectHosts": ["*.cdn.example", "[::1]:8"],
        },
        { "prefix": "c/", "origin": WEB, "originTokenSecretRef": secret("token") },
        { "prefix": "d/", "origin": STORE, "originAnonymous": true },
    ]);
    let world = World::new();
    let code = json!({ "data": 2, "parity": 1 });
    let spec = json!({ "code": code, "nodes": { "max": 3 }, "policies": policies });
    world.write("media", spec);
    world.run("media", 3, 1).await;
    let [_, _, message] = world.condition("media", "Stalled").unwrap();
    assert!(message.contains("keys"), "{message}");
    let data = json!({ "minio": "eA==", "token": "eA==", "headers": "eA==" });
    let keys = json!({ "metadata": { "name": "keys" }, "data": data });
    world.api.state().store.add(key(Kind::SECRET, "keys"), keys);
    world.settle("media").await;

    let pod = &world.object(Kind::DEPLOYMENT, "media-proxy").unwrap()["spec"]["template"];
    let text = &pod["metadata"]["annotations"]["infinicache.io/policies"];
    let lines: Vec<_> = text.as_str().unwrap().lines().collect();
    assert_eq!(
        lines[0],
        "a/* origin=s3://data/{key} origin-endpoint=http://minio:9000 origin-region=eu-1 \
         origin-credentials-file=/etc/infinicache/secret/origins/keys/minio origin-proxy=none \
         origin-concurrency=8 origin-timeout=30s stale-if-error=1h"
    );
    let parsed: Vec<_> = lines.into_iter().map(PrefixPolicy::from_line).collect();
    assert_eq!(json!(parsed), policies);
    let sources = pod["spec"]["volumes"][0]["projected"]["sources"].as_array();
    let secrets = sources.unwrap().iter().map(|it| &it["secret"]);
    let mounted = secrets.filter(|it| it["name"] == "keys");
    assert_eq!(
        mounted.map(|it| it["items"].clone()).collect::<Vec<_>>(),
        ["headers", "minio", "token"]
            .map(|key| json!([{ "key": key, "path": format!("origins/keys/{key}") }]))
    );
}

#[test]
fn fields_cannot_name_a_path_or_add_a_setting() {
    let token = |name, key| json!({ "originTokenSecretRef": { "name": name, "key": key } });
    let mut cases = vec![
        policy(Some("file:///etc/{key}"), json!({})),
        policy(Some(WEB), token("..", "password")),
        policy(Some(WEB), token("keys", "../../password")),
        policy(Some(WEB), token("keys", "")),
        policy(Some(WEB), token("media-pool", "pool-secret")),
        policy(Some(WEB), json!({ "originProxy": "http://me:hidden@p" })),
        json!(PrefixPolicy::from_line("a* origin-token-file=/etc/a")),
    ];
    // In the schema's patterns, `\s` matches only ASCII.
    for space in [' ', '\n', '\u{B}', '\u{85}', '\u{A0}', '\u{2028}'] {
        let with = |value: &str| format!("{value}{space}origin-token-file=/etc/a");
        for (field, value) in [
            ("prefix", json!(with("a*"))),
            ("origin", json!(with(WEB))),
            ("class", json!(with("disk"))),
            ("originEndpoint", json!(with("http://e/"))),
            ("originRegion", json!(with("eu"))),
            ("originProxy", json!(with("none"))),
            ("originTimeout", json!(with("1s"))),
            ("staleIfError", json!(with("1s"))),
            ("originRedirectHosts", json!([with("cdn")])),
        ] {
            let mut case = policy(Some(WEB), json!({}));
            case[field] = value;
            cases.push(case);
        }
    }
    for case in cases {
        let policy: PrefixPolicy = serde_json::from_value(case.clone()).unwrap();
        let error = policy.line().expect_err(&case.to_string());
        assert!(!error.to_string().contains("hidden"));
    }
}

#[test]
fn settings_that_do_not_apply_are_rejected_on_admission() {
    let secret = json!({ "name": "keys", "key": "a" });
    let both = json!({ "originAnonymous": true, "originCredentialsSecretRef": secret });
    for (origin, fields, expected) in [
        (None, json!({ "staleIfError": "1h" }), "require origin"),
        (None, json!({ "originRegion": "eu" }), "an s3://"),
        (Some(WEB), json!({ "originRegion": "eu" }), "an s3://"),
        (
            Some(STORE),
            json!({ "originTokenSecretRef": secret }),
            "an http://",
        ),
        (Some(STORE), both, "cannot be combined"),
        (Some(WEB), json!({ "originTimeout": "2h" }), "1ms to 1h"),
        (Some(WEB), json!({ "originConcurrency": 0 }), "equal to 1"),
    ] {
        let spec = json!({ "policies": [policy(origin, fields)] });
        let cache = json!({ "metadata": { "name": "media" }, "spec": spec });
        let error = format!("{:?}", admitted("caches", cache).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
}
