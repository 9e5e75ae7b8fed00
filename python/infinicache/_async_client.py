"""The client for asyncio."""

from __future__ import annotations

import asyncio
import builtins
import itertools
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any, TypeVar

from ._base import BATCH_WINDOW, BaseClient, Data, groups, several
from ._buffers import Memory
from ._client import unless_missing
from ._native import Completions, Operation
from ._types import ObjectInfo, Page, WriteOptions

T = TypeVar("T")
R = TypeVar("R")
Item = TypeVar("Item")


class _Waiters:
    """The tasks of one event loop that wait for operations."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._completions = Completions()
        self._tokens = itertools.count()
        self._events: dict[int, asyncio.Event] = {}
        loop.add_reader(self._completions.fileno(), self._wake)

    def _wake(self) -> None:
        for token in self._completions.take():
            if event := self._events.get(token):
                event.set()

    async def wait(self, operation: Operation[Any]) -> None:
        token = next(self._tokens)
        self._events[token] = asyncio.Event()
        try:
            self._completions.watch(operation, token)
            await self._events[token].wait()
        finally:
            del self._events[token]


_waiters: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters] = weakref.WeakKeyDictionary()


async def _run(operation: Operation[T], finish: Callable[[Operation[T]], R]) -> R:
    """Calls `finish` once the operation has ended, so that it does not block."""
    try:
        loop = asyncio.get_running_loop()
        if loop not in _waiters:
            _waiters[loop] = _Waiters(loop)
        await _waiters[loop].wait(operation)
        return finish(operation)
    finally:
        operation.cancel()


async def _run_batch(operations: Iterable[Operation[T]], finish: Callable[[Operation[T]], R]) -> list[R]:
    """Does what `run_batch` does for the blocking client."""
    running: deque[Operation[T]] = deque()
    results = []
    try:
        for operation in operations:
            running.append(operation)
            if len(running) == BATCH_WINDOW:
                results.append(await _run(running.popleft(), finish))
        return results + [await _run(it, finish) for it in running]
    finally:
        for operation in running:
            operation.cancel()


async def _run_groups(
    items: Iterable[Item],
    together: Callable[[list[Item]], Operation[list[R]] | None],
    alone: Callable[[Item], Operation[T]],
    finish: Callable[[Operation[T]], R],
) -> list[R]:
    """Does what `_run_groups` does for the blocking client."""
    results: list[R] = []
    for group in groups(items):
        if operation := together(group):
            results += await _run(operation, Operation.wait)
        else:
            results += await _run_batch(map(alone, group), finish)
    return results


class AsyncClient(BaseClient):
    """A `Client` for asyncio, which works in any event loop. A cancelled call no longer writes to its buffers."""

    async def get(self, path: str, start: int = 0, end: int | None = None, *, etag: str | None = None) -> bytes:
        """See `Client.get`."""
        return await _run(self._get(path, start, end, etag), Operation.wait)

    async def get_many(self, paths: Iterable[str]) -> builtins.list[bytes | None]:
        """See `Client.get_many`."""
        return await _run_groups(several(paths), self._get_group, self._get, unless_missing)

    async def get_ranges(
        self, path: str, ranges: Iterable[tuple[int, int]], *, etag: str | None = None
    ) -> builtins.list[bytearray]:
        """See `Client.get_ranges`."""
        buffers = [(start, bytearray(end - start)) for start, end in ranges]
        await self.read_ranges_into(path, buffers, etag=etag)
        return [buffer for _, buffer in buffers]

    async def read_into(self, path: str, buffer: Memory) -> int:
        """See `Client.read_into`."""
        return await _run(self._read_into(path, buffer), Operation.wait)

    async def read_many_into(self, buffers: Mapping[str, Memory]) -> builtins.list[int]:
        """See `Client.read_many_into`."""
        return await _run_groups(
            buffers.items(), self._read_group_into, lambda it: self._read_into(*it), Operation.wait
        )

    async def read_ranges_into(
        self, path: str, ranges: Iterable[tuple[int, Memory]], *, etag: str | None = None
    ) -> ObjectInfo:
        """See `Client.read_ranges_into`."""
        return await _run(self._read_ranges_into(path, ranges, etag), Operation.wait)

    async def put(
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
        """See `Client.put`."""
        options = WriteOptions(if_absent, if_match, content_type, metadata, write_through, unordered)
        return await _run(self._put(path, data, options), Operation.wait)

    async def put_many(self, objects: Mapping[str, Data]) -> builtins.list[str]:
        """See `Client.put_many`."""
        return await _run_groups(objects.items(), self._put_group, lambda it: self._put(*it), Operation.wait)

    async def copy(self, source: str, destination: str) -> None:
        """See `Client.copy`."""
        await _run(self._copy(source, destination), Operation.wait)

    async def delete(self, path: str) -> None:
        """See `Client.delete`."""
        await _run(self._delete(path), Operation.wait)

    async def delete_many(self, paths: Iterable[str], *, unordered: bool = False) -> None:
        """See `Client.delete_many`."""
        await _run_batch((self._delete(path, unordered) for path in several(paths)), Operation.wait)

    async def stat(self, path: str) -> ObjectInfo:
        """See `Client.stat`."""
        return await _run(self._stat(path), Operation.wait)

    async def stat_many(self, paths: Iterable[str]) -> builtins.list[ObjectInfo | None]:
        """See `Client.stat_many`."""
        return await _run_groups(several(paths), self._stat_group, self._stat, unless_missing)

    async def list(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        """See `Client.list`."""
        token = None
        while True:
            page = await self.list_page(prefix, token=token)
            for info in page.objects:
                yield info
            if (token := page.next_token) is None:
                return

    async def list_page(
        self, prefix: str, *, delimiter: str | None = None, token: str | None = None, limit: int = 1000
    ) -> Page:
        """See `Client.list_page`."""
        return await _run(self._list_page(prefix, delimiter, token, limit), Operation.wait)

    async def flush(self, prefix: str) -> None:
        """See `Client.flush`."""
        await _run(self._flush(prefix), Operation.wait)

    async def warm(self, prefix: str) -> int:
        """See `Client.warm`."""
        return len(await _run_batch(self._warm(prefix, [info async for info in self.list(prefix)]), Operation.wait))

    async def buckets(self) -> builtins.list[str]:
        """See `Client.buckets`."""
        return await _run(self._connection.buckets(), Operation.wait)
