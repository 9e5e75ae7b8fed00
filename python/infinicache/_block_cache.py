"""Serves the short reads of an open file from recent blocks.

`torch.load` alternates between both ends of each tensor before it reads the middle. With one read-ahead buffer, each
of those seeks would fetch the same bytes again.
"""

from __future__ import annotations

from ._client import Client

BLOCK_BYTES = 2 << 20
_MAX_BLOCKS = 8


class BlockCache:
    """A reader of one version of an object. Long reads fetch only what no block has, and keep nothing."""

    def __init__(self, client: Client, path: str, etag: str) -> None:
        self._client = client
        self._path = path
        self._etag = etag
        # The most recently used is last.
        self._blocks: dict[int, bytes] = {}

    def get(self, start: int, end: int) -> bytes:
        """Returns a range within the object."""
        pieces = self._pieces(start, end)
        return b"".join(data or self._client.get(self._path, at, to, etag=self._etag) for at, to, data in pieces)

    def read_into(self, start: int, buffer: memoryview) -> None:
        """Fills a buffer from a range within the object."""
        for at, to, data in self._pieces(start, start + len(buffer)):
            if data:
                buffer[at - start : to - start] = data
            else:
                self._client.read_ranges_into(self._path, [(at, buffer[at - start : to - start])], etag=self._etag)

    def _pieces(self, start: int, end: int) -> list[tuple[int, int, memoryview | None]]:
        """Cuts a range into parts of blocks, and the ranges between them."""
        is_short = end - start < BLOCK_BYTES // 2
        pieces: list[tuple[int, int, memoryview | None]] = []
        while start < end:
            base = start - start % BLOCK_BYTES
            stop = min(end, base + BLOCK_BYTES)
            if is_short or base in self._blocks:
                pieces.append((start, stop, memoryview(self._block(base))[start - base : stop - base]))
            else:
                pieces.append((pieces.pop()[0] if pieces and not pieces[-1][2] else start, stop, None))
            start = stop
        return pieces

    def _block(self, base: int) -> bytes:
        block = self._blocks.pop(base, None) or self._client.get(self._path, base, base + BLOCK_BYTES, etag=self._etag)
        self._blocks[base] = block
        if len(self._blocks) > _MAX_BLOCKS:
            del self._blocks[next(iter(self._blocks))]
        return block
