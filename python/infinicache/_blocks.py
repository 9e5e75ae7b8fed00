"""Groups the byte ranges that ranks want into blocks, each of which one rank reads. Does no I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Sequence

# The length of a block, unless one tensor is longer.
BLOCK_BYTES = 32 << 20
# Nodes send whole units of up to this size, so a shorter gap is transferred anyway.
_GAP_BYTES = 256 << 10
# From this length, those units add at most 3 % on average to a range that only one rank wants.
PRIVATE_BYTES = 8 << 20


@dataclasses.dataclass(slots=True)
class Block:
    """A range of a file, and for each rank the indexes of its own ranges within it."""

    path: str
    start: int
    end: int
    parts: dict[int, list[int]]
    # Ranges of different batches never share a block.
    batch: int = 0
    # False for a piece after which its ranges continue.
    is_last: bool = True

    @property
    def length(self) -> int:
        return self.end - self.start

    @property
    def is_shared(self) -> bool:
        return len(self.parts) > 1


def plan(ranges: Sequence[Sequence[tuple[int, str, int, int]]]) -> list[Block]:
    """Returns blocks for the `(batch, path, start, end)` of each rank, sorted by those. Empty ranges are in none."""
    ordered = sorted((*span, rank, index) for rank, spans in enumerate(ranges) for index, span in enumerate(spans))
    singles = (
        Block(path, start, end, {rank: [index]}, batch)
        for batch, path, start, end, rank, index in ordered
        if start < end
    )
    return _merge(_merge(singles, lambda first, second: second.start < first.end), _are_neighbours)


def split(block: Block) -> list[Block]:
    """Cuts a long shared block into pieces, so that several ranks read it, and none needs a second copy of it."""
    # A long block is one tensor, so a multiple of every element's size cuts none.
    step = BLOCK_BYTES - BLOCK_BYTES % 16
    if not block.is_shared or block.length <= BLOCK_BYTES:
        return [block]
    starts = range(block.start, block.end, step)
    return [
        dataclasses.replace(block, start=start, end=min(start + step, block.end), is_last=start == starts[-1])
        for start in starts
    ]


def number_batches(sizes: Iterable[int]) -> list[int]:
    """Returns the batch of each size, such that a batch is no longer than a block, or has one member."""
    batches = []
    batch = 0
    length = 0
    for size in sizes:
        if length and length + size > BLOCK_BYTES:
            batch += 1
            length = 0
        batches.append(batch)
        length += size
    return batches


def _are_neighbours(first: Block, second: Block) -> bool:
    if second.start - first.end > _GAP_BYTES or second.end - first.start > BLOCK_BYTES:
        return False
    has_private = any(not block.is_shared and block.length >= PRIVATE_BYTES for block in (first, second))
    return first.parts.keys() == second.parts.keys() or not has_private


def _merge(blocks: Iterable[Block], belong_together: Callable[[Block, Block], bool]) -> list[Block]:
    merged: list[Block] = []
    for block in blocks:
        is_same_run = merged and (merged[-1].batch, merged[-1].path) == (block.batch, block.path)
        if is_same_run and belong_together(merged[-1], block):
            merged[-1].end = max(merged[-1].end, block.end)
            for rank, indexes in block.parts.items():
                merged[-1].parts.setdefault(rank, []).extend(indexes)
        else:
            merged.append(block)
    return merged


def choose_readers(blocks: Sequence[Block], ranks: int) -> list[int]:
    """Returns the rank that reads each block: of those that want it, the one with the fewest bytes so far."""
    totals = [0] * ranks
    readers = []
    for block in blocks:
        readers.append(rank := min(block.parts, key=totals.__getitem__))
        totals[rank] += block.length
    return readers
