"""Loads and saves with GPU tensors. A test uses this machine's GPUs if it has enough, and otherwise the stand-in.

This file needs only PyTorch, NumPy, pytest, the package and the command, so that anyone with a GPU can run it.
"""

import contextlib
import importlib
import os
import random
import sys
from collections.abc import Iterator, Mapping
from typing import Any
from unittest import mock

import gpu_stand_in
import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from harness import MIB, Cache
from ranks import job, wait
from samples import assert_same, assorted
from torch.distributed._shard import sharded_tensor
from torch.distributed._tensor import DeviceMesh, DTensor, Replicate, Shard

from infinicache import Client, _blocks, _model_writer, _old_torch, _stream, check
from infinicache.checkpoint import Reader, Writer
from infinicache.safetensors import follow, iterate, load, load_into, save

RANKS = 2
REAL_GPUS = torch.cuda.device_count()


@pytest.fixture(scope="module", autouse=True)
def cache(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cache]:
    """Replaces the common cache, whose origin needs MinIO."""
    with contextlib.closing(Cache(tmp_path_factory.mktemp("gpu"), ["scratch"])) as cache:
        with mock.patch.dict(os.environ, AWS_ENDPOINT_URL=cache.url):
            yield cache


def gpus(count: int) -> contextlib.AbstractContextManager[None]:
    return contextlib.nullcontext() if REAL_GPUS >= count else gpu_stand_in.installed()


def needs(count: int) -> pytest.MarkDecorator:
    """Shows in the test's name what it runs on."""
    return pytest.mark.parametrize("count", [pytest.param(count, id="real" if REAL_GPUS >= count else "stand-in")])


def weights() -> dict[str, torch.Tensor]:
    # The last one needs several staging buffers.
    return assorted() | {"huge": torch.randint(256, (5, 4 * MIB + 1), dtype=torch.uint8)}


def moved(tensors: Mapping[str, torch.Tensor], device: Any) -> dict[str, torch.Tensor]:
    return {name: tensor.to(device, copy=True) for name, tensor in tensors.items()}


def blank(tensors: Mapping[str, torch.Tensor], device: Any) -> dict[str, torch.Tensor]:
    return {name: torch.empty(tensor.shape, dtype=tensor.dtype, device=device) for name, tensor in tensors.items()}


def assert_on(device: Any, found: Mapping[str, torch.Tensor], expected: Mapping[str, torch.Tensor]) -> None:
    assert {str(tensor.device) for tensor in found.values()} == {str(device)}
    assert_same(moved(found, "cpu"), expected)


def load_on_another_stream(path: str) -> None:
    """A call must have filled its tensors when it returns, because the caller may use them on any stream."""
    save(path, expected := weights())
    targets = blank(expected, "cuda")
    torch.cuda.synchronize()
    with torch.cuda.stream(torch.cuda.Stream()):
        load_into(path, targets)
    assert_on("cuda:0", targets, expected)
    with torch.cuda.stream(torch.cuda.Stream()):
        found = dict(iterate(path, device="cuda"))
    assert_on("cuda:0", found, expected)


def test_gpus_are_real() -> None:
    """Tells a user who means to check a GPU that the other tests have passed without one."""
    if not REAL_GPUS:
        pytest.skip(f"PyTorch {torch.__version__} finds no GPU: all tests ran on the stand-in")
    if REAL_GPUS < RANKS:
        pytest.skip("PyTorch finds only one GPU: the tests that need two ran on the stand-in")


@needs(1)
def test_tensors_are_complete_on_every_stream(path: str, count: int) -> None:
    with gpus(count):
        load_on_another_stream(path)


def test_stand_in_catches_a_missing_synchronization(path: str) -> None:
    with gpu_stand_in.installed(), mock.patch.object(torch.cuda, "current_stream"):
        with pytest.raises(AssertionError) as failure:
            load_on_another_stream(path)
    assert str(failure.value) in weights(), "the error names a tensor with wrong values"


@needs(1)
def test_targets_may_be_strided_tied_or_of_another_dtype(path: str, count: int) -> None:
    stored = {name: torch.rand(300, 200) for name in ("strided", "converted", "embedding", "on_cpu")}
    save(path, stored)
    with gpus(count):
        targets = blank(stored, "cuda") | {"on_cpu": torch.empty(300, 200)}
        targets["strided"] = torch.empty(200, 600, device="cuda")[:, ::2].T
        targets["converted"] = targets["converted"].to(torch.bfloat16)
        load_into(path, targets | {"head": targets["embedding"][:7]})
        assert_same(moved(targets, "cpu"), stored | {"converted": stored["converted"].to(torch.bfloat16)})


