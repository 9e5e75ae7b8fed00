"""What the tests of S3 clients share. tests/e2e/s3_clients.rs starts the servers and sets the variables."""

import contextlib
import os
import random
import re
import subprocess
import urllib.request
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import ClientError

MIB = 1 << 20
# More than the bytes of the listings in one round of any test.
LISTINGS = 16 << 10
ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
GUIDE = Path(__file__).parents[3] / "docs/guide/s3.md"


def data(size, seed=0):
    return random.Random(f"{size} {seed}").randbytes(size)


def same(one, other):
    """Compares without the difference that pytest would compute, which takes minutes for megabytes."""
    return one == other


def read(s3, bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()


def keys(s3, bucket, prefix):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix)
    return [entry["Key"] for page in pages for entry in page.get("Contents", [])]


@contextlib.contextmanager
def refused(status, code=None):
    """Expects an S3 error."""
    with pytest.raises(ClientError) as caught:
        yield
    response = caught.value.response
    assert response["ResponseMetadata"]["HTTPStatusCode"] == status, response
    assert code in (None, response["Error"]["Code"]), response


class Origin:
    """Direct access to MinIO, by the bucket names and keys of the cache."""

    PREFIXES = {"lake": "", "models": "models/", "results": "results/", "x-minio": "other/"}

    def __init__(self):
        self.s3 = boto3.client(
            "s3",
            endpoint_url=os.environ["ORIGIN_URL"],
            aws_access_key_id=os.environ["ORIGIN_KEY_ID"],
            aws_secret_access_key=os.environ["ORIGIN_SECRET"],
        )

    def at(self, bucket, key):
        return {"Bucket": "bucket", "Key": self.PREFIXES[bucket] + key}

    def put(self, bucket, key, body, **options):
        return self.s3.put_object(**self.at(bucket, key), Body=body, **options)

    def read(self, bucket, key):
        return self.s3.get_object(**self.at(bucket, key))["Body"].read()

    def head(self, bucket, key):
        return self.s3.head_object(**self.at(bucket, key))

    def upload(self, bucket, prefix, folder):
        for name, body in files(folder).items():
            self.put(bucket, prefix + name, body)


def files(folder):
    """Returns the contents of all files in a directory tree, by relative path."""
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def origin_bytes():
    with urllib.request.urlopen(os.environ["METRICS_URL"], timeout=60) as reply:
        counts = re.findall(r"^infinicache_\w*origin_read_bytes_total\S* (\S+)$", reply.read().decode(), re.M)
    return sum(map(float, counts))


def assert_becomes_cached(work):
    """Repeats `work` until it costs the origin only listings. Pages are stored after their first reader has them."""
    counts = [origin_bytes()]
    for _ in range(10):
        work()
        counts.append(origin_bytes())
        if counts[-2] - counts[0] > MIB and counts[-1] - counts[-2] < LISTINGS:
            return
    pytest.fail(f"bytes from the origin after each round: {counts}")


def recipe(heading, language):
    """Returns the code in one language under a heading of the guide."""
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    blocks = re.findall(rf"^```{language}\n(.*?)^```", section, re.M | re.S)
    assert blocks, f"no {language} under {heading}"
    return "\n".join(blocks)


def run_recipe(heading, **variables):
    """Runs the Python under a heading of the guide, and returns its variables."""
    exec(recipe(heading, "python"), variables)
    return variables


def shell(script):
    """Runs Bash commands, which must all succeed, and returns their output."""
    done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout
