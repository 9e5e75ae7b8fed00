"""The fsspec file system for `infinicache://BUCKET/KEY`. As in S3, a directory exists while it contains objects."""

from __future__ import annotations

import contextlib
import errno
import io
import os
from collections.abc import Iterable
from datetime import datetime, timezone
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.spec import AbstractBufferedFile

from ._block_cache import BlockCache
from ._client import Client, directory_pages, or_default
from ._native import Upload
from ._types import ObjectInfo, WriteOptions

__all__ = ["File", "FileSystem"]

# Shorter reads go through the file's cache.
_DIRECT_READ_BYTES = 1 << 20


def _file(info: ObjectInfo) -> dict[str, Any]:
    return {"name": info.path, "type": "file", "size": info.size, "ETag": info.etag, "mtime": info.modified}


def _directory(path: str) -> dict[str, Any]:
    return {"name": path.removesuffix("/"), "type": "directory", "size": 0}


def _tree(root: str, objects: Iterable[ObjectInfo], maxdepth: int | None) -> list[dict[str, Any]]:
    """Returns the files among `objects` and the directories that they imply, down to `maxdepth` below `root`."""
    files = []
    directories: set[str] = set()
    for info in objects:
        *parents, name = info.path[len(root) + 1 :].split("/")
        directories.update("/".join([root, *parents[:depth]]) for depth in range(len(parents[:maxdepth]) + 1))
        if name and (maxdepth is None or len(parents) < maxdepth):
            files.append(_file(info))
    return files + [_directory(path) for path in directories if not path.endswith("/")]


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)


class _CopyPlan:
    """Stands in for a file system in fsspec's `copy`, to learn which target fsspec chooses for each path."""

    def __init__(self, fs: FileSystem) -> None:
        self._fs = fs
        self.targets: dict[str, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fs, name)

    def cp_file(self, path1: str, path2: str, **_: Any) -> None:
        self.targets[self._fs._strip_protocol(path1)] = self._fs._strip_protocol(path2)


