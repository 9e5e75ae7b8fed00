"""The checkpoint reader and writer, compared with PyTorch's."""

import inspect
import io
import os
import subprocess
import sys
import zipfile
from typing import Any

import fsspec
import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from harness import TIMEOUT, Cache, Minio, recipe
from ranks import job, wait
from samples import assert_same, assorted, mutations
from torch.distributed._shard import sharded_tensor
from torch.distributed._tensor import Shard, distribute_tensor
from torch.distributed.checkpoint._fsspec_filesystem import FsspecReader, FsspecWriter

from infinicache import Client, ObjectInfo, _background, checkpoint
from infinicache._tensors import Stored
from infinicache._torch_archive import Edges, locate, serialize
from infinicache.checkpoint import Reader, Writer


def tensors() -> dict[str, Any]:
    views = {"transposed": torch.arange(600.0).view(20, 30).T, "part": torch.arange(9)[3:5]}
    # Older versions of torch.save and torch.load lack these dtypes.
    missing = ("U16", "U32", "U64") if torch.__version__ < "2.7" else ()
    return {name: tensor for name, tensor in assorted().items() if name not in missing} | views


def blank(state: dict[str, Any]) -> dict[str, Any]:
    return {name: it.new_zeros(it.shape) if torch.is_tensor(it) else None for name, it in state.items()}


def assert_loads(reader: Any, expected: dict[str, Any]) -> None:
    dcp.load(found := blank(expected), storage_reader=reader)
    assert_same(found, expected)


def writer_for(kind: str, path: str) -> Any:
    return Writer(path) if kind == "package" else FsspecWriter(f"{kind}://{path}", sync_files=False)


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoint, "_FILE_BYTES", 4000)


def test_asynchronous_save_of_the_guide() -> None:
    exec(recipe("checkpoints", "Asynchronous saves"), {})


@pytest.mark.parametrize("kind", ["package", "s3", "infinicache"])
def test_each_reader_loads_from_each_writer(path: str, kind: str) -> None:
    state = tensors() | {"step": 7, "name": "x" * 9000, "conjugate": torch.tensor([1 + 2j]).conj()}
    dcp.save(state, storage_writer=writer_for(kind, path))
    for reader in Reader(path), FsspecReader(f"s3://{path}"), FsspecReader(f"infinicache://{path}"):
        assert_loads(reader, state)


