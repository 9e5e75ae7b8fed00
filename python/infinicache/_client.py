"""The blocking client."""

from __future__ import annotations

import builtins
import copy
import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeVar

from ._base import BATCH_WINDOW, BaseClient, Data, groups, several
from ._buffers import Memory
from ._native import Operation
from ._settings import login_token
from ._types import ObjectInfo, Page, WriteOptions

T = TypeVar("T")
R = TypeVar("R")
Item = TypeVar("Item")


def run_batch(
    operations: Iterable[Operation[T]], finish: Callable[[Operation[T]], R], window: int = BATCH_WINDOW
) -> list[R]:
    """Takes operations from a lazy iterable so that `window` run at a time, and calls `finish` on each in order.

    After an exception, none is running.
    """
    running: deque[Operation[T]] = deque()
    results = []
    try:
        for operation in operations:
            running.append(operation)
            if len(running) == window:
                results.append(finish(running[0]))
                running.popleft()
        return results + [finish(it) for it in running]
    finally:
        for operation in running:
            operation.cancel()


def _run_groups(
    items: Iterable[Item],
    together: Callable[[list[Item]], Operation[list[R]] | None],
    alone: Callable[[Item], Operation[T]],
    finish: Callable[[Operation[T]], R],
) -> list[R]:
    """Runs each group of items as one operation, or as one for each item if `together` returns None."""
    results: list[R] = []
    for group in groups(items):
        operation = together(group)
        results += operation.wait() if operation else run_batch(map(alone, group), finish)
    return results


def wait(operation: Operation[T]) -> T:
    """Waits for an operation, which may also be one of a fallback."""
    return operation.wait()


def unless_missing(operation: Operation[T]) -> T | None:
    """Waits for an operation, and returns None if its object does not exist."""
    try:
        return operation.wait()
    except FileNotFoundError:
        return None


