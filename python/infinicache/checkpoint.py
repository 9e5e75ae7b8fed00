"""Storage for `torch.distributed.checkpoint`, in the format of PyTorch's `FileSystemWriter`."""

from __future__ import annotations

import dataclasses
import errno
import functools
import inspect
import io
import math
import operator
import os
import pickle
import re
import sys
import uuid
import warnings
from collections.abc import Iterator
from typing import Any, TypeVar

from torch.distributed import ProcessGroup
from torch.distributed.checkpoint import default_planner, filesystem, state_dict_loader, state_dict_saver
from torch.distributed.checkpoint.filesystem import FileSystemReader, _StorageInfo
from torch.distributed.checkpoint.metadata import Metadata, MetadataIndex
from torch.distributed.checkpoint.planner import LoadItemType, LoadPlan, LoadPlanner, ReadItem, SavePlan, SavePlanner
from torch.distributed.checkpoint.storage import StorageWriter, WriteResult
from torch.futures import Future

from . import _old_torch
from ._background import Lookup
from ._base import SCHEME, strip_scheme
from ._bucket_origin import for_load
from ._client import Client, or_default, run_batch, wait
from ._fallback import FailoverClient
from ._group import Group
from ._load_log import logged_load
from ._native import Operation, parse_step
from ._steps import METADATA, LatestUnknownError, Steps, StepSave, check_keep
from ._stream import fill_together
from ._tensors import Read, Stored, allocate, check_shape
from ._torch_archive import Edges, locate, serialize
from ._types import WriteOptions
from .fsspec import FileSystem

__all__ = ["LatestUnknownError", "Reader", "Run", "Writer", "register"]

T = TypeVar("T")
_Found = dict[MetadataIndex, Stored | bytearray | None]

_FORMAT_VERSION = "1.0.0"
# A rank starts another file before it exceeds this size, and prepares it while the previous ones are sent.
_FILE_BYTES = 64 << 20
_CONCURRENT_FILES = 4
# The temporary memory of a load with a custom planner, unless one tensor is larger.
_BATCH_BYTES = 256 << 20


def _url(path: str | os.PathLike[str]) -> str:
    return SCHEME + strip_scheme(os.fspath(path)).rstrip("/")


def _completed(result: T) -> Future[T]:
    future: Future[T] = Future()
    future.set_result(result)
    return future


def _uses_defaults(planner: SavePlanner | LoadPlanner, *methods: str) -> bool:
    """Returns whether these methods are PyTorch's defaults, which keep no state and return the state's own tensors."""
    return all(getattr(getattr(planner, name, None), "__globals__", None) is vars(default_planner) for name in methods)


class _Commit:
    """The end of one save: it writes the metadata, and deletes what that supersedes.

    It is created at the start of the save, so that its lookups run while the data is written.
    """

    def __init__(self, client: Client, directory: str, rank: int | None, run: Run | None) -> None:
        self._client = client
        self._directory = directory
        self._rank = rank
        self._run = run
        self._old_files = Lookup(self._list_old_files)
        if rank is not None:
            self._shared_metadata = Lookup(lambda: client.stat_many([f"{directory}/{METADATA}"])[0])
        parent, _, name = directory.rpartition("/")
        # Without collectives, the first rank acts for all.
        step = parse_step(name) if parent and not rank else None
        self._step = None if step is None else StepSave(Steps(client, parent), step, run.keep if run else None)

    def _list_old_files(self) -> list[str]:
        prefix = f"{self._directory}/__" if self._rank is None else f"{self._directory}/__{self._rank}_"
        pattern = re.compile(re.escape(prefix) + r"([0-9a-f_]+\.distcp|[0-9]+\.metadata)")
        return [file.path for file in self._client.list(prefix) if pattern.fullmatch(file.path)]

    def finish(self, metadata: Metadata) -> None:
        data = pickle.dumps(metadata)
        if self._step:
            # A plain writer may have no rights outside of its directory.
            self._step.record(may_create=self._run is not None)
        name = METADATA if self._rank is None else f"__{self._rank}{METADATA}"
        self._client.put(f"{self._directory}/{name}", data)
        if self._rank is not None:
            self._delete_shared_metadata()

        current = {place.relative_path for place in metadata.storage_data.values()}
        try:
            old = (path for path in self._old_files.result() if path.split("/")[-1] not in current)
            self._client.delete_many(old, unordered=True)
            if self._step:
                self._step.rotate()
        except OSError as error:
            warnings.warn(f"saved {self._directory}, but older files may remain: {error}", stacklevel=2)

    def _delete_shared_metadata(self) -> None:
        """Deletes the metadata of an earlier save with collectives, which readers would prefer to a rank's."""
        try:
            must_delete = self._shared_metadata.result() is not None
        except OSError:
            must_delete = self._rank == 0
        if must_delete:
            self._client.delete(f"{self._directory}/{METADATA}")


