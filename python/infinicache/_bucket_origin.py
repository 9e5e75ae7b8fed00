"""Reads a bucket's origin with fsspec, and so with the job's own credentials."""

from __future__ import annotations

import errno
from datetime import datetime
from typing import Any

from ._client import Client
from ._fallback import FailoverClient, changed
from ._types import ObjectInfo, Page


def for_load(client: Client, path: str, has_switched: bool = False) -> Client:
    """Returns the client for one load of `BUCKET/KEY`, which uses the bucket's fallback if it has one."""
    url = client._sources.fallback.get(path.partition("/")[0])
    return FailoverClient(client, _BucketOrigin(url), has_switched) if url else client


class _BucketOrigin:
    """The files at an fsspec URL, under their paths in the cache. Pickles of all releases have this name."""

    def __init__(self, url: str) -> None:
        from fsspec.core import url_to_fs

        self.url = url
        # This connects to nothing, but reports a missing driver before there is an outage.
        self._fs, self._root = url_to_fs(url, use_listings_cache=False)

    def _translate(self, path: str) -> str:
        return f"{self._root.rstrip('/')}/{path.partition('/')[2]}"

    def stat(self, path: str) -> ObjectInfo:
        details = self._fs.info(self._translate(path))
        if details["type"] != "file":
            raise FileNotFoundError(errno.ENOENT, "not a file", path)
        return _describe(path, details)

    def read(self, file: ObjectInfo, ranges: list[tuple[int, int]]) -> list[bytes]:
        pieces = [self._fs.cat_file(self._translate(file.path), start=start, end=end) for start, end in ranges]
        # fsspec has no conditional reads.
        if self.stat(file.path).etag != file.etag:
            raise changed(file.path)
        return pieces

    def list_directory(self, directory: str) -> Page:
        page = Page([], [], None)
        for details in self._fs.ls(self._translate(directory), detail=True):
            path = f"{directory}/{details['name'].rpartition('/')[2]}"
            if details["type"] == "file":
                page.objects.append(_describe(path, details))
            else:
                page.prefixes.append(f"{path}/")
        return page

    def list_all(self, prefix: str) -> list[ObjectInfo]:
        """Returns the files below a prefix that ends with a slash."""
        root = self._translate(prefix)
        found = self._fs.find(root.rstrip("/"), detail=True)
        return [_describe(prefix + name[len(root) :], found[name]) for name in found if name.startswith(root)]


def _describe(path: str, details: dict[str, Any]) -> ObjectInfo:
    version = details.get("ETag") or details.get("etag") or details.get("mtime")
    if version is None:
        raise OSError(errno.ENOTSUP, "the fallback reports neither an ETag nor a modification time", path)
    time: Any = details.get("LastModified") or details.get("mtime") or 0
    seconds = time.timestamp() if isinstance(time, datetime) else time if isinstance(time, int | float) else 0
    return ObjectInfo(path, details["size"], '"' + str(version).strip('"') + '"', max(seconds, 0), None, {}, None)
