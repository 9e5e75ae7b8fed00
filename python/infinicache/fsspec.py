"""The fsspec file system for `infinicache://BUCKET/KEY`. As in S3, a directory exists while it contains objects."""

from __future__ import annotations

import contextlib
import errno
import os
from datetime import datetime, timezone
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.spec import AbstractBufferedFile

from ._client import Client, or_default
from ._native import Upload
from ._types import ObjectInfo, WriteOptions

__all__ = ["File", "FileSystem"]

# Shorter reads go through the file's read-ahead cache.
_DIRECT_READ_BYTES = 1 << 20


def _file(info: ObjectInfo) -> dict[str, Any]:
    return {"name": info.path, "type": "file", "size": info.size, "ETag": info.etag, "mtime": info.modified}


def _directory(path: str) -> dict[str, Any]:
    return {"name": path.removesuffix("/"), "type": "directory", "size": 0}


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)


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
        token = None
        while True:
            page = self.client.list_page(f"{path}/", delimiter="/", token=token)
            # An empty name, such as that of a directory marker, would be the directory itself.
            entries += [_file(it) for it in page.objects if it.path != f"{path}/"]
            entries += [_directory(it) for it in page.prefixes if it != f"{path}//"]
            if (token := page.next_token) is None:
                return entries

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
            markers = self.client.stat_many(f"{it}/" for it in paths)
            self.client.delete_many(it.path for it in markers if it)

    def _open(self, path: str, mode: str = "rb", **options: Any) -> File:
        if mode not in ("rb", "wb", "xb"):
            raise NotImplementedError(f"unsupported mode {mode!r}: objects can only be read or replaced")
        if mode == "xb" and self.isfile(path):
            raise _error(errno.EEXIST, path)
        return File(self, path, mode, **options)


class File(AbstractBufferedFile):
    """An open object. Reads fail once it is replaced. Writes become visible together, when it is closed."""

    def __init__(self, fs: FileSystem, path: str, mode: str, **options: Any) -> None:
        self._client = fs.client
        self._upload: Upload | None = None
        if mode == "rb":
            self.details = fs.info(path)
            if self.details["type"] != "file":
                raise _error(errno.EISDIR, path)
        else:
            write_options = WriteOptions(
                if_absent=mode == "xb", content_type=options.get("content_type"), metadata=options.get("metadata")
            )
            self._upload = self._client._connection.upload(path, write_options)
        super().__init__(fs, path, mode, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._client.get(self.path, start, end, etag=self.details["ETag"])

    def readinto(self, buffer: Any) -> int:
        view = memoryview(buffer).cast("B")
        if not self.readable() or (length := min(len(view), self.size - self.loc)) < _DIRECT_READ_BYTES:
            return super().readinto(view)
        self._client.read_ranges_into(self.path, [(self.loc, view[:length])], etag=self.details["ETag"])
        self.loc += length
        return length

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
