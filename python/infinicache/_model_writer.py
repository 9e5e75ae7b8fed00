"""Writes a model as safetensors shards with new names, and then the index, which replaces the model in one step."""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch

from ._changes import apply, random_id
from ._client import Client, run_batch
from ._folder import names_in, start_put
from ._given_tensors import Description, GivenTensors, first_names
from ._group import Group
from ._native import INDEX, SINGLE_FILE, EarlierSave, ModelSave, Operation, parse_step, recorded_files
from ._replacement import Replacement
from ._safetensors_header import DTYPES
from ._steps import Layout, check_keep, rotation_for
from ._types import WriteOptions

# The size of a shard, unless one tensor is larger. A rank has two in memory.
SHARD_BYTES = 512 << 20

_LAYOUT = Layout(INDEX, lambda data: recorded_files(INDEX, data))
_CODES = {dtype: code for code, dtype in DTYPES.items()}


def check_directory(directory: str, keep: int | None) -> None:
    """Raises ValueError if a model cannot be saved there."""
    if directory.lower().endswith((".safetensors", ".json")):
        raise ValueError(f"{directory}: expected a directory")
    check_keep(keep)
    parent, _, step = directory.rpartition("/")
    if keep and (not parent or parse_step(step) is None):
        raise ValueError(f"{directory}: with keep, the directory's name must be a step, such as 100")


class _Commit:
    """All that follows the shards. Create it before them, so that its lookups run meanwhile."""

    def __init__(
        self,
        client: Client,
        directory: str,
        shard_count: int,
        files: Mapping[str, bytes],
        keep: int | None,
        keeps_files: bool,
    ) -> None:
        """With `keeps_files`, the other files of the last save become part of this one."""
        self._client = client
        self._directory = directory
        self._save = ModelSave(directory, random_id())
        # The name of each shard, and the options with which any rank stores it.
        self.shards = {
            name: WriteOptions(metadata=self._save.metadata(name, None), unordered=True)
            for name in self._save.shard_names(shard_count)
        }
        self._files = {}
        for name, data in files.items():
            # A view refuses a number, of which `bytes` would make zeros.
            contents = data if isinstance(data, bytes) else bytes(memoryview(data))
            self._files[self._save.add_file(name, contents)] = contents
        self._replacement = Replacement(
            client, directory, [INDEX, *self.shards, *self._files], keeps_files or not files
        )
        self._rotation = rotation_for(client, directory, keep, _LAYOUT)

    def run(self, weight_map: dict[str, str], metadata: dict[str, Any]) -> None:
        client = self._client
        earlier = self._replacement.earlier()

        def put(name: str) -> Operation[str]:
            options = WriteOptions(metadata=self._save.metadata(name, earlier))
            return client._put(f"{self._directory}/{name}", self._files[name], options)

        apply(client, self._save.begin_files(earlier))
        run_batch(map(put, self._files), Operation.wait)
        apply(client, self._save.commit(earlier, weight_map, json.dumps(metadata)))
        try:
            # Replicas must not be sent to a step from which they would load other weights.
            self._replacement.check()
        except FileExistsError:
            self._delete_replaced(earlier)
            raise
        if self._rotation:
            self._rotation.publish()
        self._delete_replaced(earlier)
        if self._rotation:
            self._rotation.rotate()

    def _delete_replaced(self, earlier: EarlierSave) -> None:
        try:
            apply(self._client, self._save.delete_replaced(earlier))
        except OSError as error:
            warnings.warn(f"saved {self._directory}, but older files may remain: {error}", stacklevel=6)


def write(
    client: Client,
    directory: str,
    tensors: Mapping[str, Any],
    files: Mapping[str, bytes],
    keep: int | None,
    group: Group,
    *,
    stores_aliases: bool = False,
    keeps_files: bool = False,
) -> None:
    """Saves the tensors, which all ranks must have. The ranks take turns in writing a shard."""
    check_directory(directory, keep)
    given = GivenTensors(tensors, group)
    _check(given.descriptions)
    # Only the first rank has one.
    commit: _Commit

    def plan() -> dict[str, tuple[WriteOptions, list[str]]]:
        nonlocal commit
        # Tied weights get only their first name.
        names = given.descriptions if stores_aliases else dict.fromkeys(first_names(tensors).values())
        contents = _plan({name: given.descriptions[name].size for name in names})
        commit = _Commit(client, directory, len(contents), files, keep, keeps_files)
        return {file: (commit.shards[file], names) for file, names in zip(commit.shards, contents, strict=True)}

    shards = group.once(plan)

    def uploads() -> Iterator[Operation[str]]:
        for number, (file, (options, names)) in enumerate(shards.items()):
            own = {}
            for name in names:
                tensor = given.read(name, is_wanted=number % group.size == group.rank)
                if tensor is not None:
                    own[name] = tensor
            if own:
                yield client._put(f"{directory}/{file}", _serialize(own), options)

    run_batch(uploads(), Operation.wait, 2)
    # This is a barrier: no rank may have failed.
    group.gather(None)
    weight_map = {name: file for file, (_, names) in shards.items() for name in names}
    total_size = sum(given.descriptions[name].size for name in weight_map)
    group.once(lambda: commit.run(weight_map, {"total_size": total_size}))


def write_folder(client: Client, directory: str, folder: Path, keep: int | None) -> None:
    """Saves a local directory that has `model.safetensors` or its index. Only the names of the shards change."""
    if (folder / INDEX).exists():
        index = json.loads((folder / INDEX).read_bytes())
    else:
        with open(folder / SINGLE_FILE, "rb") as file:
            header = json.loads(file.read(int.from_bytes(file.read(8), "little")))
        header.pop("__metadata__", None)
        size = max((tensor["data_offsets"][1] for tensor in header.values()), default=0)
        index = {"metadata": {"total_size": size}, "weight_map": dict.fromkeys(header, SINGLE_FILE)}
    shards = sorted(set(index["weight_map"].values()))
    files = {name: (folder / name).read_bytes() for name in names_in(folder) if name not in (INDEX, *shards)}
    commit = _Commit(client, directory, len(shards), files, keep, keeps_files=True)
    renamed = dict(zip(shards, commit.shards, strict=True))
    uploads = (
        start_put(client, folder / old, f"{directory}/{new}", commit.shards[new]) for old, new in renamed.items()
    )
    run_batch(uploads, Operation.wait, 2)
    commit.run({name: renamed[shard] for name, shard in index["weight_map"].items()}, index["metadata"])


def _check(tensors: Mapping[str, Description]) -> None:
    if not tensors:
        raise ValueError("a model needs at least one tensor")
    for name, tensor in tensors.items():
        if name == "__metadata__" or tensor.dtype not in _CODES or tensor.layout != torch.strided:
            raise ValueError(f"safetensors cannot store {name!r}, with {tensor.dtype} and {tensor.layout}")


def _plan(sizes: Mapping[str, int]) -> list[list[str]]:
    """Returns the names of the tensors in each shard."""
    shards: list[list[str]] = []
    shard_size = 0
    for name, size in sizes.items():
        if not shards or shard_size + size > SHARD_BYTES:
            shards.append([])
            shard_size = 0
        shards[-1].append(name)
        shard_size += size
    return shards


def _serialize(tensors: dict[str, torch.Tensor]) -> tuple[bytes | torch.Tensor, ...]:
    # This order aligns each tensor, and suits loaders that read by name.
    names = sorted(tensors, key=lambda name: (-tensors[name].dtype.itemsize, name))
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