class Writer(StorageWriter, _old_torch.Staging):
    """The `storage_writer` for `save` and `async_save`, for the directory `path`.

    Data files have new names each time, and `.metadata` is written last. So a checkpoint that is already in the
    directory stays valid until the new one is complete. Its data files are then deleted. Without collectives, each
    rank replaces its part by itself.
    """

    def __init__(self, path: str | os.PathLike[str], *, client: Client | None = None) -> None:
        self._client = or_default(client)
        self._rank: int | None = None
        self._run: Run | None = None
        self._commit: _Commit | None = None
        self.checkpoint_id = _url(path)
        self.reset()

    def reset(self, checkpoint_id: str | os.PathLike[str] | None = None) -> None:
        if checkpoint_id:
            self.checkpoint_id = _url(checkpoint_id)
        self.save_id = str(uuid.uuid4())

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: str | os.PathLike[str]) -> bool:
        return os.fspath(checkpoint_id).lower().startswith(SCHEME)

    def storage_meta(self) -> filesystem.StorageMeta:
        return filesystem.StorageMeta(checkpoint_id=self.checkpoint_id, save_id=self.save_id)

    def set_up_storage_writer(self, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        # Without collectives, each rank plans alone and writes its own metadata.
        self._rank = None if kwargs.get("use_collectives", True) else kwargs.get("rank")
        if self._run and self._rank is not None:
            raise ValueError("a Run requires collectives: without them, nothing shows that all ranks have finished")
        _old_torch.check_save()

    def prepare_local_plan(self, plan: SavePlan) -> SavePlan:
        return plan

    def prepare_global_plan(self, plans: list[SavePlan]) -> list[SavePlan]:
        self._commit = self._start_commit()
        return [dataclasses.replace(plan, storage_data=rank) for rank, plan in enumerate(plans, self._rank or 0)]

    def _start_commit(self) -> _Commit:
        directory = strip_scheme(self.checkpoint_id)
        # A checkpoint_id may have moved the writer to where its run must delete nothing.
        is_in_run = self._run and directory.rpartition("/")[0] == self._run.path
        return _Commit(self._client, directory, self._rank, self._run if is_in_run else None)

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
            data = tuple(piece for item in items.values() for piece in item)
            return self._client._put(f"{self.checkpoint_id}/{name}", data, WriteOptions(unordered=True))

        run_batch((start(*it) for it in enumerate(_files(plan, planner))), Operation.wait, _CONCURRENT_FILES)
        return _completed(results)

    def finish(self, metadata: Metadata, results: list[list[WriteResult]]) -> None:
        metadata.version = _FORMAT_VERSION
        metadata.storage_data = {it.index: it.storage_data for rank in results for it in rank}
        if _old_torch.VERSION >= (2, 4):
            metadata.storage_meta = self.storage_meta()
        # Frameworks that cache their plans skip prepare_global_plan.
        commit = self._commit or self._start_commit()
        self._commit = None
        commit.finish(metadata)


def _files(plan: SavePlan, planner: SavePlanner) -> Iterator[dict[MetadataIndex, list[memoryview]]]:
    """Yields the serialized items of each file."""
    items: dict[MetadataIndex, list[memoryview]] = {}
    size = 0
    is_default = _uses_defaults(planner, "resolve_data", "lookup_object", "transform_object")
    for item in plan.items:
        data = planner.resolve_data(item)
        pieces = [memoryview(data.getvalue())] if isinstance(data, io.BytesIO) else serialize(data)
        if not is_default:
            # The planner may reuse this memory for the next item, before the file is sent.
            pieces = [memoryview(bytes(piece)) for piece in pieces]
        length = sum(map(len, pieces))
        if items and size + length > _FILE_BYTES:
            yield items
            items = {}
            size = 0
        items[item.index] = pieces
        size += length
    if items:
        yield items


class _Streams:
    """The part of PyTorch's `FileSystemBase` that its reader uses. Older versions of its own ignore the client."""

    def __init__(self, client: Client) -> None:
        self.fs = FileSystem(client, skip_instance_cache=True)

    def concat_path(self, path: str, suffix: str) -> str:
        return f"{path}/{suffix}"

    def create_stream(self, path: str, mode: str) -> Any:
        return self.fs.open(path, mode)


class Reader(FileSystemReader):
    """The `storage_reader` for `load`, for the directory `path`. It reads only the parts that this rank needs.

    What several ranks of `group` need is read once. All of them must load together.

    Like PyTorch's readers, it unpickles `.metadata`: load only checkpoints that you trust.
    """

    def __init__(
        self, path: str | os.PathLike[str], *, group: ProcessGroup | None = None, client: Client | None = None
    ) -> None:
        if _old_torch.VERSION < (2, 3):
            raise RuntimeError("Reader requires PyTorch 2.3: its base class reads only local files before that")
        super().__init__(path)
        self._client = self._cache = or_default(client)
        self._group = group
        self.path = _url(path)
        # The base class reads the metadata through this, and items that are compressed or not plain tensors.
        self.fs: Any = _Streams(self._client)
        self._metadata_error: Exception | None = None
        self._save_id: str | None = None

    def reset(self, checkpoint_id: str | os.PathLike[str] | None = None) -> None:
        super().reset()
        if checkpoint_id:
            self.path = _url(checkpoint_id)

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: str | os.PathLike[str]) -> bool:
        return Writer.validate_checkpoint_id(checkpoint_id)

    def read_metadata(self, *args: Any, **kwargs: Any) -> Metadata:
        # After any error, PyTorch asks for the rank's own metadata, which may be left from an earlier save.
        earlier_error = self._metadata_error
        self._metadata_error = None
        if kwargs.get("rank") is not None:
            if earlier_error and not isinstance(earlier_error, FileNotFoundError):
                raise earlier_error
            return super().read_metadata(*args, **kwargs)
        self._client = self.fs.fs.client = for_load(self._cache, strip_scheme(str(self.path)))
        try:
            metadata = super().read_metadata()
        except Exception as error:
            self._metadata_error = error
            raise
        self._save_id = getattr(getattr(metadata, "storage_meta", None), "save_id", None)
        return metadata

    def prepare_local_plan(self, plan: LoadPlan) -> LoadPlan:
        if isinstance(self._client, FailoverClient):
            return dataclasses.replace(plan, storage_data=(self.path, self._save_id or self._client.has_switched))
        return plan

    def prepare_global_plan(self, plans: list[LoadPlan]) -> list[LoadPlan]:
        # Some ranks may have reached the cache, and others an origin that is behind.
        found = {plan.storage_data for plan in plans if isinstance(plan.storage_data, tuple)}
        if len(found) > len(dict(found)):
            raise OSError(errno.ESTALE, "the ranks found different saves in the cache and its fallback", self.path)
        return plans

    def read_data(self, plan: LoadPlan, planner: LoadPlanner) -> Future[None]:
        with logged_load(self.path):
            with Group(self._group) as ranks:
                others = self._read_items(plan.items, planner, ranks)
            return super().read_data(dataclasses.replace(plan, items=others), planner)

    def _read_items(self, items: list[ReadItem], planner: LoadPlanner, ranks: Group) -> list[ReadItem]:
        """Returns the items that are left to the base class."""
        found = self._inspect_together(items, ranks)
        tensors = []
        others = []
        for item in items:
            match found.get(item.storage_index):
                case Stored() as stored:
                    slices = [slice(at, at + size) for at, size in zip(item.storage_offsets, item.lengths, strict=True)]
                    tensors.append((item, stored.sliced(slices)))
                case bytearray() as data:
                    _old_torch.warn_of_dropped_values()
                    planner.load_bytes(item, io.BytesIO(data))
                case None:
                    others.append(item)
        is_default = _uses_defaults(planner, "resolve_tensor", "commit_tensor", "lookup_tensor", "transform_tensor")
        if all(ranks.gather(is_default)):
            # This commit_tensor does nothing, so all targets can be filled at once, without a copy.
            reads = [Read(item.storage_index.fqn, source, planner.resolve_tensor(item)) for item, source in tensors]
            fill_together(self._client, reads, ranks)
        else:
            batches = list(_batches(tensors))
            for batch in batches + [[]] * (max(ranks.gather(len(batches))) - len(batches)):
                self._read_in_pairs(batch, planner, ranks)
        return others

    def _read_in_pairs(self, batch: list[tuple[ReadItem, Stored]], planner: LoadPlanner, ranks: Group) -> None:
        """Reads ahead, so that each `resolve_tensor` is followed directly by its `commit_tensor`."""
        buffers = list(zip(batch, allocate([source for _, source in batch]), strict=True))
        reads = [Read(item.storage_index.fqn, source, buffer) for (item, source), buffer in buffers]
        fill_together(self._client, reads, ranks)
        for (item, source), buffer in buffers:
            target = planner.resolve_tensor(item).detach()
            check_shape(Read(item.storage_index.fqn, source, target))
            target.copy_(buffer)
            planner.commit_tensor(item, target)

    def _inspect_together(self, items: list[ReadItem], ranks: Group) -> _Found:
        """Like `_inspect`, with one rank for each file."""
        files = sorted({place.relative_path for place in self.storage_data.values()})
        if ranks.once(lambda: (self.path, files)) != (self.path, files):
            raise OSError(errno.ESTALE, "the ranks of the group found different checkpoints", self.path)
        own = set(files[ranks.rank :: ranks.size])
        wanted = ranks.gather({item.storage_index: item.type for item in items})
        kinds = {at: kind for part in wanted for at, kind in part.items() if self.storage_data[at].relative_path in own}
        return {index: value for part in ranks.gather(self._inspect(kinds)) for index, value in part.items()}

    def _inspect(self, kinds: dict[MetadataIndex, LoadItemType]) -> _Found:
        """Returns the place of each plain tensor and the bytes of each other value, with one request for each file."""
        found: _Found = {}
        ranges: dict[str, list[tuple[int, bytearray]]] = {}
        archives = []
        for index, kind in kinds.items():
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
        infos = run_batch((self._client._read_ranges_into(*it) for it in ranges.items()), wait)
        files = dict(zip(ranges, infos, strict=True))
        return found | {index: locate(files[path], edges) for index, path, edges in archives}