@pytest.mark.parametrize("kind", ["package", "s3"])
def test_plain_tensors_bypass_serialization(path: str, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(torch, "load")
    if kind == "package":
        monkeypatch.delattr(torch, "save")
    dcp.save(tensors(), storage_writer=writer_for(kind, path))
    assert_loads(Reader(path), tensors())


def test_archive_is_a_valid_zip_around_the_tensors_own_memory() -> None:
    tensor = torch.rand(100_000)
    pieces = serialize(tensor)
    assert zipfile.ZipFile(io.BytesIO(b"".join(pieces))).testzip() is None
    tensor[0] = -1
    assert zipfile.ZipFile(io.BytesIO(b"".join(pieces))).testzip() == "archive/data/0"


@pytest.mark.filterwarnings("ignore:Overlapped entries")
def test_damaged_archive_is_rejected_or_has_the_same_tensor() -> None:
    def parse(data: bytes) -> Stored | None:
        edges = Edges(0, len(data))
        for offset, buffer in edges.ranges:
            buffer[:] = data[offset : offset + len(buffer)]
        return locate(ObjectInfo("file", len(data), "", 0, None, {}, None), edges)

    torch.save(torch.ones(2, 3), stock := io.BytesIO())
    for valid in stock.getvalue(), b"".join(serialize(torch.ones(2, 3))):
        accepted = list(filter(None, map(parse, mutations(valid, 2000))))
        assert 100 < len(accepted) < 1900
        for it in accepted:
            assert (it.dtype, it.shape, it.strides) == (torch.float32, (2, 3), (3, 1))
            assert 0 < it.offset <= it.file.size - it.span


def test_directory_keeps_its_checkpoint_until_the_next_is_complete(
    client: Client, path: str, patient_saves: None
) -> None:
    class Interrupted(Writer):
        def finish(self, *_: Any, **__: Any) -> None:
            raise OSError("killed")

    client.put_many({f"{path}/__notes": b"", f"{path}/__0/__0_0.distcp": b""})
    writer = Writer(path)
    dcp.save({"a": torch.ones(4)}, storage_writer=writer)
    with pytest.raises(dcp.CheckpointException, match="killed"):
        dcp.save({"a": torch.rand(4)}, storage_writer=Interrupted(path))
    assert_loads(Reader(path), {"a": torch.ones(4)})
    dcp.save({"a": torch.arange(4)}, storage_writer=writer)
    assert_loads(Reader(path), {"a": torch.arange(4)})
    assert len(list(client.list(path))) == 4


@pytest.mark.parametrize("damage", ["missing", "truncated", "zeros"])
def test_damaged_checkpoint_does_not_load(client: Client, path: str, damage: str) -> None:
    dcp.save({"a": torch.ones(5000)}, storage_writer=Writer(path))
    [file] = client.list(f"{path}/__")
    if damage == "missing":
        client.delete(file.path)
    else:
        client.put(file.path, bytes(file.size) if damage == "zeros" else client.get(file.path)[:-1])
    with pytest.raises(dcp.CheckpointException):
        dcp.load({"a": torch.zeros(5000)}, storage_reader=Reader(path))


def test_failed_save_writes_no_metadata(client: Client) -> None:
    with pytest.raises(dcp.CheckpointException):
        dcp.save({"a": torch.ones(1 << 20)}, storage_writer=Writer("small/checkpoint"))
    assert list(client.list("small/checkpoint")) == []


def test_planner_sees_each_tensor_when_it_is_full(path: str) -> None:
    shared = torch.zeros(4)

    class Negating(dcp.DefaultLoadPlanner):
        def resolve_tensor(self, read_item: Any) -> torch.Tensor:
            return shared

        def commit_tensor(self, read_item: Any, tensor: torch.Tensor) -> None:
            super().resolve_tensor(read_item).copy_(-tensor)

    state = {it: torch.rand(4) for it in "abc"}
    dcp.save(state, checkpoint_id=path, storage_writer=Writer("scratch/unused"))
    dcp.load(found := blank(state), checkpoint_id=path, storage_reader=Reader("scratch/unused"), planner=Negating())
    assert_same(found, {name: -it for name, it in state.items()})


def test_write_back_needs_no_origin(cache: Cache, origin: Minio, monkeypatch: pytest.MonkeyPatch) -> None:
    with origin.frozen():
        with pytest.warns(UserWarning, match="may remain"):
            dcp.save(tensors(), storage_writer=Writer("ckpt/outage"))
        assert_loads(Reader("ckpt/outage"), tensors())
    cache.flush("ckpt/outage")
    monkeypatch.setitem(fsspec.config.conf, "s3", {"endpoint_url": origin.url})
    assert_loads(FsspecReader("s3://origin/ckpt/outage"), tensors())


def test_async_save_keeps_the_signs_of_views(path: str) -> None:
    values = torch.polar(torch.ones(6), torch.arange(6.0))
    state = {"conjugate": values.conj(), "negated": values.conj().imag}
    saving: Any = dcp.async_save(state, storage_writer=Writer(path))
    saving.result()
    assert_loads(Reader(path), {name: view.resolve_conj().resolve_neg() for name, view in state.items()})


def sharded(tensor: torch.Tensor, dimension: int) -> Any:
    return distribute_tensor(tensor, dist.init_device_mesh("cpu", (dist.get_world_size(),)), [Shard(dimension)])


def save_rows(path: str) -> None:
    _background.LOOKUP_TIMEOUT = 60
    dist.init_process_group("gloo")
    state = {"large": sharded(assorted()["large"], 0), "ones": torch.ones(8)}
    shard = sharded_tensor.Shard.from_tensor_and_offsets(torch.ones(2), [2 * dist.get_rank()], dist.get_rank())
    # The staging must copy FSDP1's kind of sharded tensor too.
    state["ones"] = sharded_tensor.init_from_local_shards([shard], 8)
    saving: Any = dcp.async_save(state, storage_writer=Writer(path))
    state["large"].zero_()
    shard.tensor.zero_()
    saving.result()
    if "use_collectives" in inspect.signature(dcp.save).parameters:
        dcp.save({"rank": torch.tensor(-1)}, storage_writer=Writer(f"{path}/own"))
        own = {"rank": torch.tensor(dist.get_rank())}
        dcp.save(own, storage_writer=Writer(f"{path}/own"), use_collectives=False)
        assert len(list(Client().list(f"{path}/own/__{dist.get_rank()}"))) == 2
        assert_loads(Reader(f"{path}/own"), own)
    dist.destroy_process_group()


def load_rows_and_columns(path: str) -> None:
    dist.init_process_group("gloo")
    expected = assorted()["large"]
    for dimension in 0, 1:
        state = {"large": sharded(torch.zeros_like(expected), dimension)}
        dcp.load(state, storage_reader=Reader(path))
        assert torch.equal(state["large"].full_tensor(), expected)
    dist.destroy_process_group()


def test_resharding(path: str) -> None:
    with job(4, save_rows, path) as processes:
        wait(processes)
    with job(3, load_rows_and_columns, path) as processes:
        wait(processes)
    assert_loads(FsspecReader(f"s3://{path}"), {"large": assorted()["large"], "ones": torch.ones(8)})


def test_checkpoint_id_alone_requests_each_byte_once(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    state = {str(number): torch.rand(length) for number, length in enumerate([1 << 20, 9, 3 << 20, 1 << 16] * 2)}
    dcp.save(state, storage_writer=Writer(path))
    lengths = []
    get = Client.get
    read = Client.read_ranges_into

    def counted_get(*arguments: Any, **options: Any) -> bytes:
        lengths.append(len(data := get(*arguments, **options)))
        return data

    def counted_read(client: Client, path: str, ranges: Any, **options: Any) -> Any:
        lengths.extend(len(buffer) for _, buffer in ranges)
        return read(client, path, ranges, **options)

    monkeypatch.setattr(Client, "get", counted_get)
    monkeypatch.setattr(Client, "read_ranges_into", counted_read)
    loaded = {name: torch.empty_like(tensor) for name, tensor in state.items()}
    dcp.load(loaded, checkpoint_id=f"infinicache://{path}")
    assert_same(loaded, state)
    assert 1 <= sum(lengths) / sum(tensor.nbytes for tensor in state.values()) < 1.15


REGISTERED_SAVES = """
import functools, random, sys, torch, torch.distributed as dist, torch.distributed.checkpoint as dcp
from infinicache import Client, checkpoint

path, client, chooser = sys.argv[1], Client(), random.Random(0)
checkpoint.register()
dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
# Older versions save only in a thread of the same process.
kinds = getattr(dcp.state_dict_saver, "AsyncCheckpointerType", [])
ways = [dcp.save, dcp.async_save, *(functools.partial(dcp.async_save, async_checkpointer_type=it) for it in kinds)]
earlier = set()
for step, save in enumerate(chooser.sample(3 * ways, 3 * len(ways))):
    state = {f"weight-{number}": torch.full([9], step) for number in range(chooser.randint(1, 3))}
    saving = save(state, checkpoint_id=f"infinicache://{path}")
    if save is not dcp.save:
        saving.result()
    # A save that failed halfway would leave a mixture if it wrote to a file of the previous one.
    files = {file.path for file in client.list(f"{path}/") if file.path.endswith(".distcp")}
    assert files - earlier and f"{path}/__0_0.distcp" not in files, (save, files)
    earlier = files
    loaded = {name: tensor - 1 for name, tensor in state.items()}
    dcp.load(loaded, checkpoint_id=f"infinicache://{path}")
    assert all(torch.equal(loaded[name], state[name]) for name in state), save
"""


def test_registered_saves_of_any_kind_and_order_overwrite_no_file(path: str) -> None:
    command = [sys.executable, "-c", REGISTERED_SAVES, path]
    subprocess.run(command, env=os.environ | {"MASTER_ADDR": "127.0.0.1"}, check=True, timeout=TIMEOUT)


def test_register_takes_only_our_urls(
    client: Client, path: str, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in dcp.state_dict_loader, dcp.state_dict_saver:
        monkeypatch.setattr(module, "_storage_setup", vars(module)["_storage_setup"])
    if executor := getattr(dcp.state_dict_saver, "_ProcessBasedAsyncCheckpointExecutor", None):
        monkeypatch.setattr(executor, "execute_save", executor.execute_save)
    # PyTorch's own storage would use this key.
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    checkpoint.FileSystem.clear_instance_cache()
    checkpoint.register(client=client)
    for target in f"infinicache://{path}", tmp_path:
        state = {"weight": torch.ones(9)}
        dcp.save(state, checkpoint_id=target)
        state["weight"] += 1
        dcp.load(state, checkpoint_id=target)
        assert state["weight"].sum() == 9
    assert (tmp_path / ".metadata").exists()
    monkeypatch.delattr(dcp.state_dict_saver, "_storage_setup")
    with pytest.raises(RuntimeError, match="version of PyTorch"):
        checkpoint.register()
