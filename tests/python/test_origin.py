"""Waiting for a bucket's origin."""

import asyncio
import os

import pytest
from harness import MIB, Cache, Minio

from infinicache import AsyncClient, Client


def test_flush_waits_for_the_origin(cache: Cache, client: Client, origin: Minio, path: str) -> None:
    with origin.frozen():
        client.put(f"ckpt/{path}/a b", b"new")
        client.flush(f"ckpt/{path}/other")
        with pytest.raises(TimeoutError, match="1 of the writes"):
            cache.client(timeout=2).flush(f"ckpt/{path}/a ")
    asyncio.run(AsyncClient().flush("infinicache://ckpt"))
    assert Client(origin.url).get(f"origin/ckpt/{path}/a b") == b"new"


def test_flush_of_other_buckets(cache: Cache, client: Client) -> None:
    client.flush("results")
    with pytest.raises(ValueError, match="does not write to an origin"):
        client.flush("scratch")
    with pytest.raises(FileNotFoundError):
        client.flush("absent")
    with pytest.raises(PermissionError):
        cache.client(access_key_id="reader").flush("scratch")


def test_warm_moves_no_bytes_through_the_client(cache: Cache, client: Client, origin: Minio, path: str) -> None:
    objects = {f"models/{path}/{size}": os.urandom(size) for size in (0, 10, 20 * MIB)}
    Client(origin.url).put_many({f"origin/{name}": data for name, data in objects.items()})
    sent = cache.metric("s3_sent_bytes_total")
    assert client.warm(f"models/{path}/") == asyncio.run(AsyncClient().warm(f"models/{path}")) == 3
    assert cache.metric("s3_sent_bytes_total") - sent < MIB
    fetched = cache.metric("origin_read_bytes_total")
    assert client.get_many(objects) == list(objects.values())
    assert cache.metric("origin_read_bytes_total") == fetched
    with pytest.raises(FileNotFoundError):
        client.warm(f"models/{path}/absent")
