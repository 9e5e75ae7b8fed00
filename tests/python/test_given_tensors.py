"""`save` stores every tensor that it is given, also if the tensors are lazy, offloaded or sharded."""

import datetime
import random
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from ranks import job, wait
from samples import assert_same, assorted
from torch.distributed._shard import sharded_tensor
from torch.distributed._tensor import DeviceMesh, DTensor, Replicate, Shard, distribute_tensor
from torch.utils._pytree import tree_map_only

from infinicache import Client, _model_writer
from infinicache.safetensors import load, load_into, save

Tensors = dict[str, torch.Tensor]


class Lazy(Mapping[str, torch.Tensor]):
    """Creates a tensor on each access."""

    def __init__(self, names: Iterable[str], create: Callable[[str], torch.Tensor]) -> None:
        self._names = list(names)
        self._create = create

    def __getitem__(self, name: str) -> torch.Tensor:
        return self._create(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class LazyDict(Tensors):
    def __getitem__(self, name: str) -> torch.Tensor:
        return super().__getitem__(name).clone()


class MissingDict(Tensors):
    """Has the `__getitem__` of `dict`, but no entries."""

    def __init__(self, lazy: Lazy) -> None:
        self._lazy = lazy

    def __missing__(self, name: str) -> torch.Tensor:
        return self._lazy[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._lazy)


class Offloaded(torch.Tensor):
    """A tensor without an address, whose values appear when an operation needs them."""

    stored: torch.Tensor

    @staticmethod
    def __new__(cls, stored: torch.Tensor) -> "Offloaded":
        tensor: Any = torch.Tensor._make_wrapper_subclass(cls, stored.shape, dtype=stored.dtype)
        tensor.stored = stored
        return tensor

    @classmethod
    def __torch_dispatch__(  # type: ignore[override]
        cls, function: Any, types: Any, arguments: Any = (), options: Any = None
    ) -> Any:
        return function(*tree_map_only(cls, lambda tensor: tensor.stored.clone(), arguments), **options or {})


def through_one_buffer(tensors: Tensors) -> Lazy:
    buffer = torch.empty(max(tensor.nbytes for tensor in tensors.values()) + 8, dtype=torch.uint8)

    def stage(name: str) -> torch.Tensor:
        tensor = tensors[name]
        return buffer[: tensor.nbytes].view(tensor.dtype).view(tensor.shape).copy_(tensor)

    return Lazy(tensors, stage)


MAPPINGS: dict[str, Callable[[Tensors], Mapping[str, torch.Tensor]]] = {
    "dict": dict,
    "new tensors": lambda tensors: Lazy(tensors, lambda name: tensors[name].clone()),
    "subclass of dict": LazyDict,
    "one buffer": through_one_buffer,
    "dict with __missing__": lambda tensors: MissingDict(through_one_buffer(tensors)),
    "offloaded": lambda tensors: {name: Offloaded(tensor) for name, tensor in tensors.items()},
}


def random_model(generator: random.Random) -> Tensors:
    """Returns tensors with few shapes, among them ties, and views that have the same address but other values."""
    values = torch.Generator().manual_seed(generator.getrandbits(32))
    tensors: list[torch.Tensor] = []
    while len(tensors) < 20:
        size = generator.choice([0, 1, 4, 4, 16])
        base = torch.randn(size, size, dtype=torch.complex64, generator=values)
        views = [base, base, base.T, base.conj(), base.real, base.imag, base.conj().imag, base[:1]]
        tensors += generator.sample(views, generator.randint(1, 4))
    generator.shuffle(tensors)
    return {f"layers.{number}": tensor for number, tensor in enumerate(tensors)}


@pytest.mark.parametrize("kind", MAPPINGS)
def test_random_models_are_restored(path: str, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in range(10):
        generator = random.Random(seed)
        monkeypatch.setattr(_model_writer, "SHARD_BYTES", generator.choice([500, 5000, 1 << 20]))
        tensors = random_model(generator)
        save(f"{path}/{seed}", MAPPINGS[kind](tensors))
        stored = load(f"{path}/{seed}")
        for name, tensor in tensors.items():
            # Only a tied weight may be left to another name.
            ties = [other for other in stored if tensors[other].data_ptr() == tensor.data_ptr()]
            candidates = [name] if name in stored else ties
            assert any(torch.equal(stored[candidate], tensor) for candidate in candidates), (seed, name)


def test_lazy_mapping_may_have_any_dtype(path: str) -> None:
    tensors = assorted()
    save(path, Lazy(tensors, tensors.__getitem__))
    assert_same(load(path), tensors)


def test_lazy_mapping_is_never_in_memory_whole(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_model_writer, "SHARD_BYTES", 2 * 400)
    storages: list[Any] = []
    alive = []

    def watch(tensor: torch.Tensor) -> torch.Tensor:
        storages.append(weakref.ref(tensor.untyped_storage()))
        alive.append(sum(storage() is not None for storage in storages))
        return tensor

    # The save's own copies count too.
    serialize = _model_writer._serialize
    monkeypatch.setattr(_model_writer, "_serialize", lambda own: serialize({name: watch(own[name]) for name in own}))
    accessed = []

    def create(name: str) -> torch.Tensor:
        accessed.append(name)
        return watch(torch.full([100], float(name)))

    names = [str(number) for number in range(30)]
    save(path, Lazy(names, create))
    assert accessed == names * 2
    # Two shards, and the tensor that is being copied.
    assert max(alive) <= 5
    assert_same(load(path), {name: torch.full([100], float(name)) for name in names})


def test_tensor_without_values_or_with_a_changing_shape_is_refused(client: Client, path: str) -> None:
    with pytest.raises(ValueError, match="head: .*meta"):
        save(path, {"body": torch.ones(1), "head": torch.ones(1, device="meta")})
    sizes = iter(range(1, 10))
    with pytest.raises(ValueError, match="head: .*changed during the save"):
        save(path, Lazy(["head"], lambda _: torch.ones(next(sizes))))
    assert not list(client.list(path))


def save_gathered_on_access(path: str, weights: Tensors, mesh: DeviceMesh) -> None:
    shards = {name: distribute_tensor(tensor, mesh, [Shard(0)]) for name, tensor in weights.items()}
    save(path, Lazy(shards, lambda name: shards[name].full_tensor()), group=dist.group.WORLD)
    assert_same(load(path), weights)


def fail_between_accesses(path: str, weights: Tensors, mesh: DeviceMesh) -> None:
    """No rank may enter the mapping's next collective once another has given up."""
    shards = {name: distribute_tensor(tensor, mesh, [Shard(0)]) for name, tensor in weights.items()}
    gathered = Lazy(shards, lambda name: shards[name].full_tensor())

    class Unreachable(Client):
        def _put(self, *_: Any) -> Any:  # type: ignore[override]
            raise ConnectionRefusedError

    is_faulty = dist.get_rank() == 1
    with pytest.raises(ConnectionError) if is_faulty else pytest.raises(RuntimeError, match="rank 1 of the group"):
        save(path, gathered, group=dist.group.WORLD, client=Unreachable() if is_faulty else None)
    with pytest.raises(ValueError if is_faulty else RuntimeError, match="same names"):
        save(path, Lazy(list(shards)[dist.get_rank() :], gathered.__getitem__), group=dist.group.WORLD)


def save_one_shard_in_two_roles(path: str, mesh: DeviceMesh) -> None:
    local = torch.ones(2, 2)
    placements = {"rows": Shard(0), "tied": Shard(0), "columns": Shard(1), "whole": Replicate()}
    tensors = {name: DTensor.from_local(local, mesh, [placement]) for name, placement in placements.items()}
    save(path, tensors, group=dist.group.WORLD)
    assert_same(load(path), {"rows": torch.ones(4, 2), "columns": torch.ones(2, 4), "whole": local})
    load_into(path, tensors)


def save_offloaded_shards(path: str, weights: Tensors, mesh: DeviceMesh) -> None:
    """The mesh claims to be on GPUs, and like NCCL refuses to gather shards that have not been moved there."""
    shards = {name: distribute_tensor(tensor, mesh, [Shard(0)]) for name, tensor in weights.items()}
    gather = DTensor.full_tensor

    def move(tensor: Any, device: str) -> Any:
        tensor.moved_to = device
        return tensor

    def gather_on_gpu(tensor: Any) -> torch.Tensor:
        assert getattr(tensor, "moved_to", "cpu") == "cuda"
        with mock.patch.object(DTensor, "device_mesh", mesh):
            return gather(tensor)

    gpu_mesh = mock.Mock(wraps=mesh, device_type="cuda")
    with mock.patch.multiple(DTensor, to=move, full_tensor=gather_on_gpu, device_mesh=gpu_mesh):
        save(path, shards, group=dist.group.WORLD)
    assert_same(load(path), weights)


def save_from_outside_of_the_mesh(path: str, weights: Tensors) -> None:
    mesh = DeviceMesh("cpu", [0])
    shards = {name: distribute_tensor(tensor, mesh, [Shard(0)]) for name, tensor in weights.items()}
    with pytest.raises(ValueError if dist.get_rank() else RuntimeError, match="mesh lacks this rank"):
        save(path, shards, group=dist.group.WORLD)


def save_sharded(path: str) -> None:
    dist.init_process_group("gloo", timeout=datetime.timedelta(seconds=20))
    _model_writer.SHARD_BYTES = 1
    weights = {str(number): torch.arange(15.0).view(5, 3) + number for number in range(4)}
    mesh = DeviceMesh("cpu", [0, 1])
    save_gathered_on_access(f"{path}/lazy", weights, mesh)
    fail_between_accesses(f"{path}/failed", weights, mesh)
    save_one_shard_in_two_roles(f"{path}/roles", mesh)
    save_offloaded_shards(f"{path}/offloaded", weights, mesh)
    save_from_outside_of_the_mesh(f"{path}/outside", weights)
    dist.barrier()


def test_sharded_tensors_are_stored_whole_or_refused(path: str) -> None:
    with job(2, save_sharded, path) as processes:
        wait(processes)


def in_pieces(tensor: torch.Tensor, dimension: int, own: list[range], group: Any = None) -> Any:
    """Returns a ShardedTensor of which this rank has the ranges `own` of one dimension."""
    shards = []
    for indices in own:
        offsets = [indices.start if axis == dimension else 0 for axis in range(tensor.ndim)]
        piece = tensor.narrow(dimension, indices.start, len(indices)).contiguous()
        shards.append(sharded_tensor.Shard.from_tensor_and_offsets(piece, offsets, dist.get_rank()))
    return sharded_tensor.init_from_local_shards(shards, *tensor.shape, process_group=group)


def save_sharded_tensors_of_fsdp1(path: str) -> None:
    dist.init_process_group("gloo")
    _model_writer.SHARD_BYTES = 1
    rank = dist.get_rank()
    alone = [dist.new_group([member]) for member in range(2)][rank]
    base = torch.arange(15.0).view(5, 3)
    weights = {"rows": base, "columns": (base + 1).bfloat16(), "one holder": base + 2, "hybrid": base + 3}
    tensors = {
        "rows": in_pieces(weights["rows"], 0, [range(1, 4)] if rank else [range(1), range(4, 5)]),
        "columns": in_pieces(weights["columns"], 1, [range(2, 3)] if rank else [range(2)]),
        "one holder": in_pieces(weights["one holder"], 0, [range(5)] if rank else []),
        "hybrid": in_pieces(weights["hybrid"], 0, [range(5)], alone),
    }
    save(f"{path}/whole", tensors, group=dist.group.WORLD)
    assert_same(load(f"{path}/whole"), weights)
    with pytest.raises(ValueError, match="rows is a ShardedTensor: pass a group"):
        save(f"{path}/refused", tensors)
    assert not list(Client().list(f"{path}/refused/"))

    def count_collectives(shards: int) -> int:
        whole = torch.full([shards], -0.0)
        pieces = in_pieces(whole, 0, [range(at, at + 1) for at in range(rank, shards, 2)])
        with mock.patch.object(dist, "all_reduce", wraps=dist.all_reduce) as check:
            save(f"{path}/{shards}", {"whole": pieces}, group=dist.group.WORLD)
        assert load(f"{path}/{shards}")["whole"].signbit().all()
        return check.call_count

    # A job has as many shards of each tensor as it has ranks.
    assert count_collectives(2) == count_collectives(64)
    dist.barrier()


def test_sharded_tensors_of_fsdp1_are_stored_whole_or_refused(path: str) -> None:
    with job(2, save_sharded_tensors_of_fsdp1, path) as processes:
        wait(processes)
