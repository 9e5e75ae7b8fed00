"""Each rule of the stand-in for GPUs refuses."""

import os
from collections.abc import Iterator
from typing import Any

import gpu_stand_in
import pytest
import torch
import torch.distributed as dist
from ranks import job, wait
from torch.distributed._tensor import DeviceMesh, DTensor, Shard


@pytest.fixture
def gpus() -> Iterator[None]:
    with gpu_stand_in.installed():
        yield


@pytest.mark.usefixtures("gpus")
def test_devices_do_not_mix() -> None:
    first = torch.ones(4, device="cuda")
    with torch.cuda.device(1):
        second = torch.ones(4).cuda()
    assert [str(it.device) for it in (first[1:], second + 1, first.to(second))] == ["cuda:0", "cuda:1", "cuda:1"]
    for other in second, torch.ones(4):
        with pytest.raises(RuntimeError, match="same device"):
            torch.cat([first, other])
        assert other.copy_(first * torch.tensor(2)).tolist() == [2] * 4
    with pytest.raises(TypeError, match="numpy"):
        first.numpy()
    assert first.data_ptr() >> 56 and torch.empty(4, device="cuda").all()


@pytest.mark.usefixtures("gpus")
def test_non_blocking_copies_are_late() -> None:
    source = torch.ones(4, pin_memory=True)
    target = torch.zeros(4, device="cuda")
    with torch.cuda.stream(stream := torch.cuda.Stream()):
        target.copy_(source, non_blocking=True)
        back = target.to("cpu", non_blocking=True)
    source.fill_(2)
    torch.cuda.current_stream().synchronize()
    torch.cuda.synchronize(1)
    assert target.tolist() == [0] * 4 and back[0] not in (0, 1, 2)
    stream.synchronize()
    assert target.tolist() == back.tolist() == [2] * 4
    assert source.fill_(3).to("cuda", non_blocking=True).tolist() == [3] * 4


@pytest.mark.usefixtures("gpus")
def test_each_gpu_gets_its_own_generator_on_first_use() -> None:
    torch.manual_seed(1)
    assert not torch.cuda.is_initialized() and not torch.cuda.default_generators
    first = torch.rand(4, device="cuda").tolist()
    assert torch.cuda.is_initialized()
    assert first == torch.rand(4, device="cuda:1").tolist() == torch.rand(4).tolist()
    assert first != torch.rand(4, device="cuda").tolist()


def misuse_nccl(is_bound: bool) -> None:
    with gpu_stand_in.installed():
        own = torch.device("cuda", int(os.environ["LOCAL_RANK"]))
        dist.init_process_group("nccl", device_id=own if is_bound else None)
        if is_bound:
            with pytest.raises(RuntimeError, match="constrained"):
                dist.broadcast(torch.ones(1, device="cuda:2"), 0)
            return
        for tensor, text in [
            (torch.ones(1), "device type cpu"),
            (torch.ones(2, 2, device=own).T, "contiguous"),
            (torch.ones(1, device="cuda"), "Duplicate GPU"),
            (torch.ones(1 + own.index, device=own), "different calls"),
        ]:
            with pytest.raises((RuntimeError, ValueError), match=text):
                dist.broadcast(tensor, 0)
        with pytest.raises(RuntimeError, match="Duplicate GPU"):
            dist.broadcast_object_list([None], 0)
        torch.cuda.set_device(own)
        dist.all_reduce(count := torch.ones(1, device=own))
        assert count.item() == 2

        sharded = DTensor.from_local(torch.ones(1), DeviceMesh("cuda", [0, 1]), [Shard(0)], run_check=False)
        assert sharded.device == sharded.to_local().device == sharded.full_tensor().device == own
        offloaded: Any = sharded.to("cpu")
        with pytest.raises(RuntimeError, match="device type cpu"):
            offloaded.full_tensor()


@pytest.mark.parametrize("is_bound", [False, True])
def test_nccl_refuses_misuse(is_bound: bool) -> None:
    with job(2, misuse_nccl, is_bound) as processes:
        wait(processes)
