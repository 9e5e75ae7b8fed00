"""Reads the tensors that a save is given, which may be lazy, offloaded or sharded. Knows no file format."""

from __future__ import annotations

import dataclasses
from collections.abc import Hashable, Mapping
from typing import Any

import torch

from ._buffers import check_allocated
from ._dtensor import is_dtensor, local_tensor
from ._group import Group
from ._sharded_tensor import gather_shards, is_sharded_tensor

_RANKS_DIFFER = "all ranks must save tensors with the same names, dtypes and shapes"


@dataclasses.dataclass(frozen=True)
class Description:
    """What a save knows about a tensor before it reads the values."""

    dtype: torch.dtype
    layout: torch.layout
    shape: tuple[int, ...]
    is_distributed: bool

    @classmethod
    def of(cls, tensor: torch.Tensor) -> Description:
        return cls(tensor.dtype, tensor.layout, tuple(tensor.shape), is_dtensor(tensor) or is_sharded_tensor(tensor))

    @property
    def size(self) -> int:
        """The number of bytes of the whole tensor."""
        return torch.Size(self.shape).numel() * self.dtype.itemsize


class GivenTensors:
    """The tensors of one save. All ranks of `group` must make the same calls.

    A mapping may create a tensor on each access, even by a collective. So every rank accesses every tensor, once to
    describe it and once to read it, and keeps no reference in between.
    """

    def __init__(self, tensors: Mapping[str, Any], group: Group) -> None:
        """Describes the tensors. Raises TypeError or ValueError if the values of one are out of reach."""
        self._tensors = tensors
        self._group = group
        own_names = list(tensors)
        names, self._may_communicate = group.once(lambda: (own_names, _may_be_lazy(tensors)))
        if set(names) != set(own_names):
            raise ValueError(_RANKS_DIFFER)
        self.descriptions = {name: _describe(name, self._access(name), group) for name in names}
        if group.once(lambda: self.descriptions) != self.descriptions:
            raise ValueError(_RANKS_DIFFER)

    def _access(self, name: str) -> Any:
        # A rank that has failed would never join the mapping's collective.
        if self._may_communicate:
            self._group.check()
        return self._tensors[name]

    def read(self, name: str, *, is_wanted: bool) -> torch.Tensor | None:
        """Returns the whole tensor in contiguous main memory, or None if only another rank wants it."""
        tensor = self._access(name)
        if Description.of(tensor) != self.descriptions[name]:
            raise ValueError(f"{name}: its dtype or shape changed during the save")
        if is_sharded_tensor(tensor):
            return gather_shards(name, tensor, self._group, is_wanted=is_wanted)
        tensor = tensor.detach()
        if is_dtensor(tensor):
            # FSDP offloads shards to main memory, where the NCCL group of their mesh cannot gather them.
            if tensor.device.type != tensor.device_mesh.device_type:
                tensor = tensor.to(tensor.device_mesh.device_type)
            with self._group.collective():
                tensor = tensor.full_tensor()
        if not is_wanted:
            return None
        # A lazy mapping may reuse this memory for its next tensor, before this one is sent.
        tensor = tensor.to("cpu", copy=_may_be_lazy(self._tensors))
        return tensor.resolve_conj().resolve_neg().contiguous()


def _describe(name: object, tensor: Any, group: Group) -> Description:
    if not isinstance(name, str) or not isinstance(tensor, torch.Tensor):
        raise TypeError(f"{name!r}: expected a str and a tensor, not {type(tensor).__name__}")
    if is_dtensor(tensor):
        _check_mesh(name, tensor, group)
    try:
        for part in _local_parts(tensor):
            check_allocated(part)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None
    return Description.of(tensor)


def _check_mesh(name: str, tensor: Any, group: Group) -> None:
    if tensor.device_mesh.size() > group.size:
        raise ValueError(f"{name} is a DTensor: pass a group with all ranks of its mesh")
    # Such a rank would gather an empty tensor, without an error.
    if tensor.device_mesh.get_coordinate() is None:
        raise ValueError(f"{name} is a DTensor whose mesh lacks this rank: pass a group with only the mesh's ranks")


def _local_parts(tensor: Any) -> list[torch.Tensor]:
    """Returns the parts of a tensor that this rank has."""
    if is_sharded_tensor(tensor):
        return [shard.tensor for shard in tensor.local_shards()]
    return [local_tensor(tensor)]


def _may_be_lazy(tensors: Mapping[str, Any]) -> bool:
    """Returns False if the mapping certainly holds all its tensors at once."""
    return type(tensors).__getitem__ is not dict.__getitem__ or hasattr(tensors, "__missing__")


def first_names(tensors: Mapping[str, Any]) -> dict[str, str]:
    """Returns for each name the first one that certainly has the same tensor, as tied weights do."""
    # An address identifies a tensor only while that tensor lives, and while nothing else is written there.
    if _may_be_lazy(tensors):
        return {name: name for name in tensors}
    first: dict[Hashable, str] = {}
    return {name: first.setdefault(_memory_of(tensors[name]) or name, name) for name in tensors}


def _memory_of(tensor: Any) -> Hashable | None:
    """Returns a value that two live tensors share only if they are the same view of the same memory, if it has any."""
    local = local_tensor(tensor)
    # A subclass with its own dispatch keeps its values elsewhere, for example on a disk.
    is_wrapper = type(local).__torch_dispatch__ is not torch.Tensor.__torch_dispatch__
    if is_wrapper or is_sharded_tensor(local) or not local.numel() or not local.data_ptr():
        return None
    view = local.dtype, local.shape, local.stride(), local.is_conj(), local.is_neg()
    distribution = (tensor.shape, tensor.device_mesh, tensor.placements) if is_dtensor(tensor) else None
    return local.device, local.data_ptr(), view, distribution
