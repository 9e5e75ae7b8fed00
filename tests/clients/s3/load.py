"""Keeps boto3 busy, with its default retries, while the leader is killed. Any failed request or wrong byte fails it.

It creates the file `begun` once every worker has finished a round. After the file `over` has appeared, every worker
does two more.
"""

import io
import os
import sys
import threading
import traceback
from pathlib import Path

import boto3
from support import ENDPOINT, MIB, Origin, data, keys, read, same

SURVIVOR = os.environ["FOLLOWER_URL"]
LARGE = data(10 * MIB)


def download(s3, bucket, key):
    """Unlike `read`, retries if the connection breaks in the body, as it does if the server itself is killed."""
    file = io.BytesIO()
    s3.download_fileobj(bucket, key, file)
    return file.getvalue()


def objects(s3, get, key, number):
    body, metadata = data([100, 100_000, MIB][number % 3], number), {"round": str(number)}
    etag = s3.put_object(Bucket="scratch", Key=key, Body=body, Metadata=metadata)["ETag"]
    assert same(get(s3, "scratch", key), body)
    head = s3.head_object(Bucket="scratch", Key=key)
    assert (head["ETag"], head["Metadata"]) == (etag, metadata)
    s3.copy_object(Bucket="scratch", Key=f"{key}.copy", CopySource={"Bucket": "scratch", "Key": key})
    assert same(get(s3, "scratch", f"{key}.copy"), body)
    s3.delete_object(Bucket="scratch", Key=f"{key}.copy")
    assert keys(s3, "scratch", key) == [key]


def multipart(s3, get, key, number):
    body = LARGE[number:]
    s3.upload_fileobj(io.BytesIO(body), "scratch", key)
    assert same(get(s3, "scratch", key), body)


def old_objects(s3, get, key, number):
    for bucket in "scratch", "lake":
        assert same(get(s3, bucket, "old"), LARGE)
    assert s3.head_object(Bucket="scratch", Key="old")["Metadata"] == {"kept": "yes"}


def write_through(s3, get, key, number):
    body = data(100_000, number)
    s3.put_object(Bucket="results", Key=key, Body=body)
    assert same(get(s3, "results", key), body)


def work(step, s3, get, barrier):
    try:
        key, number, left = f"{step.__name__}-{get.__name__}", 0, 2
        step(s3, get, key, number)
        barrier.wait()
        while left:
            left -= Path("over").exists()
            number += 1
            step(s3, get, key, number)
        print(f"{key}: {number} rounds")
    except BaseException:
        traceback.print_exc()
        sys.stderr.flush()
        os._exit(1)


Origin().put("lake", "old", LARGE)
boto3.client("s3").put_object(Bucket="scratch", Key="old", Body=LARGE, Metadata={"kept": "yes"})
steps = objects, multipart, old_objects, write_through
# Any proxy accepts connections to ENDPOINT, including the leader.
ways = (ENDPOINT, download), (SURVIVOR, read)
barrier = threading.Barrier(len(steps) * len(ways), Path("begun").touch)
workers = [
    threading.Thread(target=work, args=(step, boto3.client("s3", endpoint_url=url), get, barrier))
    for step in steps
    for url, get in ways
]
for worker in workers:
    worker.start()
for worker in workers:
    worker.join()
