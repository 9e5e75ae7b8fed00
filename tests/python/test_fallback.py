"""Loads while the cache is unreachable."""

import errno
import pickle
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import s3fs
import safetensors.torch as reference
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from harness import MIB, Cache, Minio, closed_port
from ranks import job, wait
from samples import assert_same, assorted

from infinicache import Client
from infinicache._bucket_origin import for_load
from infinicache.checkpoint import LatestUnknownError, Reader, Run, Writer
from infinicache.safetensors import iterate, load, save


@pytest.fixture(autouse=True)
def job_environment(cache: Cache, origin: Minio, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Gives the AWS variables to the origin."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", origin.url)
    monkeypatch.setenv("INFINICACHE_SERVERS", cache.url)
    monkeypatch.setenv("INFINICACHE_FALLBACK", "ckpt=s3://origin/ckpt, Models=s3://origin/models/\r\n")
    s3fs.S3FileSystem.clear_instance_cache()
    yield
    s3fs.S3FileSystem.clear_instance_cache()


def test_model_and_checkpoint_come_from_the_origin(path: str) -> None:
    path = f"ckpt/{path}"
    save(f"{path}/model", assorted())
    dcp.save({"a": torch.ones(MIB), "b": "text"}, storage_writer=Run(path).writer(1))
    Client().flush(path)
    down = pickle.loads(pickle.dumps(Client(closed_port())))
    state = {"a": torch.zeros(MIB), "b": ""}
    with pytest.warns(RuntimeWarning, match="unreachable.*s3://origin/ckpt") as warnings:
        assert_same(load(f"{path}/model", client=down), assorted())
        dcp.load(state, storage_reader=Run(path, client=down).reader(1))
    assert [warning.category for warning in warnings].count(RuntimeWarning) == 2
    assert_same(state, {"a": torch.ones(MIB), "b": "text"})

    with pytest.raises(LatestUnknownError):
        Run(path, client=down).latest()
    with pytest.raises(ConnectionError):
        save(f"{path}/2", assorted(), keep=1, client=down)
    with pytest.raises(ConnectionError):
        load(f"{path}/model", client=Client(closed_port(), fallback={}))


def test_refusal_and_missing_file_are_final(cache: Cache, tmp_path: Path) -> None:
    reference.save_file({"a": torch.ones(1)}, tmp_path / "only.safetensors")
    fallback = dict.fromkeys(["ckpt", "scratch"], f"file://{tmp_path}")
    with pytest.warns(RuntimeWarning):
        assert load("ckpt", client=Client(closed_port(), fallback=fallback)).keys() == {"a"}
    for bucket, error in ("ckpt", PermissionError), ("scratch", FileNotFoundError):
        with pytest.raises(error):
            load(f"{bucket}/only.safetensors", client=cache.client(access_key_id="reader", fallback=fallback))


def test_cache_dies_during_loads(origin: Minio, tmp_path: Path, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("infinicache._stream.AHEAD_BYTES", 0)
    monkeypatch.setattr("infinicache._blocks.BLOCK_BYTES", MIB)
    weights = {str(number): torch.rand(MIB) for number in range(4)}
    kept, replaced = paths = [f"models/{path}/{name}.safetensors" for name in ("kept", "replaced")]
    Client(origin.url).put_many({f"origin/{file}": reference.save(weights) for file in paths})
    with closing(Cache(tmp_path, ["models=s3://origin/models"], AWS_ALLOW_HTTP="true")) as cache:
        cache.client().warm(f"models/{path}")
        client = cache.client(timeout=3)
        loads = {file: iterate(file, client=client) for file in paths}
        first = {file: next(tensors) for file, tensors in loads.items()}
        (choosing := for_load(client, kept)).stat(kept)
    Client(origin.url).put(f"origin/{replaced}", reference.save({name: torch.zeros(MIB) for name in weights}))

    with pytest.warns(RuntimeWarning, match="unreachable"):
        assert_same(dict([first[kept], *loads[kept]]), weights)
        with pytest.raises(OSError) as raised:
            next(loads[replaced])
    assert raised.value.errno == errno.ESTALE
    with pytest.raises(ConnectionError):
        choosing.stat(replaced)
    with pytest.raises(ConnectionError):
        choosing.get_many(paths)


def test_batches_come_from_the_cache_or_else_from_the_origin(cache: Cache, tmp_path: Path, path: str) -> None:
    paths = [f"{path}/{name}" for name in ("a", "missing", "b")]
    cache.client().put_many({paths[0]: b"1", paths[2]: b"22"})
    (directory := tmp_path / path.partition("/")[2]).mkdir(parents=True)
    (directory / "a").write_bytes(b"333")
    (directory / "b").write_bytes(b"4444")
    fallback = f"scratch=file://{tmp_path}"

    up = cache.client(fallback=fallback)
    up._connection = spy = Mock(wraps=up._connection)
    client = for_load(up, path)
    assert client.get_many(paths) == [b"1", None, b"22"]
    assert [info and info.size for info in client.stat_many(paths)] == [1, None, 2]
    assert [call[0] for call in spy.method_calls] == ["get_many", "stat_many"]

    client = for_load(Client(closed_port(), timeout=3, fallback=fallback), path)
    with pytest.warns(RuntimeWarning, match="unreachable"):
        assert client.get_many(paths) == [b"333", None, b"4444"]
    assert [info and info.size for info in client.stat_many(paths)] == [3, None, 4]


def load_from_both_sides(path: str, behind: Path, unreachable: str) -> None:
    dist.init_process_group("gloo")
    client = Client(unreachable if dist.get_rank() else None, fallback=f"scratch=file://{behind}")
    with pytest.raises(dcp.CheckpointException, match="different saves"):
        dcp.load({"a": torch.zeros(1)}, storage_reader=Reader(path, client=client))
    dist.barrier()


def test_ranks_never_mix_the_cache_with_an_origin_that_is_behind(tmp_path: Path, path: str) -> None:
    dcp.save({"a": torch.zeros(1)}, checkpoint_id=tmp_path / path.partition("/")[2])
    dcp.save({"a": torch.ones(1)}, storage_writer=Writer(path))
    with job(2, load_from_both_sides, path, tmp_path, closed_port()) as ranks:
        wait(ranks)


@pytest.mark.parametrize("fallback", ["s3://models", "models", "models=my-models", "=s3://a", {"a/b": "s3://a"}])
def test_invalid_fallback(fallback: Any) -> None:
    with pytest.raises(ValueError, match="expected BUCKET=URL"):
        Client(fallback=fallback)
