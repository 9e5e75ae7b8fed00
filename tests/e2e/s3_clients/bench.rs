//! Tests `infinicache bench` over S3 and HTTP, against the gateway and MinIO.

use std::fs;

use serde_json::Value as Json;

use super::gateway::Gateway;
use crate::{
    cluster::dbsize,
    minio::{PASSWORD, USER},
    outside::{self, output_text},
};

/// Runs `bench` with every value verified. Returns the totals of each target, or its output.
async fn bench(gateway: &Gateway, endpoint: &str, line: &str) -> Result<Vec<Json>, String> {
    let common = "bench --quiet --json report --verify 1 --warm-up 0s -d 200s --timeout 100s";
    let mut command = gateway.client(outside::infinicache());
    command.args(common.split(' ')).args(line.split(' '));
    let output = command.env("AWS_ENDPOINT_URL", endpoint).output().await;
    let output = output.unwrap();
    if !output.status.success() {
        return Err(output_text(&output));
    }
    let report = fs::read(gateway.files.0.join("report")).unwrap();
    let report: Json = serde_json::from_slice(&report).unwrap();
    Ok(report["workloads"][0]["totals"].as_array().unwrap().clone())
}

fn assert_all_hit(totals: &[Json]) {
    for total in totals {
        let answered = &total["answered"];
        let is_hit = !answered["get"].is_null() && answered["miss"].is_null();
        assert!(is_hit, "{total}");
    }
}

#[tokio::test]
async fn measures_s3_and_web_servers() {
    let gateway = Gateway::start(|up| up).await;
    let (url, address) = (gateway.url(), gateway.address);
    let minio = gateway.minio.url();
    let minio = minio.replace("http://", &format!("s3://{USER}:{PASSWORD}@"));
    let both = format!("s3://scratch/a+b --versus {minio}/bucket --rounds 1 --keep");
    for flags in [
        "--size 0=1,100KiB=3 --keys 10 -n 40 -c 3 --prefix é&:",
        "--size 11MiB --keys 1 -n 1 --mix set --no-fill --part-size 5MiB --part-connections 2",
        // These read what the multipart upload stored.
        "--size 11MiB --keys 1 -n 1 --mix get --no-fill --read buffer",
        "--size 11MiB --keys 1 -n 9 --mix get --no-fill --range 3000001",
    ] {
        let totals = bench(&gateway, &url, &format!("{both} {flags}")).await;
        let totals = totals.unwrap();
        assert_eq!(totals.len(), 2);
        if !flags.contains("set") {
            assert_all_hit(&totals);
        }
    }

    let mut redis = gateway.cluster.redis().await;
    let before = dbsize(&mut redis).await;
    let (https, short) = (url.replace("http", "https"), "--size 1MiB --keys 2 -n 6");
    let kept = bench(&gateway, &https, &format!("s3://public {short} --keep")).await;
    assert_all_hit(&kept.unwrap());
    let web = format!("{url}/public {short} --mix get --no-fill --keep");
    assert_all_hit(&bench(&gateway, &url, &web).await.unwrap());
    let deleting = format!("s3://{address}/public {short} --mix get --no-fill");
    assert_all_hit(&bench(&gateway, &url, &deleting).await.unwrap());
    assert_eq!(dbsize(&mut redis).await, before);

    let refused = bench(&gateway, &url, "s3://private --size 1KiB --keys 1").await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("403 AccessDenied"), "{refused}");
}
