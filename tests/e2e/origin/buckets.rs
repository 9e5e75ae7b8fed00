//! Tests the attributes and listings of origins, on MinIO and a directory.

use std::{fs, slice, time::Duration};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_remote::{Found, LeaderClient, ProxyOptions, ProxySet};
use infinicache_wire::{
    Attributes,
    control::Located,
    listing::{ListEntry, ListRequest},
};
use redis::AsyncCommands;
use rustix::process::Signal;

use super::pages::until_metric;
use crate::{
    cluster::{Cluster, until},
    minio::Minio,
    processes::kill,
    replicas::roles,
    scratch::Scratch,
};

/// Returns a client that follows the leader.
pub(super) async fn leader_client(cluster: &Cluster) -> LeaderClient {
    let (addresses, options) = (vec![cluster.address().into()], ProxyOptions::default());
    let wait = Duration::from_secs(60);
    let proxies = ProxySet::connect_with_failover(addresses, options, None, 64 << 20, wait);
    proxies.await.unwrap().all()[0].clone()
}

/// Looks up a key without reading any of it.
pub(super) async fn head(client: &LeaderClient, key: &str) -> Option<Located> {
    let key = Bytes::from(key.to_owned());
    let mut found = client.look_up(slice::from_ref(&key), &(0..0), true).await;
    found.remove(0).unwrap().map(|found| match found {
        Found::Located(value) => value.located().clone(),
        Found::Value(_) => panic!("a location was requested"),
    })
}

async fn attributes(client: &LeaderClient, key: &str) -> Attributes {
    head(client, key).await.unwrap().attributes.unwrap()
}

async fn get(cluster: &Cluster, key: &str) -> Option<String> {
    cluster.redis().await.get(key).await.unwrap()
}

/// Lists in pages of two, and returns the entries and the common prefixes.
async fn list(
    client: &LeaderClient,
    prefix: &'static str,
    delimiter: &'static str,
) -> Result<(Vec<ListEntry>, Vec<Bytes>), Error> {
    let mut request = ListRequest {
        prefix: prefix.into(),
        delimiter: Some(delimiter.into()),
        limit: 2,
        ..ListRequest::default()
    };
    let (mut entries, mut prefixes) = (Vec::new(), Vec::new());
    loop {
        let page = client.list_keys(&request).await?;
        assert!(page.entries.len() + page.prefixes.len() <= 2);
        entries.extend(page.entries);
        prefixes.extend(page.prefixes);
        request.after = page.next;
        if request.after.is_none() {
            return Ok((entries, prefixes));
        }
    }
}

fn keys(entries: &[ListEntry]) -> Vec<&str> {
    let keys = entries.iter().map(|it| str::from_utf8(&it.key).unwrap());
    keys.collect()
}

async fn start(
    name: &str,
    proxies: usize,
    policies: impl FnOnce(&Scratch) -> String,
) -> (Cluster, Scratch) {
    let files = Scratch::new(name);
    let file = files.0.join("policies");
    fs::write(&file, policies(&files)).unwrap();
    let cluster = Cluster::start(|up| {
        let up = up.nodes(3).code(2, 1).proxies(proxies).long_failover_wait();
        up.env("INFINICACHE_POLICY_FILE", file.display())
    });
    (cluster.await, files)
}

