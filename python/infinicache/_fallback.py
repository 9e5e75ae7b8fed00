"""Reads a model or a checkpoint from its origin while the cache is unreachable.

A load takes all its versions from one side. Once the cache has answered, the origin gets only reads that name an ETag.
"""

from __future__ import annotations

import errno
import functools
import warnings
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from ._background import Lookup
from ._client import Client, run_batch, unless_missing
from ._types import ObjectInfo, Page

UNREACHABLE = ConnectionError, TimeoutError

# Ranges that are closer than this take one request.
_MAX_GAP = 1 << 20
# Seconds for one operation, in case the origin's library has no timeout.
_TIMEOUT = 600


class Origin(Protocol):
    """The files behind a bucket or a mirror, under their paths in the cache."""

    url: str

    def stat(self, path: str) -> ObjectInfo: ...

    def read(self, file: ObjectInfo, ranges: list[tuple[int, int]]) -> list[bytes]:
        """Returns each `(start, end)` of this version, or raises OSError."""

    def list_directory(self, directory: str) -> Page: ...


def warn(url: str, error: OSError | str) -> None:
    """Reports the switch to `url`."""
    warnings.warn(f"the cache is unreachable, so this load reads {url}: {error}", RuntimeWarning, stacklevel=2)


def changed(path: str) -> OSError:
    """Returns the error for a file of which the origin has another version."""
    return OSError(errno.ESTALE, "the fallback has another version than this load began with", path)


class FailoverClient(Client):
    """A read-only client for one load, which turns from `cache` to `origin` at most once."""

    def __init__(self, cache: Client, origin: Origin, has_switched: bool = False) -> None:
        self._connection: Any = _Failover(cache._connection, origin, has_switched)
        self._cache = cache

    def __reduce__(self) -> tuple[Any, ...]:
        return FailoverClient, (self._cache, self._connection.origin)

    @property
    def has_switched(self) -> bool:
        return self._connection.has_switched


class _Failover:
    """The reads of a native `Connection`."""

    def __init__(self, cache: Any, origin: Origin, has_switched: bool) -> None:
        self._cache = cache
        self.origin = origin
        self.has_switched = has_switched
        self.has_answered = False

    def stat(self, path: str) -> _Operation:
        return _Operation(self, None, lambda: self._cache.stat(path), lambda: self.origin.stat(path))

    def list_page(self, path: str, *options: Any) -> _Operation:
        start = functools.partial(self._cache.list_page, path, *options)
        return _Operation(self, None, start, lambda: self.origin.list_directory(path.rstrip("/")))

    def get(self, path: str, start: int, end: int | None, etag: str | None) -> _Operation:
        def fetch() -> bytes:
            file = self._find(path, etag)
            stop = file.size if end is None else min(end, file.size)
            return self.origin.read(file, [(start, stop)])[0] if start < stop else b""

        return _Operation(self, etag, lambda: self._cache.get(path, start, end, etag), fetch)

    def stat_many(self, paths: list[str]) -> _Operation:
        return self._group(paths, self._cache.stat_many, self.stat)

    def get_many(self, paths: list[str]) -> _Operation:
        return self._group(paths, self._cache.get_many, lambda path: self.get(path, 0, None, None))

    def _group(self, paths: list[str], together: Callable[..., Any], alone: Callable[[str], Any]) -> _Operation:
        """Starts one operation for `paths`. At the origin, each has its own, with its own timeout."""

        def read_each(_: None) -> list[Any]:
            return run_batch(map(alone, paths), unless_missing)

        return _Operation(self, None, lambda: together(paths), lambda: None, read_each)

    def reader(self, path: str, etag: str, planned: Sequence[tuple[int, int]]) -> tuple[str, Any]:
        return etag, None if self.has_switched else self._cache.reader(path, etag, planned)

    def read_ranges_into(self, path: str, ranges: Sequence[tuple[int, Any]], version: Any) -> _Operation:
        etag, reader = version if isinstance(version, tuple) else (version, version)
        views = [(offset, memoryview(buffer).cast("B")) for offset, buffer in ranges]
        spans = _merge([(offset, offset + len(view)) for offset, view in views if len(view)])

        def fetch() -> tuple[ObjectInfo, list[bytes]]:
            file = self._find(path, etag)
            if spans and spans[-1][1] > file.size:
                raise EOFError(f"{path!r}: a range ends at {spans[-1][1]}, but the object has only {file.size} bytes")
            return file, self.origin.read(file, spans)

        def copy(fetched: tuple[ObjectInfo, list[bytes]]) -> ObjectInfo:
            file, pieces = fetched
            for (start, end), piece in zip(spans, pieces, strict=True):
                for offset, view in views:
                    if start <= offset < end:
                        view[:] = memoryview(piece)[offset - start :][: len(view)]
            return file

        return _Operation(self, etag, lambda: self._cache.read_ranges_into(path, ranges, reader), fetch, copy)

    def _find(self, path: str, etag: str | None) -> ObjectInfo:
        file = self.origin.stat(path)
        if etag not in (None, file.etag):
            raise changed(path)
        return file


def _merge(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    spans: list[tuple[int, int]] = []
    for start, end in sorted(ranges):
        if spans and start <= spans[-1][1] + _MAX_GAP:
            spans[-1] = spans[-1][0], max(spans[-1][1], end)
        else:
            spans.append((start, end))
    return spans


class _Operation:
    """A request to the cache, or else `fetch` in a thread. Only `finish` may write to the caller's buffers."""

    def __init__(
        self,
        failover: _Failover,
        etag: str | None,
        start: Callable[[], Any],
        fetch: Callable[[], Any],
        finish: Callable[[Any], Any] = lambda result: result,
    ) -> None:
        self._failover = failover
        self._etag = etag
        self._fetch = fetch
        self._finish = finish
        self._request = None if failover.has_switched else start()
        self._fetching = Lookup(fetch, _TIMEOUT) if failover.has_switched else None

    def wait(self) -> Any:
        failover = self._failover
        may_switch = self._etag is not None or not failover.has_answered
        if self._request and not failover.has_switched:
            try:
                return self._request.wait()
            except UNREACHABLE as error:
                if not may_switch:
                    raise
                warn(failover.origin.url, error)
                failover.has_switched = True
            finally:
                # That a file is missing is an answer too.
                failover.has_answered |= not failover.has_switched
        self.cancel()
        if not may_switch:
            raise ConnectionError(errno.ENOTCONN, "the cache became unreachable before this load had found its files")
        return self._finish((self._fetching or Lookup(self._fetch, _TIMEOUT)).result())

    def cancel(self) -> None:
        if self._request:
            self._request.cancel()
