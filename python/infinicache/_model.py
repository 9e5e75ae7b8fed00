"""One version of a model in a bucket or on a hub."""

from __future__ import annotations

import contextlib
import dataclasses
import errno
from collections.abc import Callable, Generator, Iterable
from types import EllipsisType
from typing import TypeAlias

import torch

from . import _hub
from ._base import strip_scheme
from ._bucket_origin import for_load
from ._client import Client, or_default
from ._group import Group
from ._model_files import choose, find_tensors
from ._safetensors_header import Unsupported
from ._settings import HUB_SCHEME, is_hub_url
from ._source import Source
from ._stream import fill_together, iterate
from ._tensors import Read, Stored, allocate

Select: TypeAlias = Callable[[str, tuple[int, ...]], slice | tuple[slice, ...] | EllipsisType | None]


def agree(path: str, variant: str | None, ranks: Group) -> str:
    """Returns `path` without a trailing slash, after checking that all ranks mean the same model."""
    path = path.rstrip("/")
    if ranks.once(lambda: (path, variant)) != (path, variant):
        raise ValueError(f"{path}: all ranks of the group must name the same model")
    return path


def _suggest_hub(client: Client, path: str, error: Exception) -> None:
    """Adds a hint to `error`, unless `path` is in a bucket that `client` may read."""
    with contextlib.suppress(OSError, ValueError):
        if path.partition("/")[0] in client.buckets():
            return
    if path.startswith((".", "/", "~")):
        hint = f"; name a bucket's prefix or {HUB_SCHEME}OWNER/NAME, not a local path"
    else:
        hint = f"; for a model of a hub, write {HUB_SCHEME}{path}"
    if isinstance(error, OSError):
        error.strerror = f"{error.strerror}{hint}"
        error.args = error.errno, error.strerror
    else:
        error.args = (f"{error}{hint}",)


@dataclasses.dataclass(frozen=True)
class Model:
    """The tensors that `ranks` have found together."""

    client: Client
    ranks: Group
    tensors: dict[str, Stored | Unsupported]

    @classmethod
    def open(cls, name: str, variant: str | None, client: Client | None, ranks: Group) -> Model:
        """Chooses the version, and reads its headers."""
        settings = or_default(client)
        reader: Client
        if is_hub_url(name):
            url = agree(name, variant, ranks)
            commit = ranks.once(lambda: _hub.Commit(**Source(settings, url).commit()))
            path = f"{commit.root}/{commit.path}".rstrip("/")
            reader = _hub.CommitClient(settings, commit)
        else:
            path = agree(strip_scheme(name), variant, ranks)
            reader = for_load(settings, path)
        try:
            file = ranks.once(lambda: choose(reader, path, variant))
        except (FileNotFoundError, PermissionError, ValueError) as error:
            if not is_hub_url(name):
                _suggest_hub(settings, path, error)
            elif isinstance(error, PermissionError):
                raise PermissionError(errno.EACCES, error.strerror, name) from None
            raise
        return cls(reader, ranks, ranks.once(lambda: find_tensors(reader, file)))

    def load(self, select: Select | None) -> dict[str, torch.Tensor]:
        """See `safetensors.load`."""
        sources = self.select(self.tensors, select)
        tensors = dict(zip(sources, allocate(list(sources.values())), strict=True))
        fill_together(self.client, [Read(name, source, tensors[name]) for name, source in sources.items()], self.ranks)
        return tensors

    def iterate(
        self, select: Select | None, device: torch.device, progress: bool
    ) -> Generator[tuple[str, torch.Tensor], None, None]:
        """See `safetensors.iterate`."""
        selected = list(self.select(self.tensors, select).items())
        return iterate(self.client, selected, self.ranks, device, progress=progress)

    def select(self, names: Iterable[str], select: Select | None) -> dict[str, Stored]:
        """Returns the parts of these tensors that `select` wants."""
        selected = {}
        for name in names:
            source = self.tensors[name]
            index = select(name, source.shape) if select else ...
            if index is None:
                continue
            if isinstance(source, Unsupported):
                raise ValueError(f"{source.describe(name)}: skip it with select")
            slices = () if index is ... else index if isinstance(index, tuple) else (index,)
            if not all(isinstance(it, slice) for it in slices):
                raise TypeError(f"{name}: select returned {index!r}: expected slices, ... or None")
            if len(slices) > len(source.shape):
                raise IndexError(f"{name}: select returned {len(slices)} slices for the shape {source.shape}")
            selected[name] = source.sliced(slices)
        return selected