class FileSystem(AbstractFileSystem):
    """The buckets of a cache. Its storage options are either `client`, or the arguments of `Client`."""

    protocol = "infinicache"

    def __init__(self, client: Client | None = None, **options: Any) -> None:
        super().__init__()
        # fsspec's options for cached listings, which this file system does not have.
        for name in "use_listings_cache", "listings_expiry_time", "max_paths":
            options.pop(name, None)
        if client and options:
            raise TypeError(f"client excludes the options {', '.join(options)}")
        self.client = Client(**options) if options else or_default(client)

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        path = self._strip_protocol(path)
        has_key = "/" in path
        if has_key:
            with contextlib.suppress(FileNotFoundError):
                return _file(self.client.stat(path))
        if path:
            page = self.client.list_page(f"{path}/", delimiter="/", limit=1)
            while not (page.objects or page.prefixes) and page.next_token:
                page = self.client.list_page(f"{path}/", delimiter="/", token=page.next_token)
            if has_key and not (page.objects or page.prefixes):
                raise _error(errno.ENOENT, path)
        return _directory(path)

    def _type(self, path: str) -> str | None:
        try:
            return self.info(path)["type"]
        except FileNotFoundError:
            return None

    # The inherited versions of the next four methods take any error, even an outage, for a missing path.

    def exists(self, path: str, **_: Any) -> bool:
        return self._type(path) is not None

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: str) -> bool:
        return self._type(path) == "directory"

    def walk(
        self, path: str, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any
    ) -> Any:
        def raise_unless_missing(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                raise error

        return super().walk(path, maxdepth, topdown, on_error or raise_unless_missing, **options)

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        path = self._strip_protocol(path)
        entries = self._children(path) if path else [_directory(it) for it in self.client.buckets()]
        if not entries and (info := self.info(path))["type"] == "file":
            entries = [info]
        entries.sort(key=lambda it: it["name"])
        return entries if detail else [it["name"] for it in entries]

    def _children(self, path: str) -> list[dict[str, Any]]:
        entries = []
        for page in directory_pages(self.client, path):
            # An empty name, such as that of a directory marker, would be the directory itself.
            entries += [_file(it) for it in page.objects if it.path != f"{path}/"]
            entries += [_directory(it) for it in page.prefixes if it != f"{path}//"]
        return entries

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **options: Any
    ) -> Any:
        path = self._strip_protocol(path)
        if not path or "on_error" in options or (maxdepth is not None and maxdepth <= 1):
            return super().find(path, maxdepth, withdirs, detail, **options)
        try:
            page = self.client.list_page(f"{path}/")
        except FileNotFoundError:
            return {} if detail else []
        if maxdepth and page.next_token:
            # Any number of objects may lie below that depth.
            return super().find(path, maxdepth, withdirs, detail, **options)
        entries = _tree(path, page.objects, maxdepth)
        while page.next_token:
            page = self.client.list_page(f"{path}/", token=page.next_token)
            entries += _tree(path, page.objects, maxdepth)
        if not entries:
            with contextlib.suppress(FileNotFoundError):
                entries = [self.info(path)]
        # As in `info`, a file takes precedence over a directory with its name.
        entries.sort(key=lambda entry: (entry["name"], entry["type"] == "file"))
        found = {entry["name"]: entry for entry in entries if withdirs or entry["type"] == "file"}
        return found if detail else list(found)

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(self.client.stat(self._strip_protocol(path)).modified, timezone.utc)

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        path = self._strip_protocol(path)
        if min(start or 0, end or 0) >= 0:
            return self.client.get(path, start or 0, end)
        info = self.client.stat(path)
        return self.client.get(path, *slice(start, end).indices(info.size)[:2], etag=info.etag)

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **_: Any) -> None:
        self.client.put(self._strip_protocol(path), value, if_absent=mode == "create")

    def cp_file(self, path1: str, path2: str, **_: Any) -> None:
        if not self.isdir(path1):
            self.client.copy(self._strip_protocol(path1), self._strip_protocol(path2))

    def rm_file(self, path: str) -> None:
        self.client.delete(self._strip_protocol(path))

    def rm(self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None) -> None:
        paths = [it for it in self.expand_path(path, recursive=recursive, maxdepth=maxdepth) if "/" in it]
        self.client.delete_many(paths)
        if recursive:
            self._delete_markers(paths)

    def _delete_markers(self, directories: Iterable[str]) -> None:
        markers = self.client.stat_many(f"{it}/" for it in directories if "/" in it)
        self.client.delete_many(it.path for it in markers if it)

    def mv(
        self,
        path1: str | list[str],
        path2: str | list[str],
        recursive: bool = False,
        maxdepth: int | None = None,
        **_: Any,
    ) -> None:
        # The inherited method lists the source again to delete it, and so deletes copies and uncopied files too.
        if path1 == path2:
            return
        # A local directory moves without `recursive` too.
        recursive = recursive or isinstance(path1, str) and self.isdir(path1)
        plan = _CopyPlan(self)
        AbstractFileSystem.copy(plan, path1, path2, recursive=recursive, maxdepth=maxdepth)
        moves = {source: target for source, target in plan.targets.items() if source != target}
        files = {source: target for source, target in moves.items() if not self.isdir(source)}
        targets = set(files.values())
        if len(targets) < len(files) or not targets.isdisjoint(plan.targets):
            raise OSError(errno.EINVAL, "the move would overwrite one of its own files", path1)
        for source, target in files.items():
            self.client.copy(source, target)
        self.client.delete_many(files)
        self._delete_markers(moves.keys() - files.keys())

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: dict[str, Any] | None = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        if "r" in mode:
            return super().open(path, mode, block_size, cache_options, compression, **options)
        # fsspec's own wrappers for text and compression would store the file after an exception.
        text_options = {name: options.pop(name) for name in ("encoding", "errors", "newline") if name in options}
        compression = get_compression(self._strip_protocol(path), compression)
        file = super().open(path, mode.replace("t", "").replace("b", "") + "b", block_size, cache_options, **options)
        try:
            stream: Any = _CompressedFile(file, compr[compression](file, mode=mode[0])) if compression else file
            return stream if "b" in mode else _TextFile(stream, **text_options)
        except BaseException:
            file.discard()
            raise

    def _open(self, path: str, mode: str = "rb", **options: Any) -> File:
        if mode not in ("rb", "wb", "xb", "ab"):
            raise NotImplementedError(f"unsupported mode {mode!r}: objects can only be read, replaced or appended to")
        if mode == "xb" and self.isfile(path):
            raise _error(errno.EEXIST, path)
        return File(self, path, mode, **options)