def _batches(tensors: list[tuple[ReadItem, Stored]]) -> Iterator[list[tuple[ReadItem, Stored]]]:
    batch: list[tuple[ReadItem, Stored]] = []
    size = 0
    for item, source in tensors:
        length = math.prod(source.shape) * source.dtype.itemsize
        if batch and size + length > _BATCH_BYTES:
            yield batch
            batch = []
            size = 0
        batch.append((item, source))
        size += length
    yield batch


def register(*, client: Client | None = None) -> None:
    """Makes PyTorch choose `Reader` and `Writer` in this process if it gets only a `checkpoint_id` with our scheme.

    PyTorch has no hook for that, so this replaces its private `_storage_setup`, and wraps the method that hands an
    asynchronous save to another process. Raises RuntimeError if those differ.
    """
    original: Any = getattr(sys.modules.get("torch.distributed.checkpoint._storage_utils"), "_storage_setup", None)
    callers = [vars(state_dict_loader), vars(state_dict_saver)]
    is_known = original and list(inspect.signature(original).parameters) == ["storage", "checkpoint_id", "reader"]
    # Before version 2.7, there is no such process.
    executor: Any = getattr(state_dict_saver, "_ProcessBasedAsyncCheckpointExecutor", None)
    execute_save: Any = getattr(executor, "execute_save", None)
    if hasattr(state_dict_saver, "AsyncCheckpointerType"):
        is_known = is_known and execute_save and "storage_writer" in inspect.signature(execute_save).parameters
    if not is_known or not all("_storage_setup" in caller for caller in callers):
        raise RuntimeError("register does not support this version of PyTorch: pass a Reader or a Writer")

    def choose(storage: Any, checkpoint_id: str | os.PathLike[str] | None, reader: bool = False) -> Any:
        if not storage and checkpoint_id and Writer.validate_checkpoint_id(checkpoint_id):
            return (Reader if reader else Writer)(checkpoint_id, client=client)
        return storage

    def set_up(storage: Any, checkpoint_id: str | os.PathLike[str] | None, reader: bool = False) -> Any:
        return original(choose(storage, checkpoint_id, reader), checkpoint_id, reader)

    for caller in callers:
        caller["_storage_setup"] = set_up
    if not executor:
        return

    # That process has not called `register`. It would use fsspec, which overwrites the previous checkpoint's files.
    @functools.wraps(execute_save)
    def execute_with_writer(*arguments: Any, **options: Any) -> Any:
        options["storage_writer"] = choose(options.get("storage_writer"), options.get("checkpoint_id"))
        return execute_save(*arguments, **options)

    executor.execute_save = execute_with_writer


