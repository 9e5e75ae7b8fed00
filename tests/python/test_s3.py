"""The package and S3 clients see the same objects."""

import random

import boto3
import pytest
from harness import MIB, Cache, Minio

from infinicache import Client

DATA = random.Random(3).randbytes(9 * MIB)


@pytest.mark.parametrize("bucket", ["scratch", "results", "ckpt"])
def test_same_objects(cache: Cache, origin: Minio, client: Client, bucket: str) -> None:
    s3 = boto3.client("s3", endpoint_url=cache.url)
    etag = client.put(f"{bucket}/ours", DATA, metadata={"step": "1"}, write_through=True)
    found = s3.get_object(Bucket=bucket, Key="ours")
    assert (found["ETag"], found["Metadata"], found["Body"].read()) == (etag, {"step": "1"}, DATA)
    if bucket != "scratch":
        found = boto3.client("s3", endpoint_url=origin.url).get_object(Bucket="origin", Key=f"{bucket}/ours")
        assert found["Body"].read() == DATA
    etag = s3.put_object(Bucket=bucket, Key="theirs", Body=DATA)["ETag"]
    assert client.get(f"{bucket}/theirs", etag=etag) == DATA


def test_bytes_bypass_the_gateway(cache: Cache, client: Client, path: str) -> None:
    def gateway_bytes() -> float:
        return cache.metric("s3_sent_bytes_total") + cache.metric("s3_received_bytes_total")

    client.put(path, DATA)
    before = gateway_bytes()
    client.put(path, DATA)
    assert client.get(path) == DATA
    assert gateway_bytes() - before < len(DATA) / 2


def test_is_flushed(cache: Cache, origin: Minio, client: Client) -> None:
    with origin.frozen():
        client.put("ckpt/pending", DATA)
        assert client.stat("ckpt/pending").is_flushed is False
    cache.flush("ckpt")
    assert client.stat("ckpt/pending").is_flushed is True