class File(AbstractBufferedFile):
    """An open object. Reads fail once it is replaced. Writes become visible together, when it is closed."""

    def __init__(self, fs: FileSystem, path: str, mode: str, **options: Any) -> None:
        self._client = fs.client
        self._upload: Upload | None = None
        self._blocks: BlockCache | None = None
        if mode == "rb":
            self.details = fs.info(path)
            if self.details["type"] != "file":
                raise _error(errno.EISDIR, path)
            if not any(map(options.get, ("block_size", "cache_options"))) and "cache_type" not in options:
                options["cache_type"] = "none"
                self._blocks = BlockCache(fs.client, path, self.details["ETag"])
        super().__init__(fs, path, mode, **options)
        if mode != "rb":
            self._upload = self._start_upload(options)

    def _start_upload(self, options: dict[str, Any]) -> Upload:
        # An append rewrites the object. The conditions keep it from dropping what another writer has added.
        old = self._client.stat_many([self.path])[0] if self.mode == "ab" else None
        write_options = WriteOptions(
            if_absent=self.mode != "wb" and not old,
            if_match=old.etag if old else None,
            content_type=options.get("content_type", old and old.content_type),
            metadata=options.get("metadata", old and old.metadata),
        )
        upload = self._client._connection.upload(self.path, write_options)
        if old:
            for start in range(0, old.size, self.DEFAULT_BLOCK_SIZE):
                upload.write(self._client.get(self.path, start, start + self.DEFAULT_BLOCK_SIZE, etag=old.etag)).wait()
            self.loc = old.size
        return upload

    def _fetch_range(self, start: int, end: int) -> bytes:
        if self._blocks:
            return self._blocks.get(start, min(end, self.size))
        return self._client.get(self.path, start, end, etag=self.details["ETag"])

    def readinto(self, buffer: Any) -> int:
        view = memoryview(buffer).cast("B")
        if not self.readable() or (length := min(len(view), self.size - self.loc)) < _DIRECT_READ_BYTES:
            return super().readinto(view)
        if self._blocks:
            self._blocks.read_into(self.loc, view[:length])
        else:
            self._client.read_ranges_into(self.path, [(self.loc, view[:length])], etag=self.details["ETag"])
        self.loc += length
        return length

    def readuntil(self, char: bytes = b"\n", blocks: int | None = None) -> bytes:
        # By default, each line would take a read that is too long to be cached.
        is_cached = self._blocks and len(char) == 1
        return super().readuntil(char, blocks or (io.DEFAULT_BUFFER_SIZE if is_cached else None))

    def close(self) -> None:
        self._blocks = None
        super().close()

    def _upload_chunk(self, final: bool = False) -> None:
        if self._upload:
            self._upload.write(self.buffer.getvalue()).wait()
        if final and self.autocommit:
            self.commit()

    def commit(self) -> None:
        if not self.forced and not self.closed:
            self.close()
        if self._upload:
            self._upload.finish().wait()
            self._upload = None

    def discard(self) -> None:
        self._upload = None
        self.closed = True

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        # Half a file must not replace a whole one.
        if error_type and self.writable():
            self.discard()
        self.close()


class _CompressedFile(io.BufferedIOBase):
    """A file that is written through a compressor, and discarded after an exception."""

    def __init__(self, file: File, compressor: Any) -> None:
        self._file = file
        self._compressor = compressor

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        return self._compressor.write(data)

    def tell(self) -> int:
        return self._compressor.tell()

    def close(self) -> None:
        if not self.closed:
            super().close()
            with self._file:
                self._compressor.close()

    def discard(self) -> None:
        # The file stays open for the compressor's last bytes, which go nowhere.
        self._file._upload = None
        self.close()

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type:
            self.discard()
        self.close()


class _TextFile(io.TextIOWrapper):
    """A file that is written as text, and discarded after an exception."""

    buffer: Any

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type:
            self.buffer.discard()
        self.close()
