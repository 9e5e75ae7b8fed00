"""Storage for `torch.distributed.checkpoint`, in the format of PyTorch's `FileSystemWriter`."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import io
import os
import pickle
import re
import threading
import uuid
import warnings
from collections.abc import Iterator
from typing import Any, TypeVar

from torch.distributed.checkpoint import _fsspec_filesystem
from torch.distributed.checkpoint.filesystem import FileSystemReader, _StorageInfo
from torch.distributed.checkpoint.metadata import Metadata, MetadataIndex, StorageMeta
from torch.distributed.checkpoint.planner import LoadItemType, LoadPlan, LoadPlanner, ReadItem, SavePlan, SavePlanner
from torch.distributed.checkpoint.storage import StorageWriter, WriteResult
from torch.futures import Future

from ._base import SCHEME, strip_scheme
from ._client import Client, or_default, run_batch
from ._native import Operation
from ._tensors import Read, Stored, fill
from ._torch_archive import Edges, locate, serialize
from .fsspec import FileSystem

__all__ = ["Reader", "Writer"]

T = TypeVar("T")

_FORMAT_VERSION = "1.0.0"
# A rank starts another file before it exceeds this size, and prepares it while the previous ones are sent.
_FILE_BYTES = 64 << 20
_CONCURRENT_FILES = 4
# Seconds for which a finished save waits to learn which files it has superseded.
_LISTING_TIMEOUT = 1


def _url(path: str | os.PathLike[str]) -> str:
    return SCHEME + strip_scheme(os.fspath(path)).rstrip("/")


def _completed(result: T) -> Future[T]:
    future: Future[T] = Future()
    future.set_result(result)
    return future


class _OldFiles(threading.Thread):
    """The data files of earlier saves. They are listed in the background, so that a slow origin delays no save."""

    def __init__(self, client: Client, prefix: str) -> None:
        super().__init__(daemon=True)
        self._client = client
        self._prefix = strip_scheme(prefix)
        self._paths: list[str] | None = None

    def run(self) -> None:
        pattern = re.compile(re.escape(self._prefix) + r"[0-9a-f_]+\.distcp")
        with contextlib.suppress(OSError):
            self._paths = [it.path for it in self._client.list(self._prefix) if pattern.fullmatch(it.path)]

    def delete_except(self, names: set[str]) -> None:
        self.join(_LISTING_TIMEOUT)
        try:
            if self._paths is None:
                raise OSError("the listing failed or timed out")
            self._client.delete_many(it for it in self._paths if it.rpartition("/")[2] not in names)
        except OSError as error:
            warnings.warn(f"saved, but older files {self._prefix}*.distcp may remain: {error}", stacklevel=2)


class Writer(StorageWriter):
    """The `storage_writer` for `save` and `async_save`, for the directory `path`.

    Data files have new names each time, and `.metadata` is written last. So a checkpoint that is already in the
    directory stays valid until the new one is complete. Its data files are then deleted.
    """

    def __init__(self, path: str | os.PathLike[str], *, client: Client | None = None) -> None:
        self._client = or_default(client)
        self._rank: int | None = None
        self._old_files: _OldFiles | None = None
        self.checkpoint_id = _url(path)
        self.reset()

    def reset(self, checkpoint_id: str | os.PathLike[str] | None = None) -> None:
        if checkpoint_id:
            self.checkpoint_id = _url(checkpoint_id)
        self.save_id = str(uuid.uuid4())

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: str | os.PathLike[str]) -> bool:
        return os.fspath(checkpoint_id).lower().startswith(SCHEME)

    def storage_meta(self) -> StorageMeta:
        return StorageMeta(checkpoint_id=self.checkpoint_id, save_id=self.save_id)

    def set_up_storage_writer(self, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        # Without collectives, each rank plans alone and writes its own metadata.
        self._rank = None if kwargs.get("use_collectives", True) else kwargs.get("rank")

    def prepare_local_plan(self, plan: SavePlan) -> SavePlan:
        return plan

    def prepare_global_plan(self, plans: list[SavePlan]) -> list[SavePlan]:
        prefix = "__" if self._rank is None else f"__{self._rank}_"
        self._old_files = _OldFiles(self._client, f"{self.checkpoint_id}/{prefix}")
        self._old_files.start()
        return [dataclasses.replace(plan, storage_data=rank) for rank, plan in enumerate(plans, self._rank or 0)]

    def write_data(self, plan: SavePlan, planner: SavePlanner) -> Future[list[WriteResult]]:
        results = []
        unique = uuid.uuid4().hex[:12]

        def start(number: int, items: dict[MetadataIndex, list[memoryview]]) -> Operation[str]:
            name = f"__{plan.storage_data}_{number}_{unique}.distcp"
            offset = 0
            for index, pieces in items.items():
                length = sum(map(len, pieces))
                results.append(WriteResult(index, length, _StorageInfo(name, offset, length)))
                offset += length
            return self._client._put(f"{self.checkpoint_id}/{name}", [it for item in items.values() for it in item])

        run_batch((start(*it) for it in enumerate(_files(plan, planner))), Operation.wait, _CONCURRENT_FILES)
        return _completed(results)

    def finish(self, metadata: Metadata, results: list[list[WriteResult]]) -> None:
        metadata.version = _FORMAT_VERSION
        metadata.storage_data = {it.index: it.storage_data for rank in results for it in rank}
        metadata.storage_meta = self.storage_meta()
        name = ".metadata" if self._rank is None else f"__{self._rank}.metadata"
        self._client.put(f"{self.checkpoint_id}/{name}", pickle.dumps(metadata))
        if self._old_files:
            self._old_files.delete_except({it.relative_path for it in metadata.storage_data.values()})
            self._old_files = None


def _files(plan: SavePlan, planner: SavePlanner) -> Iterator[dict[MetadataIndex, list[memoryview]]]:
    """Yields the serialized items of each file."""
    items: dict[MetadataIndex, list[memoryview]] = {}
    size = 0
    for item in plan.items:
        data = planner.resolve_data(item)
        pieces = [memoryview(data.getvalue())] if isinstance(data, io.BytesIO) else serialize(data)
        length = sum(map(len, pieces))
        if items and size + length > _FILE_BYTES:
            yield items
            items = {}
            size = 0
        items[item.index] = pieces
        size += length
    if items:
        yield items


class Reader(FileSystemReader):
    """The `storage_reader` for `load`, for the directory `path`. It reads only the parts that this rank needs.

    Like PyTorch's readers, it unpickles `.metadata`: load only checkpoints that you trust.
    """

    def __init__(self, path: str | os.PathLike[str], *, client: Client | None = None) -> None:
        super().__init__(path)
        self._client = or_default(client)
        self.path = _url(path)
        # The base class reads the metadata through this, and items that are compressed or not plain tensors.
        files: Any = _fsspec_filesystem.FileSystem()
        files.fs = FileSystem(self._client, skip_instance_cache=True)
        self.fs = files

    def reset(self, checkpoint_id: str | os.PathLike[str] | None = None) -> None:
        super().reset()
        if checkpoint_id:
            self.path = _url(checkpoint_id)

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: str | os.PathLike[str]) -> bool:
        return Writer.validate_checkpoint_id(checkpoint_id)

    def read_data(self, plan: LoadPlan, planner: LoadPlanner) -> Future[None]:
        found = self._inspect(plan.items)
        reads = []
        others = []
        for item in plan.items:
            match found.get(item.storage_index):
                case Stored() as stored:
                    slices = [slice(at, at + size) for at, size in zip(item.storage_offsets, item.lengths, strict=True)]
                    target = planner.resolve_tensor(item).detach()
                    commit = functools.partial(planner.commit_tensor, item, target)
                    reads.append(Read(item.storage_index.fqn, stored.sliced(slices), target, commit))
                case bytearray() as data:
                    planner.load_bytes(item, io.BytesIO(data))
                case None:
                    others.append(item)
        fill(self._client, reads)
        return super().read_data(dataclasses.replace(plan, items=others), planner)

    def _inspect(self, items: list[ReadItem]) -> dict[MetadataIndex, Stored | bytearray | None]:
        """Returns the place of each plain tensor and the bytes of each other value, with one request for each file."""
        found: dict[MetadataIndex, Stored | bytearray | None] = {}
        ranges: dict[str, list[tuple[int, bytearray]]] = {}
        archives = []
        for index, kind in {it.storage_index: it.type for it in items}.items():
            place = self.storage_data[index]
            if getattr(place, "transform_descriptors", None):
                continue
            path = f"{self.path}/{place.relative_path}"
            if kind == LoadItemType.BYTE_IO:
                found[index] = data = bytearray(place.length)
                ranges.setdefault(path, []).append((place.offset, data))
            else:
                edges = Edges(place.offset, place.length)
                archives.append((index, path, edges))
                ranges.setdefault(path, []).extend(edges.ranges)
        infos = run_batch((self._client._read_ranges_into(*it) for it in ranges.items()), Operation.wait)
        files = dict(zip(ranges, infos, strict=True))
        return found | {index: locate(files[path], edges) for index, path, edges in archives}
