"""Finds the parts of a stored tensor that belong in this rank's shard of a DTensor."""

from __future__ import annotations

import itertools
import sys
from typing import Any

import torch

from ._tensors import Read, check_shape


def is_dtensor(tensor: object) -> bool:
    """Returns whether this is a DTensor."""
    # Importing these modules takes long, and some builds lack them. The second is the name before PyTorch 2.5.
    modules = map(sys.modules.get, ("torch.distributed.tensor", "torch.distributed._tensor"))
    return any(isinstance(tensor, getattr(module, "DTensor", ())) for module in modules)


def local_tensor(tensor: Any) -> torch.Tensor:
    """Returns this rank's shard of a DTensor, or any other tensor unchanged."""
    return tensor.detach().to_local() if is_dtensor(tensor) else tensor


def local_reads(read: Read) -> list[Read]:
    """Returns the reads that fill this rank's part of the target. Does not communicate with other ranks."""
    if not is_dtensor(read.target):
        return [read]
    check_shape(read)
    target: Any = read.target
    if (coordinate := target.device_mesh.get_coordinate()) is None:
        return []

    # A strided shard is no single block, so the placements split the indices of each dimension, as they would values.
    indices = [torch.arange(size, device="cpu") for size in target.shape]
    for axis, placement in enumerate(target.placements):
        if placement.is_replicate():
            continue
        if not hasattr(placement, "_split_tensor"):
            raise ValueError(f"{read.name}: unsupported placement {placement!r}: expected Shard or Replicate")
        shape = [1] * target.ndim
        shape[placement.dim] = len(indices[placement.dim])
        count = target.device_mesh.size(axis)
        parts, _ = placement._split_tensor(indices[placement.dim].view(shape), count, with_padding=False)
        indices[placement.dim] = parts[coordinate[axis]].flatten()

    local = local_tensor(target)
    expected = tuple(map(len, indices))
    if 0 in expected and not local.numel():
        return []
    if local.shape != expected:
        raise ValueError(f"{read.name}: the shard's shape is {tuple(local.shape)}, but its placements give {expected}")
    reads = []
    for block in itertools.product(*map(_ranges, indices)):
        source = read.source.sliced([stored for stored, _ in block])
        reads.append(Read(read.name, source, local[tuple(own for _, own in block)]))
    return reads


def _ranges(indices: torch.Tensor) -> list[tuple[slice, slice]]:
    """Returns each run of consecutive indices, and its position among them."""
    bounds = [0, *((indices.diff() != 1).nonzero().flatten() + 1).tolist(), len(indices)]
    return [
        (slice(int(indices[start]), int(indices[end - 1]) + 1), slice(start, end))
        for start, end in itertools.pairwise(bounds)
    ]
