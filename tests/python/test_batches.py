"""Many objects in one request."""

import errno
import hashlib
import http.server
import os
import re
import struct
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from harness import MIB, TIMEOUT, Cache, Minio, fetch

from infinicache import Client, fetch_directory


def requests(cache: Cache, method: str) -> float:
    page = fetch(f"{cache.admin_url}/metrics")
    return sum(map(float, re.findall(rf'_s3_requests_total{{method="{method}",status="200"}} (\S+)', page)))


def record(fields: bytes, body: bytes = b"") -> bytes:
    return struct.pack(">II", len(fields), len(body)) + fields + body


def test_small_objects_share_requests(own_cache: Cache) -> None:
    client = own_cache.client()
    objects = {f"scratch/files/{number}": os.urandom(number) for number in range(128)}
    assert client.put_many(objects) == [f'"{hashlib.md5(data).hexdigest()}"' for data in objects.values()]
    assert (requests(own_cache, "POST"), requests(own_cache, "PUT")) == (2, 128)
    assert client.get_many(objects) == list(objects.values())
    assert (requests(own_cache, "POST"), requests(own_cache, "GET")) == (4, 128)
    with fetch_directory("scratch/files", client=client) as folder:
        assert {name: Path(folder, name.split("/")[-1]).read_bytes() for name in objects} == objects
    assert requests(own_cache, "POST") >= 6


@pytest.mark.parametrize("bucket", ["scratch", "results", "ckpt"])
def test_mixed_sizes(cache: Cache, origin: Minio, path: str, bucket: str) -> None:
    client = cache.client()
    # The last ones together exceed a response.
    sizes = [0, 1, MIB // 4 + 1, MIB // 2, MIB // 2 + 1, 3 * MIB, *[MIB // 4] * 34]
    objects = {f"{bucket}/{path}/{number}": os.urandom(size) for number, size in enumerate(sizes)}
    before = requests(cache, "POST")
    etags = client.put_many(objects)
    assert requests(cache, "POST") > before
    assert etags[1] == client.stat(f"{bucket}/{path}/1").etag
    assert client.get_many([f"{bucket}/{path}/absent", *objects]) == [None, *objects.values()]
    assert [info and info.size for info in client.stat_many(objects)] == sizes
    if bucket != "scratch":
        client.flush(f"{bucket}/{path}")
        assert Client(origin.url).get_many(f"origin/{name}" for name in objects) == list(objects.values())


def test_uncached_objects_and_several_buckets(cache: Cache, origin: Minio, path: str) -> None:
    client = cache.client()
    cold = {f"models/{path}/{size}": os.urandom(size) for size in (0, 10, 1000, MIB)}
    Client(origin.url).put_many({f"origin/{name}": data for name, data in cold.items()})
    client.put(path, b"warm")
    assert client.get_many([path, *cold, path]) == [b"warm", *cold.values(), b"warm"]


def test_errors_name_their_object(cache: Cache, path: str) -> None:
    first, second = f"{path}/1", f"{path}/2"
    with pytest.raises(PermissionError) as denied:
        cache.client().put_many({first: b"1", "models/a": b"", second: b"22", "models/b": b""})
    assert denied.value.filename == "models/a"
    reader = cache.client(access_key_id="reader")
    assert reader.get_many([first, second]) == [b"1", b"22"]
    with pytest.raises(ValueError, match=f"{second}.*too short"):
        reader.read_many_into({first: bytearray(1), second: bytearray(1)})
    with pytest.raises(PermissionError):
        reader.put_many({first: b"", second: b""})
    with pytest.raises(PermissionError):
        cache.client(access_key_id="reader").get_many(["models/a", "models/b"])
    assert reader.get_many([first, second]) == [b"1", b"22"]
    with pytest.raises(OSError) as full:
        cache.client().put_many({f"small/{path}/{number}": bytes(MIB // 2) for number in range(3)})
    cache.client().delete_many(f"small/{path}/{number}" for number in range(3))
    assert full.value.errno == errno.ENOSPC


def test_invalid_batches_are_refused(tmp_path: Path) -> None:
    with closing(Cache(tmp_path, ["open,public=true"])) as cache:

        def post(kind: str, body: bytes, digested: bytes) -> tuple[int, bytes]:
            url = f"{cache.url}/open?ic-batch={kind}&ic-digest={hashlib.sha256(digested).hexdigest()}"
            try:
                with urllib.request.urlopen(url, body, TIMEOUT) as response:
                    return response.status, response.read()
            except urllib.error.HTTPError as error:
                return error.code, error.read()

        cache.client().put("open/a", b"contents")
        valid = record(b"a")
        status, body = post("get", valid, valid)
        assert status == 200 and body.endswith(b"contents")
        assert post("put", valid, valid)[0] == 403
        assert post("get", valid, record(b"b"))[0] == 400
        for invalid in valid[:-1], valid * 65, record(b"a\0name"), b"\xff" * 8:
            status, body = post("get", invalid, invalid)
            assert status == 400 and b"The batch is invalid" in body


@contextmanager
def server_that_answers_batches_with(status: int) -> Iterator[tuple[Client, list[str]]]:
    """Yields a client of a server that refuses each PUT, and the methods that this has got."""
    methods: list[str] = []

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def answer(self) -> None:
            methods.append(self.command)
            self.rfile.read(int(self.headers["content-length"]))
            self.send_response(status if self.command == "POST" else 403)
            self.send_header("content-length", "0")
            self.end_headers()

        do_POST = do_PUT = answer

        def log_message(self, *_: Any, **__: Any) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield Client(f"http://127.0.0.1:{server.server_port}"), methods
        finally:
            server.shutdown()


@pytest.mark.parametrize(("status", "error"), [(501, PermissionError), (503, ConnectionAbortedError)])
def test_failed_batch_is_sent_as_single_requests(status: int, error: type[OSError]) -> None:
    objects = {"scratch/a": b"1", "scratch/b": b"2"}
    with server_that_answers_batches_with(status) as (client, methods):
        # Only a refusal shows that the batch has had no effect.
        with pytest.raises(error):
            client.put_many(objects)
        with pytest.raises(PermissionError):
            client.put_many(objects)
    assert methods.count("POST") == 1 and methods[-2:] == ["PUT", "PUT"]