class Run:
    """The checkpoints of one job, in the directories `path/STEP`. Only one job at a time may save to it.

    With `keep`, each save deletes the directories before the last `keep` checkpoints. If it cannot, as while the origin
    is down, it warns and leaves them to a later save.
    """

    def __init__(self, path: str | os.PathLike[str], *, keep: int | None = None, client: Client | None = None) -> None:
        check_keep(keep)
        self.path = strip_scheme(_url(path))
        self.keep = keep
        self._client = or_default(client)

    def latest(self) -> int | None:
        """Returns the highest step with a complete checkpoint, or None if there certainly is none.

        If the directory cannot be listed, it warns and returns the newest step that this package saved. Raises
        LatestUnknownError if it cannot confirm that either. Like `Reader`, it unpickles `.metadata`.
        """
        return Steps(self._client, self.path).latest()

    def writer(self, step: int) -> Writer:
        """Returns the `storage_writer` for a step."""
        writer = Writer(self._directory(step), client=self._client)
        writer._run = self
        return writer

    def reader(self, step: int, *, group: ProcessGroup | None = None) -> Reader:
        """Returns the `storage_reader` for a step."""
        return Reader(self._directory(step), group=group, client=self._client)

    def _directory(self, step: int) -> str:
        name = f"{operator.index(step):d}"
        if parse_step(name) is None:
            raise ValueError(f"invalid step {step}: expected a natural number")
        return f"{self.path}/{name}"
