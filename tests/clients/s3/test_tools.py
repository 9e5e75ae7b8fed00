"""The AWS CLI, rclone, s5cmd and mc copying files, and sccache caching a compilation."""

import json
import os
import time
from pathlib import Path

import pytest
from support import ENDPOINT, MIB, data, files, keys, read, recipe, same, shell

TREE = {
    "empty": b"",
    "large.bin": data(12 * MIB + 1),
    "a b/c+d&e=f.txt": b"odd",
    "a b/é/日本語": data(70_000),
    **{f"many/{number}": data(1000, number) for number in range(30)},
}
# For each tool: how it names a bucket, and its commands that mirror a tree and that delete one.
TOOLS = {
    "aws": ("s3://", "aws s3 sync --delete {}/ {}/", "aws s3 rm --recursive {}/"),
    "rclone": ("cache:", "rclone sync {} {}", "rclone purge {}"),
    "s5cmd": ("s3://", "s5cmd sync --delete '{}/*' {}/", "s5cmd rm '{}/*'"),
}


def tool(command):
    return shell(recipe("Copy tools", "sh") + command)


@pytest.fixture
def tree():
    for name, body in TREE.items():
        Path("tree", name).parent.mkdir(parents=True, exist_ok=True)
        Path("tree", name).write_bytes(body)
    return Path("tree")


@pytest.mark.parametrize("bucket", ["scratch", "results"])
@pytest.mark.parametrize("name", TOOLS)
def test_tree_is_uploaded_copied_downloaded_and_deleted(s3, tree, name, bucket):
    scheme, sync, delete = TOOLS[name]
    first, second = (f"{scheme}{bucket}/{name}/{it}" for it in ("first", "second"))
    s3.put_object(Bucket=bucket, Key=f"{name}/first/stale", Body=b"stale")
    tool(sync.format(tree, first))
    assert keys(s3, bucket, f"{name}/") == sorted(f"{name}/first/{it}" for it in TREE)
    tool(sync.format(first, second))
    tool(sync.format(second, "back"))
    assert same(files(Path("back")), TREE)
    tool(delete.format(f"{scheme}{bucket}/{name}"))
    assert keys(s3, bucket, f"{name}/") == []


@pytest.mark.parametrize("name", TOOLS)
def test_tree_is_downloaded_from_an_origin(origin, tree, name):
    scheme, sync, _ = TOOLS[name]
    origin.upload("lake", f"{name}/", tree)
    tool(sync.format(f"{scheme}lake/{name}", "back"))
    assert same(files(Path("back")), TREE)


def test_rclone_keeps_times_and_hashes(s3, tree):
    os.utime(tree / "large.bin", (1e9, 1e9))
    tool("rclone copy tree cache:scratch/times; rclone check tree cache:scratch/times")
    # With nothing to copy, this option makes rclone exit with 9.
    tool("rclone copy --error-on-no-transfer tree cache:scratch/times && exit 1 || [ $? = 9 ]")
    (listed,) = json.loads(tool("TZ=UTC rclone lsjson cache:scratch/times/large.bin"))
    assert listed["ModTime"].startswith("2001-09-09T01:46:40")
    # A stream of unknown length is uploaded in parts.
    tool("cat tree/large.bin | rclone rcat cache:scratch/times/piped")
    assert same(read(s3, "scratch", "times/piped"), TREE["large.bin"])


def test_s5cmd_streams(tree):
    tool("s5cmd pipe --part-size 5 s3://scratch/piped <tree/large.bin")
    tool("s5cmd cat --part-size 5 s3://scratch/piped | cmp - tree/large.bin")


@pytest.mark.parametrize("bucket", ["scratch", "results"])
@pytest.mark.parametrize(
    ("flags", "kind"), [("", "AWS4-HMAC-SHA256-PAYLOAD"), ("--checksum CRC32C", "UNSIGNED-PAYLOAD-TRAILER")]
)
def test_minio_client_sends_chunks(s3, tree, bucket, flags, kind):
    alias = 'export MC_HOST_cache="http://$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY@${AWS_ENDPOINT_URL#http://}"'
    requests = shell(f"{alias}; mc --debug cp {flags} tree/large.bin cache/{bucket}/{kind} 2>&1")
    assert f"STREAMING-{kind}" in requests.split()
    assert same(read(s3, bucket, kind), TREE["large.bin"])


def test_aws_over_https(tree):
    aws = f"aws --endpoint-url {ENDPOINT.replace('http', 'https')} s3 cp"
    tool(f"{aws} tree/large.bin s3://scratch/secure; {aws} s3://scratch/secure - | cmp - tree/large.bin")


def test_build_cache_recipe(s3, monkeypatch):
    monkeypatch.setenv("SCCACHE_SERVER_UDS", f"\\x00sccache-{os.getpid()}")
    # Makes the server exit if this test fails before stopping it.
    monkeypatch.setenv("SCCACHE_IDLE_TIMEOUT", "60")
    Path("main.c").write_text('#include <stdio.h>\nint main(void) { puts("compiled"); }\n')
    # sccache turns read-only if its first write times out, so wake the nodes before it starts.
    s3.put_object(Bucket="scratch", Key="wake", Body=b"1")

    def build():
        """Compiles with a new server, and returns its numbers of hits and misses."""
        try:
            shell(recipe("A build cache", "sh"))
            deadline = time.monotonic() + 120
            # The result is stored after the compilation has returned.
            while not [key for key in keys(s3, "scratch", "sccache/") if not key.endswith(".sccache_check")]:
                assert time.monotonic() < deadline, shell("sccache --show-stats")
                time.sleep(0.05)
            stats = json.loads(shell("sccache --show-stats --stats-format=json"))["stats"]
        finally:
            shell("sccache --stop-server")
        assert shell("cc main.o -o main && ./main && rm main.o main") == "compiled\n"
        return [sum(stats[name]["counts"].values()) for name in ("cache_hits", "cache_misses")]

    assert build() == [0, 1]
    assert build() == [1, 0]
