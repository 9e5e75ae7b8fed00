"""`load_into` fills each rank's shard of a distributed tensor."""

from typing import Any

import pytest
import safetensors.torch as reference
import torch
import torch.distributed as dist
from ranks import job, wait
from torch.distributed._composable.fsdp import fully_shard
from torch.distributed._tensor import DeviceMesh, DTensor, Replicate, Shard, distribute_tensor, placement_types
from torch.distributed.device_mesh import init_device_mesh

from infinicache import Client
from infinicache.safetensors import load_into

WEIGHTS = {
    "even": torch.arange(1.0, 65).view(16, 4),
    "uneven": torch.arange(1.0, 22).view(7, 3),
    "short": torch.ones(1, 2),
}


def load_shards(path: str) -> None:
    dist.init_process_group("gloo")
    mesh = init_device_mesh("cpu", (2, 2))
    layouts: list[Any] = [[Shard(0), Shard(1)], [Shard(0), Shard(0)], [Replicate(), Shard(1)]]
    if strided := getattr(placement_types, "_StridedShard", None):
        layouts += [[strided(0, split_factor=2), inner] for inner in (Shard(0), Replicate())]
    for layout in layouts:
        expected = {name: distribute_tensor(tensor, mesh, layout) for name, tensor in WEIGHTS.items()}
        state: Any = {name: distribute_tensor(tensor.double() * 0, mesh, layout) for name, tensor in WEIGHTS.items()}
        load_into(path, state)
        for name, tensor in expected.items():
            assert torch.equal(state[name].to_local().float(), tensor.to_local()), (layout, name)

    # Older versions shard modules only on GPUs.
    if torch.__version__ >= "2.7":
        model = torch.nn.Module()
        for name, weight in WEIGHTS.items():
            model.register_parameter(name, torch.nn.Parameter(weight * 0))
        model.tied = model.even
        fully_shard(model, mesh=init_device_mesh("cpu", (4,)))
        load_into(path, model.state_dict())
        assert all(torch.equal(model.state_dict()[name].full_tensor(), weight) for name, weight in WEIGHTS.items())

    on_two_ranks = distribute_tensor(torch.zeros(16, 4), DeviceMesh("cpu", [0, 1]), [Shard(0)])
    load_into(path, {"even": on_two_ranks})
    assert on_two_ranks.to_local().tolist() == WEIGHTS["even"][dist.get_rank() * 8 :][:8].tolist()

    partial = DTensor.from_local(torch.zeros(16, 4), mesh, [placement_types.Partial(), Replicate()])
    for bad, text in (partial, "placement"), (state["uneven"], "stored shape"):
        with pytest.raises(ValueError, match=text):
            load_into(path, {"even": bad})
    dist.barrier()
    dist.destroy_process_group()


def test_each_rank_gets_its_shard(client: Client, path: str) -> None:
    client.put(path, reference.save(WEIGHTS))
    with job(4, load_shards, path) as processes:
        wait(processes)