async fn put(s3: &Minio, path: &str, text: &str, headers: &[&str]) {
    let mut options = vec!["--fail", "--request", "PUT", "--data-binary", text];
    options.extend(headers.iter().flat_map(|it| ["--header", it]));
    s3.curl(path, &options).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_head_and_get_agree_and_follow_the_origin() {
    let s3 = Minio::start().await;
    let (cluster, files) = start("origin-listing", 1, |files| {
        let (directory, settings) = (files.0.join("data"), s3.origin_settings(None));
        fs::create_dir(&directory).unwrap();
        format!(
            "s/* origin=s3://bucket/r/{{key}} ttl=1h origin-timeout=5s {settings}\n\
             f/* origin=file://{}/{{key}} ttl=1h\n\
             denied/* origin=s3://bucket/{{key}} {}\nmissing/* origin=s3://pail/{{key}} {settings}",
            directory.display(),
            s3.origin_settings(Some("incorrect")),
        )
    })
    .await;
    let client = leader_client(&cluster).await;
    let write = async |name: &str, text: Option<&str>| {
        let encoded = name.bytes().map(|it| match it {
            b'/' | b'-' | b'0'..=b'9' | b'a'..=b'z' => char::from(it).to_string(),
            _ => format!("%{it:02X}"),
        });
        let (path, file) = (
            format!("r/{}", String::from_iter(encoded)),
            files.0.join("data").join(name),
        );
        if let Some(text) = text {
            put(&s3, &path, text, &[]).await;
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        } else {
            s3.curl(&path, &["--fail", "--request", "DELETE"]).await;
            fs::remove_file(&file).unwrap();
            // An empty directory would be an object.
            let _ = fs::remove_dir(file.parent().unwrap());
        }
    };
    let names = ["a +%?#&<é\u{1}", "a-b", "a/b", "a/c/d", "a0", "gone/a", "z"];
    for name in names {
        write(name, Some(name)).await;
    }
    put(&s3, "rest", "outside", &[]).await;
    for prefix in ["s/", "f/"] {
        let (entries, _) = list(&client, prefix, "").await.unwrap();
        assert_eq!(keys(&entries), names.map(|it| format!("{prefix}{it}")));
        for (number, (entry, key)) in entries.iter().zip(keys(&entries)).enumerate() {
            // Either a `HEAD` or a `GET` of the origin describes the object.
            if number % 2 == 0 {
                head(&client, key).await;
            }
            assert_eq!(get(&cluster, key).await.unwrap(), key[2..]);
            let summary = attributes(&client, key).await.summary().unwrap();
            assert_eq!(
                (summary.iter().count(), entry.size),
                (2, key.len() as u64 - 2)
            );
            assert_eq!(entry.attributes, Some(summary));
        }
        let (entries, prefixes) = list(&client, prefix, "/").await.unwrap();
        assert_eq!(entries.len(), 4);
        assert_eq!(prefixes, ["a/", "gone/"].map(|it| format!("{prefix}{it}")));
    }
    assert_eq!(cluster.raw().await.ask("DBSIZE").await, ":14");

    for prefix in ["s/", "f/"] {
        assert_eq!(get(&cluster, &format!("{prefix}new")).await, None);
    }
    let changes = [
        ("new", Some("new")),
        ("a-b", Some("b-a")),
        ("gone/a", None),
        ("z", None),
    ];
    for (name, text) in changes {
        write(name, text).await;
    }
    for prefix in ["s/", "f/"] {
        assert_eq!(get(&cluster, &format!("{prefix}a-b")).await.unwrap(), "a-b");
        list(&client, prefix, "/").await.unwrap();
        for (name, text) in changes {
            assert_eq!(
                get(&cluster, &format!("{prefix}{name}")).await.as_deref(),
                text
            );
        }
    }

    put(&s3, "r/marker/", "", &[]).await;
    assert_eq!(
        keys(&list(&client, "s/marker/", "/").await.unwrap().0),
        ["s/marker/"]
    );
    assert_eq!(get(&cluster, "s/marker/").await.unwrap(), "");
    for key in ["s/marker", "s/a//b", "s/../rest", "s/a/./b"] {
        assert_eq!(get(&cluster, key).await, None, "{key}");
    }
    for prefix in ["s/none/", "s/a//", "s/../"] {
        assert_eq!(
            list(&client, prefix, "/").await.unwrap(),
            Default::default(),
            "{prefix}"
        );
    }
    for (prefix, text) in [("denied/", "403"), ("missing/", "does not exist")] {
        let listed = list(&client, prefix, "/").await;
        assert!(
            matches!(&listed, Err(Error::Refused(it)) if it.to_string().contains(text)),
            "{listed:?}"
        );
    }
    fs::remove_dir_all(files.0.join("data")).unwrap();
    s3.signal(Signal::KILL);
    assert!(
        cluster
            .raw()
            .await
            .ask("IC.KEYS f/ 1")
            .await
            .starts_with("-UPSTREAM")
    );
    assert!(matches!(
        list(&client, "s/", "").await,
        Err(Error::Unreachable(_))
    ));
    assert_eq!(get(&cluster, "s/a0").await.unwrap(), "a0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_survive_a_failover_and_are_revalidated() {
    let s3 = Minio::start().await;
    let policy = |_: &_| {
        format!(
            "s/* origin=s3://bucket/{{key}} ttl=1h {}",
            s3.origin_settings(None)
        )
    };
    let (cluster, _files) = start("origin-attributes", 2, policy).await;
    let headers = [
        "content-type: text/csv",
        "content-encoding: br",
        "cache-control: no-cache",
        "content-disposition: attachment",
        "content-language: de",
        "expires: Thu, 01 Jan 2099 00:00:00 GMT",
        "x-amz-meta-owner: me",
    ];
    let (leader, _) = roles(&cluster).await;
    let client = leader_client(&cluster).await;
    let mut before = Vec::new();
    for key in ["s/kept", "s/expired"] {
        put(&s3, &key[2..], "abc", &headers).await;
        before.push(head(&client, key).await.unwrap());
    }
    let metrics = leader.metrics().await;
    assert_eq!(
        metrics.total("infinicache_proxy_origin_read_bytes_total"),
        0.0
    );
    let pairs = before[0].attributes.as_ref().unwrap().iter().skip(2);
    assert_eq!(
        Vec::from_iter(pairs.map(|it| format!("{}: {}", it.0, it.1))),
        headers
    );
    for key in ["s/kept", "s/expired"] {
        assert_eq!(get(&cluster, key).await.unwrap(), "abc");
    }
    until_metric(&cluster, "objects_bytes", 6).await;
    let mut raw = cluster.raw().await;
    assert_eq!(raw.ask("PEXPIRE s/expired 50").await, ":1");
    until("the key expires", async || {
        (raw.ask("EXISTS s/expired").await == ":0").then_some(())
    })
    .await;
    kill(leader.process, Signal::KILL);
    for (key, before) in ["s/kept", "s/expired"].into_iter().zip(&before) {
        let after = head(&client, key).await.unwrap();
        assert_eq!(
            (after.version, &after.attributes),
            (before.version, &before.attributes)
        );
    }

    // The same bytes have the same ETag, so only the metadata changes.
    put(&s3, "kept", "abc", &["x-amz-meta-owner: you"]).await;
    client.revalidate(&"s/kept".into()).await.unwrap();
    let owner = attributes(&client, "s/kept").await;
    assert_eq!(owner.get("x-amz-meta-owner"), Some("you"));
    // The version may be new: another `Last-Modified` counts as a change, because not every ETag shows one.
    let earlier = before[0].attributes.as_ref().unwrap();
    assert_eq!(owner.get("etag").unwrap(), earlier.get("etag").unwrap());
    assert_eq!(get(&cluster, "s/kept").await.unwrap(), "abc");
}
