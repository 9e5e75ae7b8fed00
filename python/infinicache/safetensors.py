"""Loads models in the safetensors format into PyTorch tensors."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import EllipsisType
from typing import TypeAlias

import torch

from ._base import strip_scheme
from ._client import Client, or_default
from ._dtensor import local_reads, local_tensor
from ._model_files import find_tensors
from ._safetensors_header import Unsupported
from ._tensors import Read, Stored, allocate, fill

__all__ = ["Select", "load", "load_into"]

Select: TypeAlias = Callable[[str, tuple[int, ...]], slice | tuple[slice, ...] | EllipsisType | None]
"""A function from a tensor's name and stored shape to the slices to load, `...` for all of it, or None to skip it."""


def load(
    path: str, *, select: Select | None = None, variant: str | None = None, client: Client | None = None
) -> dict[str, torch.Tensor]:
    """Returns a model's tensors, in new CPU memory.

    `path` is a safetensors file, the index of a sharded model, or a directory with one model. `variant`, such as
    `fp16`, chooses among a directory's files. Raises ValueError if a file is invalid or the choice is ambiguous.
    """
    client = or_default(client)
    sources = _select(find_tensors(client, strip_scheme(path).rstrip("/"), variant), select)
    tensors = dict(zip(sources, allocate(list(sources.values())), strict=True))
    fill(client, [Read(name, source, tensors[name]) for name, source in sources.items()])
    return tensors


def load_into(
    path: str,
    tensors: Mapping[str, torch.Tensor],
    *,
    select: Select | None = None,
    variant: str | None = None,
    client: Client | None = None,
) -> None:
    """Fills existing tensors, such as a `state_dict()`, and converts to their dtypes. See `load` for `path`.

    Before any tensor changes, raises KeyError if one is not in the model and not tied to one that is, and ValueError
    if its shape differs. Other tensors of the model are not read. Of a DTensor, only this rank's shard is.
    """
    if not isinstance(tensors, Mapping):
        raise TypeError(f"expected tensors by name, such as a state_dict(), got {type(tensors).__name__}")
    client = or_default(client)
    found = find_tensors(client, strip_scheme(path).rstrip("/"), variant)
    stored = {name: found[name] for name in tensors if name in found}
    for name in tensors:
        # The format stores tied weights under only one of their names.
        if name not in stored and not any(_are_tied(tensors[name], tensors[it]) for it in stored):
            raise KeyError(f"{path} has no tensor {name!r}")
    reads = [Read(name, source, tensors[name]) for name, source in _select(stored, select).items()]
    fill(client, [part for read in reads for part in local_reads(read)])


def _are_tied(one: torch.Tensor, other: torch.Tensor) -> bool:
    one = local_tensor(one)
    other = local_tensor(other)
    return one.device == other.device and one.dtype == other.dtype and one.is_set_to(other)


def _select(stored: dict[str, Stored | Unsupported], select: Select | None) -> dict[str, Stored]:
    selected = {}
    for name, source in stored.items():
        index = select(name, source.shape) if select else ...
        if index is None:
            continue
        if isinstance(source, Unsupported):
            raise ValueError(
                f"{source.file.path}: PyTorch {torch.__version__} cannot represent tensor {name!r}, "
                f"with the dtype {source.code} and the shape {source.shape}: skip it with select"
            )
        slices = () if index is ... else index if isinstance(index, tuple) else (index,)
        if not all(isinstance(it, slice) for it in slices):
            raise TypeError(f"{name}: select returned {index!r}: expected slices, ... or None")
        if len(slices) > len(source.shape):
            raise IndexError(f"{name}: select returned {len(slices)} slices for the shape {source.shape}")
        selected[name] = source.sliced(slices)
    return selected
