"""Writes a model as safetensors shards with new names, and then the index, which replaces the model in one step."""

from __future__ import annotations

import contextlib
import hashlib
import json
import uuid
import warnings
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from ._background import Lookup
from ._buffers import check_allocated
from ._client import Client, run_batch
from ._dtensor import is_dtensor, local_tensor
from ._group import Group
from ._model_files import INDEX, SAVED_BY, SAVED_FILES, saved_files, shards_of
from ._native import Operation
from ._safetensors_header import DTYPES, sibling
from ._steps import Layout, Steps, StepSave, check_keep, parse_step
from ._types import WriteOptions

# The size of a shard, unless one tensor is larger. A rank has two in memory.
SHARD_BYTES = 512 << 20

_SINGLE_FILE = "model.safetensors"
_LAYOUT = Layout(INDEX, lambda data: set(json.loads(data)["weight_map"].values()))
_CODES = {dtype: code for code, dtype in DTYPES.items()}


def write(
    client: Client,
    directory: str,
    tensors: Mapping[str, Any],
    files: Mapping[str, bytes],
    keep: int | None,
    group: Group,
) -> None:
    """Saves the tensors, which all ranks must have. The ranks take turns in writing a shard."""
    index = f"{directory}/{INDEX}"
    _check(tensors, group)
    check_keep(keep)
    parent, _, step = directory.rpartition("/")
    if keep and (not parent or parse_step(step) is None):
        raise ValueError(f"{directory}: with keep, the directory's name must be a step, such as 100")
    if files.keys() & {INDEX, _SINGLE_FILE}:
        raise ValueError(f"files cannot include {INDEX} or {_SINGLE_FILE}")
    others = {sibling(index, name): data for name, data in files.items()}
    digests = {name: hashlib.sha256(data).hexdigest() for name, data in files.items()}
    shards = group.once(lambda: _plan(tensors))
    if group.rank == 0:
        old_files = Lookup(lambda: _find_old_files(client, directory, bool(files)))
        rotation = StepSave(Steps(client, parent, _LAYOUT), int(step), keep) if keep else None

    def uploads() -> Iterator[Operation[str]]:
        for number, (file, names) in enumerate(shards.items()):
            own = {}
            for name in names:
                tensor = tensors[name].detach()
                if is_dtensor(tensor):
                    with group.collective():
                        tensor = tensor.full_tensor()
                if number % group.size == group.rank:
                    own[name] = tensor.cpu().resolve_conj().resolve_neg().contiguous()
            if own:
                yield client._put(f"{directory}/{file}", _serialize(own), WriteOptions(unordered=True))

    def commit() -> None:
        weight_map = {name: file for file, names in shards.items() for name in names}
        metadata = {"total_size": sum(_size(tensors[name]) for name in weight_map), SAVED_FILES: digests}
        marked = WriteOptions(metadata={SAVED_BY: "infinicache"})
        run_batch((client._put(path, data, marked) for path, data in others.items()), Operation.wait)
        try:
            old = old_files.result()
        except OSError as error:
            warnings.warn(f"the shards of an earlier model in {directory} may remain: {error}", stacklevel=5)
            # transformers would prefer this file to the index.
            old = {f"{directory}/{_SINGLE_FILE}"}
        client.put(index, json.dumps({"metadata": metadata, "weight_map": weight_map}).encode())
        client.delete_many(old - others.keys(), unordered=True)
        if rotation:
            rotation.rotate()

    run_batch(uploads(), Operation.wait, 2)
    # This is a barrier: no rank may have failed.
    group.gather(None)
    group.once(commit)


def _size(tensor: torch.Tensor) -> int:
    return tensor.numel() * tensor.dtype.itemsize


def _check(tensors: Mapping[str, Any], group: Group) -> None:
    if not tensors:
        raise ValueError("a model needs at least one tensor")
    for name, tensor in tensors.items():
        if not isinstance(name, str) or not isinstance(tensor, torch.Tensor):
            raise TypeError(f"{name!r}: expected a str and a tensor, not {type(tensor).__name__}")
        if name == "__metadata__" or tensor.dtype not in _CODES or tensor.layout != torch.strided:
            raise ValueError(f"safetensors cannot store {name!r}, with {tensor.dtype} and {tensor.layout}")
        if is_dtensor(tensor) and tensors[name].device_mesh.size() > group.size:
            raise ValueError(f"{name} is a DTensor: pass a group with all ranks of its mesh")
        check_allocated(local_tensor(tensor))
    own = {name: (tensor.dtype, tensor.shape, is_dtensor(tensor)) for name, tensor in tensors.items()}
    if group.once(lambda: own) != own:
        raise ValueError("all ranks must save tensors with the same names, dtypes and shapes")


def _plan(tensors: Mapping[str, torch.Tensor]) -> dict[str, list[str]]:
    """Returns the names in each shard. Tied weights are stored once, under the first name."""
    shards: list[list[str]] = []
    size = 0
    seen = set()
    for name, tensor in tensors.items():
        local = local_tensor(tensor)
        memory = local.device, local.data_ptr(), local.dtype, local.shape, local.stride(), local.is_conj()
        if memory in seen and local.numel():
            continue
        seen.add(memory)
        if not shards or size + _size(tensor) > SHARD_BYTES:
            shards.append([])
            size = 0
        shards[-1].append(name)
        size += _size(tensor)
    unique = uuid.uuid4().hex[:12]
    return {f"model-{unique}-{at:05}-of-{len(shards):05}.safetensors": names for at, names in enumerate(shards, 1)}


def _serialize(tensors: dict[str, torch.Tensor]) -> tuple[bytes | torch.Tensor, ...]:
    # This order aligns each tensor.
    names = sorted(tensors, key=lambda name: -tensors[name].dtype.itemsize)
    header: dict[str, Any] = {"__metadata__": {"format": "pt"}}
    offset = 0
    for name in names:
        tensor = tensors[name]
        code = _CODES[tensor.dtype]
        shape = [*tensor.shape[:-1], 2 * tensor.shape[-1]] if code == "F4" else tensor.shape
        header[name] = {"dtype": code, "shape": shape, "data_offsets": [offset, offset + tensor.nbytes]}
        offset += tensor.nbytes
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    return len(text).to_bytes(8, "little") + text, *(tensors[name] for name in names)


def _find_old_files(client: Client, directory: str, replaces_files: bool) -> set[str]:
    """Returns what a new save of `directory` replaces. The shards of a save in progress are in no index."""
    single, index = client.stat_many(f"{directory}/{name}" for name in (_SINGLE_FILE, INDEX))
    paths = {single.path} if single else set()
    if not index:
        return paths
    with contextlib.suppress(ValueError):
        paths |= {path for path in shards_of(client, index) if path.endswith(".safetensors")}
        if replaces_files:
            files = client.stat_many(sibling(index.path, name) for name in saved_files(client, index) or ())
            paths |= {file.path for file in files if file and SAVED_BY in file.metadata}
    return paths