@needs(2)
def test_model_may_span_gpus(path: str, count: int) -> None:
    save(path, expected := {str(number): torch.rand(1000) for number in range(4)})
    with gpus(count):
        targets = {name: torch.empty(1000, device=f"cuda:{int(name) % 2}") for name in expected}
        with torch.cuda.stream(torch.cuda.Stream(0)), torch.cuda.stream(torch.cuda.Stream(1)):
            load_into(path, targets)
        assert_same(moved(targets, "cpu"), expected)


@needs(1)
def test_saved_steps_are_followed(path: str, count: int) -> None:
    with gpus(count):
        targets = blank(assorted(), "cuda")
        steps = follow(path, lambda url: load_into(url, targets))
        for step in 1, 2:
            expected = assorted() | {"large": torch.full((1001, 700), float(step)).T}
            tensors = moved(expected, "cuda")
            save(f"{path}/{step}", tensors | {"tied": tensors["large"]}, keep=1)
            assert_same(load(f"{path}/{step}"), expected)
            assert next(steps)[0] == step
            assert_on("cuda:0", targets, expected)


@needs(1)
def test_checkpoint(path: str, count: int) -> None:
    expected = {"weight": torch.rand(700, 1001), "transposed": torch.rand(20, 30).T, "step": torch.tensor(7)}
    with gpus(count):
        dcp.save(moved(expected, "cuda"), storage_writer=Writer(path))
        dcp.load(found := blank(expected, "cuda"), storage_reader=Reader(path))
        assert_on("cuda:0", found, expected)


@needs(1)
def test_snapshot_of_older_pytorch_is_in_main_memory(count: int) -> None:
    with gpus(count):
        snapshot = _old_torch._snapshot({"weight": (weight := torch.ones(4, device="cuda"))})
        weight.zero_()
        assert_on("cpu", snapshot, {"weight": torch.ones(4)})


def discard_random_values(count: int) -> None:
    # The generators need nothing of transformers, which may not be installed.
    sys.modules["transformers"] = mock.Mock()
    save_generators = importlib.import_module("infinicache._pretrained_loader")._save_generators
    with gpus(count):
        torch.manual_seed(1)
        # The first load is also the process's first use of a GPU.
        for _ in range(2):
            restore = save_generators()
            rounds = []
            for _ in range(2):
                restore()
                rounds.append(torch.rand(4, device="cuda").tolist())
            assert rounds[0] == rounds[1]


@needs(1)
def test_discarded_round_of_from_pretrained_changes_no_generator(count: int) -> None:
    with job(1, discard_random_values, count) as processes:
        wait(processes)


@needs(1)
def test_client_refuses_gpu_tensors(path: str, count: int) -> None:
    with gpus(count):
        for call in Client().put, Client().read_into:
            with pytest.raises(ValueError, match="expected cpu"):
                call(path, torch.ones(8, device="cuda"))


@needs(1)
def test_check_command(path: str, count: int, capsys: pytest.CaptureFixture[str]) -> None:
    save(path, weights())
    with gpus(count), mock.patch("sys.argv", ["check", path]), pytest.raises(SystemExit, match="0"):
        check._main()
    assert "all correct" in capsys.readouterr().out


def check_in_group(count: int, path: str) -> None:
    os.environ["RANK"] = os.environ["LOCAL_RANK"]
    with gpus(count), mock.patch("sys.argv", ["check", path]):
        with pytest.raises(SystemExit, match="0"):
            check._main()
        wait_for_ranks(torch.device("cuda"))


@needs(RANKS)
def test_check_command_in_group(path: str, count: int) -> None:
    save(path, assorted())
    with job(count, check_in_group, count, path) as processes:
        wait(processes)


def wait_for_ranks(device: torch.device) -> None:
    """No rank may end while another still receives from it."""
    dist.all_reduce(done := torch.ones(1, device=device))
    assert done.item() == RANKS


def in_group(count: int, backend: str, binding: str, path: str) -> None:
    _blocks.BLOCK_BYTES = _model_writer.SHARD_BYTES = MIB
    _stream.AHEAD_BYTES = 2 * MIB
    with gpus(count):
        device = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
        if binding == "set_device":
            torch.cuda.set_device(device)
        dist.init_process_group(backend, device_id=device if binding == "device_id" else None)
        save_and_load(dist.group.WORLD, device, path)
        fail_in_one_rank(dist.group.WORLD, device, path)
        wait_for_ranks(device)


