//! Tests that direct transfers need the same grants as other S3 requests.

use std::fs;

use infinicache_client::{BucketOptions, ErrorKind::Unauthorized, ListOptions};

use super::{
    Gateway, KEY_ID, MIB, assert_direct, assert_fails, assert_has, boto3, connect, gateway_bytes,
    put, value,
};
use crate::{cluster::until, s3_clients::gateway::READER_SECRET, scratch::Scratch};

#[tokio::test]
async fn access_keys_need_no_password_and_have_only_their_grants() {
    let files = Scratch::new("library-password");
    let password = files.0.join("password");
    fs::write(&password, "a password").unwrap();
    let gateway =
        Gateway::start(|up| up.env("INFINICACHE_PASSWORD_FILE", password.display())).await;
    let cluster = &gateway.cluster;
    let writer = connect(cluster);
    let value = value(1, MIB);
    for name in ["scratch", "public"] {
        put(&writer.bucket(name), "a", &value).await.unwrap();
    }
    let [reader, wrong, anonymous] = [
        BucketOptions::default().access_key("reader", READER_SECRET),
        BucketOptions::default().access_key(KEY_ID, READER_SECRET),
        BucketOptions::default(),
    ]
    .map(|it| it.build([gateway.url()]).unwrap());
    for (client, name, may_read) in [
        (&reader, "scratch", true),
        (&anonymous, "public", true),
        (&anonymous, "scratch", false),
        (&wrong, "scratch", false),
        (&writer, "private", false),
    ] {
        let bucket = client.bucket(name);
        assert_fails(put(&bucket, "a", &value.slice(1..)).await, Unauthorized);
        assert_fails(bucket.delete("a").await, Unauthorized);
        assert_fails(bucket.delete_many(&["a"]).await, Unauthorized);
        assert_fails(
            bucket.copy("a", &client.bucket("scratch"), "b").await,
            Unauthorized,
        );
        if may_read {
            assert_has(&bucket, "a", &value).await;
        } else {
            assert_fails(bucket.get("a").await, Unauthorized);
            assert_fails(bucket.stat("a").await, Unauthorized);
            assert_fails(bucket.list(&ListOptions::default()).await, Unauthorized);
        }
    }
    assert_fails(put(&writer.bucket("lake"), "a", &value).await, Unauthorized);
    // The refusal arrives while the body is still being sent.
    let indirect = super::options()
        .direct(false)
        .build([gateway.url()])
        .unwrap();
    assert_fails(
        put(&indirect.bucket("private"), "a", &vec![0; 30 * MIB].into()).await,
        Unauthorized,
    );

    // An anonymous client learns nothing about the nodes.
    let before = gateway_bytes(cluster).await;
    assert_has(&anonymous.bucket("public"), "a", &value).await;
    assert!(gateway_bytes(cluster).await - before >= MIB);

    let bucket = writer.bucket("scratch");
    assert_direct(cluster, async || assert_has(&bucket, "a", &value).await).await;
    fs::write(gateway.files.0.join("keys"), "other secret *:read").unwrap();
    let error = until("the key is revoked", async || bucket.get("a").await.err()).await;
    assert_eq!(error.kind(), Unauthorized);
    assert_fails(put(&bucket, "a", &value).await, Unauthorized);
}

#[tokio::test]
async fn copy_of_a_range_gives_no_token_for_the_rest_of_its_source() {
    let gateway = Gateway::start(|up| up).await;
    let value = value(1, 9 * MIB);
    fs::write(gateway.files.0.join("file"), &value).unwrap();
    let code = "s3.upload_file('file', 'scratch', 'source')
        to = dict(Bucket='public', Key='half')
        to['UploadId'] = s3.create_multipart_upload(**to)['UploadId']
        part = s3.upload_part_copy(**to, PartNumber=1, CopySource='scratch/source', CopySourceRange='bytes=0-4194303')
        s3.complete_multipart_upload(**to, MultipartUpload={'Parts': [{'PartNumber': 1, 'ETag': part['CopyPartResult']['ETag']}]})";
    boto3(&gateway, code).await;
    let before = gateway_bytes(&gateway.cluster).await;
    assert_has(
        &connect(&gateway.cluster).bucket("public"),
        "half",
        &value[..4 * MIB],
    )
    .await;
    assert_eq!(gateway_bytes(&gateway.cluster).await - before, 4 * MIB);
}

#[tokio::test]
async fn tls_client_uses_the_nodes_only_if_their_links_are_encrypted() {
    let value = value(1, 2 * MIB);
    for mode in ["off", "prefer"] {
        let gateway = Gateway::start(|up| up.env("INFINICACHE_ENCRYPT_LINKS", mode)).await;
        let cluster = &gateway.cluster;
        let trusting = super::options().authorities(gateway.files.0.join("ca.crt"));
        let client = trusting.build([format!("rediss://{}", cluster.tls())]);
        let bucket = client.unwrap().bucket("scratch");
        let round_trip = async || {
            put(&bucket, "a", &value).await.unwrap();
            assert_has(&bucket, "a", &value).await;
        };
        if mode == "off" {
            round_trip().await;
            assert!(gateway_bytes(cluster).await >= 2 * value.len());
        } else {
            assert_direct(cluster, round_trip).await;
        }
    }
}
