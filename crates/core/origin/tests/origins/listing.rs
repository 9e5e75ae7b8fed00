//! Lists directories, and stores that misbehave.

use std::{collections::BTreeSet, fs, os::unix::fs::symlink};

use infinicache_origin::{ListQuery, Origin, OriginError, StatusCode};

use super::{open, reply, serve};

/// Follows a listing to its end, and returns its keys and common prefixes.
async fn pages(origin: &Origin, mut query: ListQuery) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        let page = origin.list_page(&query).await.unwrap().unwrap();
        let keys = Vec::from_iter(page.objects.into_iter().map(|it| it.key));
        assert!(keys.is_sorted() && page.prefixes.is_sorted());
        let listed = BTreeSet::from_iter(keys.into_iter().chain(page.prefixes));
        assert!(listed.len() == query.limit || listed.len() < query.limit && page.next.is_none());
        all.extend(listed);
        match page.next {
            Some(next) => query.after = next.into_bytes(),
            None => return all,
        }
    }
}

#[tokio::test]
async fn directory_is_listed_like_a_bucket() {
    // In byte order, `-` and `.` are before `/`, and `0` is after it.
    let keys = [
        "a-b", "a.c/x", "a/b/c", "a/b/d-e", "a/b0", "a/é f", "a0", "b",
    ];
    for (start, end) in [("", ""), ("v-", ""), ("", ".tar")] {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for key in keys {
            let path = root.join(format!("{start}{key}{end}"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, key).unwrap();
        }
        let inside = root.join(format!("{start}a"));
        fs::create_dir_all(inside.join("empty/inside")).unwrap();
        // An empty directory is an object, unless names continue after their key.
        let marker = end.is_empty().then_some("a/empty/inside/");
        fs::write(inside.join(".infinicache-upload-1"), "").unwrap();
        for (link, target) in [("loop", ".."), ("broken", "none"), ("self", "self")] {
            symlink(target, inside.join(link)).unwrap();
        }
        let origin = open(&format!("file://{}/{start}{{key}}{end}", root.display()));
        for prefix in ["", "a", "a/b", "b/", "none/", "../"] {
            for delimiter in ["", "/", "-", "/b"] {
                for (after, limit) in [("", 1), ("", 1000), ("a/", 2), ("a/b/c", 1), ("z", 1)] {
                    let listed = keys.iter().chain(&marker).filter_map(|key| {
                        let rest = key.strip_prefix(prefix)?;
                        let at = rest.find(delimiter).filter(|_| !delimiter.is_empty());
                        Some(at.map_or(*key, |it| &key[..prefix.len() + it + delimiter.len()]))
                    });
                    let expected = BTreeSet::from_iter(listed.filter(|it| *it > after));
                    let query = ListQuery {
                        prefix: prefix.into(),
                        delimiter: delimiter.into(),
                        after: after.into(),
                        limit,
                    };
                    // Below the start of a listing, a link to its parent is not yet a loop.
                    let mut actual = pages(&origin, query.clone()).await;
                    actual.retain(|it| !prefix.contains('/') || !it.contains("loop"));
                    assert_eq!(actual, Vec::from_iter(expected), "{start} {end} {query:?}");
                }
            }
        }
    }
}

#[tokio::test]
async fn listed_file_has_the_etag_and_time_of_a_read() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("a"), "abc").unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    let query = ListQuery {
        limit: 1,
        ..ListQuery::default()
    };
    let mut page = origin.list_page(&query).await.unwrap().unwrap();
    let (listed, info) = (page.objects.remove(0), origin.stat(b"a").await.unwrap());
    assert_eq!((listed.etag, listed.size), (info.etag, 3));
    assert_eq!(listed.last_modified.unwrap(), info.last_modified.unwrap());
    directory.close().unwrap();
    assert!(origin.list_page(&query).await.unwrap_err().is_transient());
}

