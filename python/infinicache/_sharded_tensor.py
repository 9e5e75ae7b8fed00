"""Gathers a ShardedTensor, which the sharded state dict of FSDP1 has in place of a DTensor."""

from __future__ import annotations

import math
import sys
from typing import Any

import torch

from ._group import Group

# The offset and the size of a shard in each dimension.
_Extent = tuple[tuple[int, ...], tuple[int, ...]]


def is_sharded_tensor(tensor: object) -> bool:
    """Returns whether this is a ShardedTensor."""
    # Importing this module takes long, and some builds lack it.
    module = sys.modules.get("torch.distributed._shard.sharded_tensor")
    return isinstance(tensor, getattr(module, "ShardedTensor", ()))


def gather_shards(name: str, tensor: Any, group: Group, *, is_wanted: bool) -> torch.Tensor | None:
    """Returns the whole tensor in main memory, or None if only another rank wants it. All ranks must call it.

    Raises ValueError if the ranks of `group` do not have all shards.
    """
    own: dict[_Extent, torch.Tensor] = {
        (tuple(shard.metadata.shard_offsets), tuple(shard.metadata.shard_sizes)): shard.tensor.detach()
        for shard in tensor.local_shards()
    }
    # With hybrid sharding, several ranks have each shard. `ShardedTensor.gather` would reach only some of the group.
    holders = {extent: rank for rank, extents in enumerate(group.gather(list(own))) for extent in extents}
    # PyTorch has checked that the shards do not overlap.
    if sum(math.prod(sizes) for _, sizes in holders) != math.prod(tensor.shape):
        raise ValueError(f"{name} is a ShardedTensor: pass a group with all ranks that have its shards")
    # One sum of bytes, because a broadcast of each shard would take as many collectives as there are ranks. Only one
    # rank sets each byte, so the sum is exact for every dtype.
    data = torch.zeros(math.prod(tensor.shape) * tensor.dtype.itemsize, dtype=torch.uint8, device=group.device)
    whole = data.view(tensor.dtype).view(tensor.shape)
    for (offsets, sizes), shard in own.items():
        if holders[offsets, sizes] == group.rank:
            whole[tuple(slice(at, at + size) for at, size in zip(offsets, sizes, strict=True))].copy_(shard)
    group.add_up(data)
    return whole.cpu() if is_wanted else None
