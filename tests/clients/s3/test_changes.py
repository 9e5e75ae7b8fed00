"""Objects that change at their origin, and an origin that is down.

tests/e2e/s3_clients/changes.rs starts three proxies with these buckets: `lake` has the defaults,
`models` is never revalidated, `results` writes through, and `scratch` is a directory with a short
`ttl` and `stale-if-error`.
"""

import contextlib
import io
import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
import numpy as np
import pyarrow as pa
import pyarrow.fs
import pyarrow.parquet as pq
import pytest
import s3fs
from botocore.config import Config
from support import ENDPOINT, MIB, data, keys, read, refused, same

# A little more than the default of revalidate-after. Waiting longer cannot fail a test.
REVALIDATED = 2.1
PAGE = 8 * MIB


@pytest.fixture(scope="module")
def proxies():
    """Returns a client for each proxy. They do not retry, so that every failure shows."""
    config = Config(retries={"total_max_attempts": 1})
    return [boto3.client("s3", endpoint_url=url, config=config) for url in os.environ["PROXY_URLS"].split()]


@contextlib.contextmanager
def repeating(*tasks):
    """Runs each task over and over in a thread of its own."""
    stop = threading.Event()

    def repeat(task):
        while not stop.is_set():
            task()

    with ThreadPoolExecutor(len(tasks)) as threads:
        running = [threads.submit(repeat, task) for task in tasks]
        try:
            yield
        finally:
            stop.set()
    for it in running:
        it.result()


def parquet(value):
    """Returns a file of three pages, whose layout does not depend on `value`."""
    file = io.BytesIO()
    table = pa.table({"value": np.full(2_400_000, value)})
    pq.write_table(table, file, row_group_size=600_000, compression="none", use_dictionary=False)
    return file.getvalue()


def test_pyarrow_reads_a_replaced_file_that_is_partly_cached(s3, origin):
    origin.put("lake", "replaced.parquet", parquet(1))
    read(s3, "lake", "replaced.parquet", Range="bytes=0-7")
    origin.put("lake", "replaced.parquet", parquet(2))
    time.sleep(REVALIDATED)
    files = pyarrow.fs.S3FileSystem(endpoint_override=ENDPOINT)
    # In order, so that the cached page is read first.
    file = pq.ParquetFile(files.open_input_file("lake/replaced.parquet"))
    assert file.read(use_threads=False)["value"].unique().to_pylist() == [2]


def test_ranges_through_all_proxies_while_others_keep_reading(proxies, origin):
    old, new = data(3 * PAGE, "old"), data(3 * PAGE, "new")
    origin.put("lake", "popular", old)
    read(proxies[0], "lake", "popular", Range="bytes=0-7")
    with repeating(lambda: read(proxies[1], "lake", "popular", Range="bytes=0-7")):
        origin.put("lake", "popular", new)
        time.sleep(REVALIDATED)
        ranges = [f"bytes={start}-{start + PAGE - 1}" for start in range(0, len(new), PAGE)]
        pieces = [read(s3, "lake", "popular", Range=it) for s3, it in zip(proxies, ranges, strict=True)]
    assert same(b"".join(pieces), new)


def test_new_and_deleted_objects_show(s3, origin):
    with refused(404):
        s3.head_object(Bucket="lake", Key="late")
    origin.put("lake", "late", b"here")
    time.sleep(REVALIDATED)
    assert read(s3, "lake", "late") == b"here"
    origin.s3.delete_object(**origin.at("lake", "late"))
    time.sleep(REVALIDATED)
    with refused(404):
        s3.head_object(Bucket="lake", Key="late")


def test_bucket_can_opt_out(s3, origin):
    origin.put("models", "frozen", b"old")
    etag = s3.head_object(Bucket="models", Key="frozen")["ETag"]
    origin.put("models", "frozen", b"new")
    time.sleep(REVALIDATED)
    assert s3.head_object(Bucket="models", Key="frozen")["ETag"] == etag


@pytest.mark.parametrize(("size", "wanted"), [(100, None), (2 * MIB, "bytes=-8"), (2 * PAGE + 1, None)])
def test_key_is_readable_while_it_is_overwritten(proxies, size, wanted):
    key, versions = f"busy-{size}", itertools.count()

    def write(s3):
        s3.put_object(Bucket="results", Key=key, Body=bytes([next(versions) % 256]) * size)

    write(proxies[0])
    write(proxies[0])
    options = {"Range": wanted} if wanted else {}
    seen, reads = set(), itertools.cycle(proxies)
    with repeating(lambda: write(proxies[0]), lambda: write(proxies[1])):
        while len(seen) < 8:
            body = read(next(reads), "results", key, **options)
            assert same(body, body[:1] * (8 if wanted else size))
            seen.add(body[0])


def test_loaders_work_while_the_origin_is_down(s3):
    root = Path(os.environ["SCRATCH_DIRECTORY"])
    table = pa.table({"id": range(1000), "day": [1, 2] * 500})
    pq.write_to_dataset(table, root / "table", partition_cols=["day"])
    (root / "unlisted").mkdir()
    (root / "unlisted/file").write_text("never listed")

    def load():
        files = pyarrow.fs.S3FileSystem(endpoint_override=ENDPOINT)
        return pq.read_table("scratch/table", filesystem=files).num_rows

    assert load() == 1000
    listed = keys(s3, "scratch", "table/")
    assert len(listed) == 2
    # Past the ttl.
    time.sleep(1.1)
    root.rename(root.with_name("gone"))
    try:
        assert load() == 1000
        assert keys(s3, "scratch", "table/") == listed
        # Other parameters than those of any earlier listing.
        assert s3fs.S3FileSystem().ls("scratch/table") == ["scratch/table/day=1", "scratch/table/day=2"]
        with refused(404):
            s3.head_object(Bucket="scratch", Key="table/_metadata")
        # An incomplete listing would look like a smaller data set.
        with refused(503):
            boto3.client("s3", config=Config(retries={"total_max_attempts": 1})).list_objects_v2(Bucket="scratch")
    finally:
        root.with_name("gone").rename(root)