fn open_store(address: &str, template: &str) -> std::sync::Arc<Origin> {
    open(&format!(
        "{template} origin-endpoint=http://{address} origin-anonymous=true"
    ))
}

#[tokio::test]
async fn store_is_asked_until_the_page_is_full() {
    let address = serve(|number, request| {
        let prefix = "<CommonPrefixes><Prefix>r/a/</Prefix></CommonPrefixes>";
        let object = |key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
        let more =
            "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
        let content = match number {
            0 => return reply(500, "", b""),
            1 if request.contains("start-after=r%2fa%2f") => [prefix, more].concat(),
            2 if request.contains("continuation-token=t") => {
                ["r/c+%2B", "r/b", "r/..", "s/other"].map(object).concat()
            }
            _ => return reply(400, "", b""),
        };
        let encoding = "<EncodingType>url</EncodingType>";
        let document = format!("<ListBucketResult>{content}{encoding}</ListBucketResult>");
        reply(200, "", document.as_bytes())
    });
    let query = ListQuery {
        delimiter: "/".into(),
        after: "a/".into(),
        limit: 2,
        ..ListQuery::default()
    };
    let origin = open_store(&address.await, "s3://bucket/r/{key}");
    assert_eq!(pages(&origin, query).await, ["b", "c +"]);
}

#[tokio::test]
async fn s3_express_is_listed_in_order_from_any_key() {
    let address = serve(|_, request| {
        let object = |key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
        let content = if request.contains("start-after") || !request.contains("prefix=d%2f ") {
            return reply(400, "", b"");
        } else if request.contains("continuation-token=t") {
            ["d/a3", "d/a1"].map(object).concat()
        } else {
            ["d/a4", "d/b", "d/a2"].map(object).concat()
                + "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>"
        };
        let document = format!("<ListBucketResult>{content}</ListBucketResult>");
        reply(200, "", document.as_bytes())
    });
    let query = ListQuery {
        prefix: "d/a".into(),
        limit: 3,
        ..ListQuery::default()
    };
    let origin = open_store(&address.await, "s3://b--usw2-az1--x-s3/{key}");
    assert_eq!(
        pages(&origin, query).await,
        ["d/a1", "d/a2", "d/a3", "d/a4"]
    );
}

#[tokio::test]
async fn failed_listing_is_not_an_empty_one() {
    let query = ListQuery {
        limit: 1,
        ..ListQuery::default()
    };
    for template in ["s3://bucket/{key}", "gs://bucket/{key}"] {
        for (status, document) in [
            (403, "<Error><Code>AccessDenied</Code></Error>"),
            (404, "<Error><Code>NoSuchBucket</Code></Error>"),
            (404, ""),
            (200, "<html></html>"),
        ] {
            let address = serve(move |_, _| reply(status, "", document.as_bytes())).await;
            let error = open_store(&address, template).list_page(&query).await;
            let error = error.unwrap_err();
            assert!(!error.is_transient() && error != OriginError::NotFound);
            assert_eq!(
                error == OriginError::Denied(StatusCode::FORBIDDEN),
                status == 403
            );
        }
    }
}

#[tokio::test]
async fn s3_keys_with_empty_segments_are_not_normalized() {
    let address = serve(|_, request| {
        let path = request.split(' ').nth(1).unwrap();
        reply(200, &format!("etag: \"{path}\"\r\n"), b"")
    });
    let origin = open_store(&address.await, "s3://bucket/r/{key}");
    for (key, path) in [
        ("a/", "a/"),
        ("/a//b", "/a//b"),
        ("a +%?#", "a%20%2b%25%3f%23"),
    ] {
        let etag = origin.stat(key.as_bytes()).await.unwrap().etag.unwrap();
        assert_eq!(etag, format!("\"/bucket/r/{path}\""));
    }
    for key in ["", ".", "../a", "a//../b", "a/."] {
        assert_eq!(
            origin.stat(key.as_bytes()).await,
            Err(OriginError::NotFound)
        );
    }
}