def save_and_load(group: Any, device: torch.device, path: str) -> None:
    expected = assorted()
    save(path, moved(expected, device), group=group)
    assert_same(load(path, group=group), expected)
    assert_on(device, dict(iterate(path, device=device, group=group)), expected)
    # The second time, only one rank has its targets on a GPU.
    for place in device, device if group.rank() else "cpu":
        load_into(path, targets := blank(expected, place), group=group)
        assert_on(place, targets, expected)

    generator = random.Random(group.rank())
    for _ in range(5):
        part = tuple(slice(generator.randrange(300), None, generator.randint(1, 2)) for _ in range(2))

        def select(name: str, _: object, part: Any = part) -> Any:
            return part if name == "large" else None

        found = dict(iterate(path, select=select, device=device, group=group))
        assert_on(device, found, {"large": expected["large"][part]})


def fail_in_one_rank(group: Any, device: torch.device, path: str) -> None:
    expected = assorted()
    wrong = {"absent": torch.ones(1, device=device)} if group.rank() else {}
    with pytest.raises(KeyError) if wrong else pytest.raises(RuntimeError, match="rank 1 of the group failed"):
        load_into(path, blank(expected, device) | wrong, group=group)
    assert_on(device, dict(iterate(path, device=device, group=group)), expected)


@needs(RANKS)
@pytest.mark.parametrize(
    ("backend", "binding"),
    [("nccl", "device_id"), ("nccl", "set_device"), ("cpu:gloo,cuda:nccl", "device_id"), ("gloo", "set_device")],
)
def test_group(path: str, count: int, backend: str, binding: str) -> None:
    with job(count, in_group, count, backend, binding, path) as processes:
        wait(processes)


def with_sharded_model(count: int, backend: str, path: str) -> None:
    _model_writer.SHARD_BYTES = 1
    with gpus(count):
        torch.cuda.set_device(device := torch.device("cuda", int(os.environ["LOCAL_RANK"])))
        dist.init_process_group(backend)
        for place in device, torch.device("cpu"):
            follow_dtensors(dist.group.WORLD, place, f"{path}/{place.type}")
            save_sharded_tensor(dist.group.WORLD, place, f"{path}/fsdp1")
        wait_for_ranks(device)


def follow_dtensors(group: Any, place: torch.device, path: str) -> None:
    """The mesh is on GPUs. With its shards in main memory, the model is one that FSDP offloads."""
    mesh = DeviceMesh("cuda", list(range(RANKS)))
    placements = {"rows": Shard(0), "columns": Shard(1), "whole": Replicate()}
    expected = {name: torch.arange(24.0).view(4, 6) + at for at, name in enumerate(placements)}
    own = {name: expected[name].chunk(RANKS, axis)[group.rank()] for axis, name in enumerate(["rows", "columns"])}
    own["whole"] = expected["whole"]

    def distributed(shards: Mapping[str, torch.Tensor]) -> dict[str, Any]:
        return {
            name: DTensor.from_local(shard, mesh, [placements[name]], run_check=False).to(place)
            for name, shard in shards.items()
        }

    tensors = distributed(moved(own, "cuda"))
    save(f"{path}/1", tensors | {"tied": tensors["rows"]}, keep=1, group=group)
    assert_same(load(f"{path}/1"), expected)
    targets = distributed(blank(own, "cuda"))
    next(follow(path, lambda url: load_into(url, targets, group=group), group=group))
    assert_on(place, {name: target.to_local() for name, target in targets.items()}, own)


def save_sharded_tensor(group: Any, place: torch.device, path: str) -> None:
    whole = torch.arange(24.0).view(RANKS, -1)
    parts = [sharded_tensor.ShardMetadata([rank, 0], [1, whole.shape[1]], f"rank:{rank}/cpu") for rank in range(RANKS)]
    shard = sharded_tensor.Shard(whole[group.rank()][None].clone(), parts[group.rank()])
    metadata = sharded_tensor.ShardedTensorMetadata(parts, whole.shape, sharded_tensor.TensorProperties(whole.dtype))
    tensor = sharded_tensor.ShardedTensor._init_from_local_shards_and_global_metadata([shard], metadata)
    shard.tensor = shard.tensor.to(place)
    save(path, {"weight": tensor}, group=group)
    assert_same(load(path, group=group), {"weight": whole})


@needs(RANKS)
@pytest.mark.parametrize("backend", ["nccl", "cpu:gloo,cuda:nccl"])
def test_sharded_model(path: str, count: int, backend: str) -> None:
    with job(count, with_sharded_model, count, backend, path) as processes:
        wait(processes)
