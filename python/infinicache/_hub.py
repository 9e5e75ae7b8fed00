"""Reads ranges of one commit of a hub's model through the cache's mirror.

Its files have the paths of their URLs, `OWNER/NAME/resolve/COMMIT/FILE`, so the native client reads them like objects.
"""

from __future__ import annotations

import builtins
import dataclasses
import errno
import functools
import threading
from collections.abc import Iterable

from . import _fallback
from ._client import Client
from ._native import Connection
from ._settings import HUB, HUB_SCHEME, hub_token, mirror_url
from ._source import Entry, Source
from ._types import ObjectInfo, Page

# The library holds a response in memory, and so limits it.
_MAX_RANGE_BYTES = 32 << 20


@dataclasses.dataclass(frozen=True)
class Commit:
    """The library's `Commit`."""

    repository: str
    hash: str
    path: str
    names: list[str]
    is_from_fallback: bool

    @property
    def root(self) -> str:
        return f"{self.repository}/resolve/{self.hash}"


class CommitClient(Client):
    """A read-only client for the files of one commit. It asks about no other, because hubs limit their requests."""

    def __init__(self, client: Client, commit: Commit) -> None:
        self._paths = {f"{commit.root}/{name}" for name in commit.names}
        timeout_ms = round(client._timeout * 1000)
        sources = client._sources
        mirror = mirror_url(sources), hub_token(sources)
        self._connection = Connection(client._addresses, None, client._ca_file, timeout_ms, mirror)
        if HUB in sources.fallback:
            origin = _HubOrigin(client, commit)
            self._connection = _fallback.FailoverClient(self, origin, commit.is_from_fallback)._connection

    def stat_many(self, paths: Iterable[str]) -> builtins.list[ObjectInfo | None]:
        paths = list(paths)
        found = iter(super().stat_many(path for path in paths if path in self._paths))
        return [next(found) if path in self._paths else None for path in paths]

    def list_page(self, prefix: str, **_: object) -> Page:
        """Lists one directory. Its files have neither a size nor an ETag."""
        entries = sorted({path[len(prefix) :].partition("/")[:2] for path in self._paths if path.startswith(prefix)})
        files = [ObjectInfo(prefix + name, 0, "", 0, None, {}, None) for name, slash in entries if not slash]
        return Page(files, [prefix + name + slash for name, slash in entries if slash], None)


class _HubOrigin:
    def __init__(self, client: Client, commit: Commit) -> None:
        self.url = client._sources.fallback[HUB]
        self._source = Source(client, f"{HUB_SCHEME}{commit.repository}@{commit.hash}")
        self._source.use_fallback()
        self._listing = threading.Lock()

    @functools.cached_property
    def _files(self) -> dict[str, Entry]:
        return {file["path"]: file for file in self._source.resolve().files}

    def _find(self, path: str) -> Entry:
        with self._listing:
            if path not in self._files:
                raise FileNotFoundError(errno.ENOENT, "the commit has no such file", path)
            return self._files[path]

    def stat(self, path: str) -> ObjectInfo:
        file = self._find(path)
        return ObjectInfo(path, file["size"], file["etag"], 0, None, {}, None)

    def read(self, file: ObjectInfo, ranges: list[tuple[int, int]]) -> list[bytes]:
        entry = self._find(file.path)

        def read_range(start: int, end: int) -> bytes:
            offsets = range(start, end, _MAX_RANGE_BYTES)
            return b"".join(self._source.read(entry, at, min(end, at + _MAX_RANGE_BYTES)) for at in offsets)

        return [read_range(start, end) for start, end in ranges]

    def list_directory(self, directory: str) -> Page:
        raise OSError(errno.ENOTSUP, "only the commit lists its files", directory)
