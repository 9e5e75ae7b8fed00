"""Loads models in the safetensors format into PyTorch tensors."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import EllipsisType
from typing import TypeAlias

import torch

from . import _safetensors_header as header
from ._base import strip_scheme
from ._client import Client, or_default, run_batch
from ._native import Operation
from ._tensors import Read, Stored, allocate, fill
from ._types import ObjectInfo

__all__ = ["Select", "load", "load_into"]

Select: TypeAlias = Callable[[str, tuple[int, ...]], slice | tuple[slice, ...] | EllipsisType | None]
"""A function from a tensor's name and stored shape to the slices to load, `...` for all of it, or None to skip it."""

# Enough for most headers.
_HEAD_BYTES = 128 << 10


def load(path: str, *, select: Select | None = None, client: Client | None = None) -> dict[str, torch.Tensor]:
    """Returns a model's tensors, in new CPU memory.

    `path` is a safetensors file, the index of a sharded model, or a directory with `model.safetensors.index.json`
    or `model.safetensors`. Raises ValueError if a file is invalid.
    """
    client = or_default(client)
    sources = _select(_find_tensors(client, path), select)
    tensors = dict(zip(sources, allocate(list(sources.values())), strict=True))
    fill(client, [Read(name, source, tensors[name]) for name, source in sources.items()])
    return tensors


def load_into(
    path: str, tensors: Mapping[str, torch.Tensor], *, select: Select | None = None, client: Client | None = None
) -> None:
    """Fills existing tensors, such as a `state_dict()`, and converts to their dtypes. See `load` for `path`.

    Before any tensor changes, raises KeyError if one is not in the model and not tied to one that is, and ValueError
    if its shape differs. Other tensors of the model are not read.
    """
    if not isinstance(tensors, Mapping):
        raise TypeError(f"expected tensors by name, such as a state_dict(), got {type(tensors).__name__}")
    client = or_default(client)
    stored = {name: it for name, it in _find_tensors(client, path).items() if name in tensors}
    for name in tensors:
        # The format stores tied weights under only one of their names.
        if name not in stored and not any(_are_tied(tensors[name], tensors[it]) for it in stored):
            raise KeyError(f"{path} has no tensor {name!r}")
    fill(client, [Read(name, source, tensors[name]) for name, source in _select(stored, select).items()])


def _are_tied(one: torch.Tensor, other: torch.Tensor) -> bool:
    return one.device == other.device and one.dtype == other.dtype and one.is_set_to(other)


def _select(stored: dict[str, Stored], select: Select | None) -> dict[str, Stored]:
    selected = {}
    for name, source in stored.items():
        index = select(name, source.shape) if select else ...
        if index is None:
            continue
        slices = () if index is ... else index if isinstance(index, tuple) else (index,)
        if not all(isinstance(it, slice) for it in slices):
            raise TypeError(f"{name}: select returned {index!r}: expected slices, ... or None")
        if len(slices) > len(source.shape):
            raise IndexError(f"{name}: select returned {len(slices)} slices for the shape {source.shape}")
        selected[name] = source.sliced(slices)
    return selected


def _find_tensors(client: Client, path: str) -> dict[str, Stored]:
    file = _find_file(client, strip_scheme(path).rstrip("/"))
    return _read_index(client, file) if file.path.lower().endswith(".json") else _read_headers(client, [file])[0]


def _find_file(client: Client, path: str) -> ObjectInfo:
    if "/" in path and path.lower().endswith((".safetensors", ".json")):
        return client.stat(path)
    for found in client.stat_many([f"{path}/model.safetensors.index.json", f"{path}/model.safetensors"]):
        if found:
            return found
    return client.stat(path if "/" in path else f"{path}/model.safetensors")


def _read_index(client: Client, index: ObjectInfo) -> dict[str, Stored]:
    text = client.get(index.path, 0, header.MAX_HEADER_BYTES)
    weight_map = header.parse_json_object(index.path, text).get("weight_map")
    if not isinstance(weight_map, dict) or not all(isinstance(it, str) for it in weight_map.values()):
        raise ValueError(f"{index.path}: expected a weight_map from tensor names to file names")
    shards = sorted(set(weight_map.values()))
    for shard in shards:
        if {"", ".."} & set(shard.split("/")):
            raise ValueError(f"{index.path}: {shard!r} is not a file in the model's directory")
    directory = index.path.rpartition("/")[0]
    files = run_batch((client._stat(f"{directory}/{it}") for it in shards), Operation.wait)
    headers = zip(shards, _read_headers(client, files), strict=True)
    found = {name: it for shard, tensors in headers for name, it in tensors.items() if weight_map.get(name) == shard}
    for name, shard in weight_map.items():
        if name not in found:
            raise ValueError(f"{index.path}: {shard} has no tensor {name!r}")
    return found


def _read_headers(client: Client, files: list[ObjectInfo]) -> list[dict[str, Stored]]:
    heads = run_batch((client._get(it.path, 0, _HEAD_BYTES, it.etag) for it in files), Operation.wait)
    headers = []
    for file, head in zip(files, heads, strict=True):
        if (end := header.data_offset(file, head)) > len(head):
            head += client.get(file.path, len(head), end, etag=file.etag)
        headers.append(header.parse(file, head))
    return headers