class Client(BaseClient):
    """A blocking client. It can be shared between threads, inherited by forked processes, and pickled.

    A path is `BUCKET/KEY` or `infinicache://BUCKET/KEY`. A buffer is a contiguous CPU tensor, or anything contiguous
    with the buffer protocol. Do not use a buffer during a call. After a failed read, its contents are undefined.
    """

    def get(self, path: str, start: int = 0, end: int | None = None, *, etag: str | None = None) -> bytes:
        """Returns an object, or its bytes `[start:end]`. With `etag`, fails if the object has another one."""
        return self._get(path, start, end, etag).wait()

    def get_many(self, paths: Iterable[str]) -> builtins.list[bytes | None]:
        """Returns the objects in order, with None if an object or its bucket does not exist."""
        return _run_groups(several(paths), self._get_group, self._get, unless_missing)

    def get_ranges(
        self, path: str, ranges: Iterable[tuple[int, int]], *, etag: str | None = None
    ) -> builtins.list[bytearray]:
        """Returns each `(start, end)` of one version of an object. Raises EOFError if the object is too short."""
        buffers = [(start, bytearray(end - start)) for start, end in ranges]
        self.read_ranges_into(path, buffers, etag=etag)
        return [buffer for _, buffer in buffers]

    def read_into(self, path: str, buffer: Memory) -> int:
        """Reads a whole object into the start of `buffer`, and returns its size. Raises ValueError unless it fits."""
        return self._read_into(path, buffer).wait()

    def read_many_into(self, buffers: Mapping[str, Memory]) -> builtins.list[int]:
        """Runs `read_into` concurrently for each path and its buffer. All objects must exist."""
        return _run_groups(buffers.items(), self._read_group_into, lambda it: self._read_into(*it), Operation.wait)

    def read_ranges_into(
        self, path: str, ranges: Iterable[tuple[int, Memory]], *, etag: str | None = None
    ) -> ObjectInfo:
        """Fills each `(offset, buffer)` from one version of an object. Raises EOFError if the object is too short."""
        return self._read_ranges_into(path, ranges, etag).wait()

    def put(
        self,
        path: str,
        data: Data,
        *,
        if_absent: bool = False,
        if_match: str | None = None,
        content_type: str | None = None,
        metadata: dict[str, str] | None = None,
        write_through: bool = False,
        unordered: bool = False,
    ) -> str:
        """Stores a buffer, or the concatenation of a list of buffers, and returns the ETag.

        `if_absent` requires that there is no such object, and `if_match` that it has this ETag. In a write-back
        bucket, `write_through` waits until the origin has the object. Writes that are `unordered` reach it in any
        order among themselves, which is faster.
        """
        options = WriteOptions(if_absent, if_match, content_type, metadata, write_through, unordered)
        return self._put(path, data, options).wait()

    def put_many(self, objects: Mapping[str, Data]) -> builtins.list[str]:
        """Stores objects concurrently, and returns their ETags. After an error, any of them may have been stored."""
        return _run_groups(objects.items(), self._put_group, lambda it: self._put(*it), Operation.wait)

    def copy(self, source: str, destination: str) -> None:
        """Copies an object within the cache."""
        self._copy(source, destination).wait()

    def delete(self, path: str) -> None:
        """Deletes an object, if it exists."""
        self._delete(path).wait()

    def delete_many(self, paths: Iterable[str], *, unordered: bool = False) -> None:
        """Deletes objects concurrently. If `unordered`, they reach a write-back bucket's origin in any order."""
        run_batch((self._delete(path, unordered) for path in several(paths)), Operation.wait)

    def stat(self, path: str) -> ObjectInfo:
        """Returns the attributes of an object."""
        return self._stat(path).wait()

    def stat_many(self, paths: Iterable[str]) -> builtins.list[ObjectInfo | None]:
        """Returns the attributes of the objects in order, with None if an object or its bucket does not exist."""
        return _run_groups(several(paths), self._stat_group, self._stat, unless_missing)

    def list(self, prefix: str) -> Iterator[ObjectInfo]:
        """Yields the objects in `BUCKET` or `BUCKET/PREFIX`, sorted by key."""
        token = None
        while True:
            page = self.list_page(prefix, token=token)
            yield from page.objects
            if (token := page.next_token) is None:
                return

    def list_page(
        self, prefix: str, *, delimiter: str | None = None, token: str | None = None, limit: int = 1000
    ) -> Page:
        """Returns one page of a listing. With the delimiter `/`, it lists one directory."""
        return self._list_page(prefix, delimiter, token, limit).wait()

    def flush(self, prefix: str) -> None:
        """Waits until the origin has all writes and deletes so far in `BUCKET` or `BUCKET/PREFIX`.

        Raises TimeoutError if the flush makes no progress within the client's timeout, OSError with `EIO` if a write
        is lost, and ValueError if the bucket does not write to an origin.
        """
        self._flush(prefix).wait()

    def warm(self, prefix: str) -> int:
        """Makes the cache fetch the objects in `BUCKET` or `BUCKET/PREFIX`. Returns their number once it has."""
        return len(run_batch(self._warm(prefix, list(self.list(prefix))), wait))

    def buckets(self) -> builtins.list[str]:
        """Returns the names of the buckets that the access key may use."""
        return self._connection.buckets().wait()

    def _with_hub_token(self, token: str | bool | None) -> Client:
        """Returns a client with a token as huggingface_hub takes it, where False means none and True the usual one."""
        if token is None or (token is True and self._sources.hf_token is not None):
            return self
        if token is True:
            token = login_token()
        client = copy.copy(self)
        client._sources = dataclasses.replace(self._sources, hf_token=token or "")
        return client


def directory_pages(client: Client, directory: str) -> Iterator[Page]:
    """Yields each page of the files and subdirectories of `directory`."""
    token = None
    while True:
        page = client.list_page(f"{directory}/", delimiter="/", token=token)
        yield page
        if (token := page.next_token) is None:
            return


_default: Client | None = None


def or_default(client: Client | None) -> Client:
    """Returns `client`, or else a shared client that the environment configures."""
    global _default
    if client is None:
        current = Client()
        if _default is None or _default._settings != current._settings:
            _default = current
        return _default
    if not isinstance(client, Client):
        raise TypeError(f"expected an infinicache.Client, not {type(client).__name__}")
    return client
