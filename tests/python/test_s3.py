"""The package and S3 clients see the same objects."""

import random
import subprocess
from contextlib import closing
from pathlib import Path

import boto3
import pytest
from harness import MIB, Cache, Minio, reserve_ports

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


@pytest.mark.filterwarnings("ignore:infinicache cannot reach")
def test_https_needs_the_certificates_authority(tmp_path: Path, path: str) -> None:
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=a"
    command += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run(command.split(), cwd=tmp_path, check=True)
    variables = {"INFINICACHE_TLS_CERT_FILE": "cert", "INFINICACHE_TLS_KEY_FILE": "key"}
    with closing(Cache(tmp_path, ["scratch"], INFINICACHE_TLS_PORT=reserve_ports(1)[0], **variables)) as cache:
        url = cache.url.replace("http:", "https:")
        client = Client(url, ca_file=tmp_path / "cert")
        client.put(path, DATA)
        assert client.get(path) == DATA
        with pytest.raises(ConnectionError, match="certificate"):
            Client(url).get(path)
