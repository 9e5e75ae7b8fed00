"""Loads and saves PyTorch models in the safetensors format."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator, Mapping
from types import EllipsisType
from typing import TypeAlias

import torch
from torch.distributed import ProcessGroup

from ._base import strip_scheme
from ._client import Client, or_default
from ._dtensor import local_reads, local_tensor
from ._group import Group
from ._model_files import find_tensors
from ._model_writer import write
from ._safetensors_header import Unsupported
from ._stream import fill_together, stream
from ._tensors import Read, Stored, allocate, prepare

__all__ = ["Select", "iterate", "load", "load_into", "save"]

Select: TypeAlias = Callable[[str, tuple[int, ...]], slice | tuple[slice, ...] | EllipsisType | None]
"""A function from a tensor's name and stored shape to the slices to load, `...` for all of it, or None to skip it."""


def load(
    path: str,
    *,
    select: Select | None = None,
    variant: str | None = None,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> dict[str, torch.Tensor]:
    """Returns a model's tensors, in new CPU memory.

    `path` is a safetensors file, the index of a sharded model, or a directory with one model. `variant`, such as
    `fp16`, chooses among a directory's files. Raises ValueError if a file is invalid or the choice is ambiguous.

    All ranks of `group` must make the call, each with its own `select`. What several of them want is read once.
    """
    with Group(group) as ranks:
        client = or_default(client)
        sources = _select(_find(client, path, variant, ranks), select)
        tensors = dict(zip(sources, allocate(list(sources.values())), strict=True))
        fill_together(client, [Read(name, source, tensors[name]) for name, source in sources.items()], ranks)
        return tensors


def load_into(
    path: str,
    tensors: Mapping[str, torch.Tensor],
    *,
    select: Select | None = None,
    variant: str | None = None,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> None:
    """Fills existing tensors, such as a `state_dict()`, and converts to their dtypes. See `load` for the arguments.

    Before any tensor changes, raises KeyError if one is not in the model and not tied to one that is, and ValueError
    if its shape differs. Other tensors of the model are not read. Of a DTensor, only this rank's shard is.
    """
    with Group(group) as ranks:
        _check_mapping(tensors)
        client = or_default(client)
        found = _find(client, path, variant, ranks)
        stored = {name: found[name] for name in tensors if name in found}
        for name in tensors:
            # The format stores tied weights under only one of their names.
            if name not in stored and not any(_are_tied(tensors[name], tensors[it]) for it in stored):
                raise KeyError(f"{path} has no tensor {name!r}")
        reads = [Read(name, source, tensors[name]) for name, source in _select(stored, select).items()]
        fill_together(client, [part for read in reads for part in local_reads(read)], ranks)


def iterate(
    path: str,
    *,
    select: Select | None = None,
    variant: str | None = None,
    device: torch.device | str = "cpu",
    progress: bool = False,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> Generator[tuple[str, torch.Tensor], None, None]:
    """Yields each name and tensor of a model, in no fixed order. See `load` for the other arguments.

    It reads up to 128 MiB ahead. Each tensor is in new memory on `device`. `progress` shows a bar, and requires tqdm.
    """
    with Group(group) as ranks, contextlib.ExitStack() as stack:
        client = or_default(client)
        selected = _select(_find(client, path, variant, ranks), select)
        names = list(selected)
        sources = list(selected.values())

        def make_reads(indexes: list[int]) -> list[Read]:
            targets = zip(indexes, allocate([sources[index] for index in indexes], torch.device(device)), strict=True)
            return [prepare(Read(names[index], sources[index], target)) for index, target in targets]

        if progress:
            from tqdm.auto import tqdm

            total = sum(source.span for source in sources)
            bar = stack.enter_context(tqdm(total=total, unit="B", unit_scale=True, disable=ranks.rank > 0))
        for read in stack.enter_context(contextlib.closing(stream(client, sources, make_reads, ranks))):
            if progress:
                bar.update(read.source.span)
            yield read.name, read.target.view(selected[read.name].dtype)
            del read


def save(
    path: str,
    tensors: Mapping[str, torch.Tensor],
    *,
    files: Mapping[str, bytes] | None = None,
    group: ProcessGroup | None = None,
    client: Client | None = None,
) -> None:
    """Writes a model to the directory `path` in Hugging Face's layout, with further `files` such as `config.json`.

    The weights of an earlier model there stay valid until the new ones are complete, and are then deleted. All ranks
    of `group` must make the call, and share the work. DTensors require it, and are gathered one at a time.
    """
    with Group(group) as ranks:
        _check_mapping(tensors)
        directory = _agree(path, None, ranks)
        if directory.lower().endswith((".safetensors", ".json")):
            raise ValueError(f"{path}: expected a directory")
        write(or_default(client), directory, tensors, files or {}, ranks)


def _check_mapping(tensors: object) -> None:
    if not isinstance(tensors, Mapping):
        raise TypeError(f"expected tensors by name, such as a state_dict(), got {type(tensors).__name__}")


def _agree(path: str, variant: str | None, ranks: Group) -> str:
    """Returns `BUCKET/KEY`, after checking that all ranks mean the same model."""
    path = strip_scheme(path).rstrip("/")
    if ranks.once(lambda: (path, variant)) != (path, variant):
        raise ValueError(f"{path}: all ranks of the group must name the same model")
    return path


def _find(client: Client, path: str, variant: str | None, ranks: Group) -> dict[str, Stored | Unsupported]:
    path = _agree(path, variant, ranks)
    return ranks.once(lambda: find_tensors(client, path, variant))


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
