"""One version of a model in a bucket or on a hub."""

from __future__ import annotations

import contextlib
import dataclasses
import errno
from collections.abc import Callable, Generator, Iterable
from types import EllipsisType
from typing import TypeAlias

import torch

from . import _http, _hub
from ._base import SCHEME, strip_scheme
from ._bucket_origin import for_load
from ._client import Client, or_default
from ._group import Group
from ._model_files import choose, find_tensors
from ._safetensors_header import Unsupported
from ._stream import fill_together, stream
from ._tensors import Read, Stored, allocate, prepare
from ._types import ObjectInfo

Select: TypeAlias = Callable[[str, tuple[int, ...]], slice | tuple[slice, ...] | EllipsisType | None]


def agree(path: str, variant: str | None, ranks: Group) -> str:
    """Returns `path` without a trailing slash, after checking that all ranks mean the same model."""
    path = path.rstrip("/")
    if ranks.once(lambda: (path, variant)) != (path, variant):
        raise ValueError(f"{path}: all ranks of the group must name the same model")
    return path


@dataclasses.dataclass(frozen=True)
class Model:
    """The tensors that `ranks` have found together. `file` is their index, or the only file."""

    client: Client
    ranks: Group
    commit: _hub.Commit | None
    directory: str
    file: ObjectInfo
    tensors: dict[str, Stored | Unsupported]

    @classmethod
    def open(cls, name: str, variant: str | None, client: Client | None, ranks: Group) -> Model:
        """Chooses the version, and reads its headers."""
        settings = or_default(client)
        commit = None
        reader: Client
        if _hub.is_url(name):
            url = agree(name, variant, ranks)
            commit, path = ranks.once(lambda: _hub.resolve(settings, url))
            reader = _hub.CommitClient(settings, commit)
        else:
            path = agree(strip_scheme(name), variant, ranks)
            reader = for_load(settings, path)
        try:
            file = ranks.once(lambda: choose(reader, path, variant))
        except PermissionError as error:
            raise PermissionError(errno.EACCES, _http.REFUSED, name) if commit else error from None
        directory = path.rpartition("/")[0] if file.path == path else path
        return cls(reader, ranks, commit, directory, file, ranks.once(lambda: find_tensors(reader, file)))

    def url(self, path: str) -> str:
        """Returns the URL with which another process opens one of the model's paths."""
        return self.commit.url(path) if self.commit else SCHEME + path

    def shards(self) -> list[ObjectInfo]:
        """Returns the files that have the tensors."""
        return list({tensor.file.path: tensor.file for tensor in self.tensors.values()}.values())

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
        selected = self.select(self.tensors, select)
        names = list(selected)
        sources = list(selected.values())

        def make_reads(indexes: list[int]) -> list[Read]:
            targets = zip(indexes, allocate([sources[index] for index in indexes], device), strict=True)
            return [prepare(Read(names[index], sources[index], target)) for index, target in targets]

        with contextlib.ExitStack() as stack:
            if progress:
                from tqdm.auto import tqdm

                total = sum(source.span for source in sources)
                bar = stack.enter_context(tqdm(total=total, unit="B", unit_scale=True, disable=self.ranks.rank > 0))
            for read in stack.enter_context(contextlib.closing(stream(self.client, sources, make_reads, self.ranks))):
                if progress:
                    bar.update(read.source.span)
                yield read.name, read.target.view(selected[read.name].dtype)
                del read

    def select(self, names: Iterable[str], select: Select | None) -> dict[str, Stored]:
        """Returns the parts of these tensors that `select` wants."""
        selected = {}
        for name in names:
            source = self.tensors[name]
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
