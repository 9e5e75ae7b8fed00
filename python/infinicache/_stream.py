"""Reads tensors block by block, with bounded memory. A block that several ranks want is read once and broadcast."""

from __future__ import annotations

import contextlib
import errno
from collections import deque
from collections.abc import Callable, Generator, Sequence

import torch

from ._blocks import Block, choose_readers, plan
from ._client import Client
from ._group import Group
from ._native import load_order
from ._tensors import Pipeline, Read, Stored, allocate, fill, in_passes, prepare, to_requests
from ._types import ObjectInfo

# The blocks that one rank reads ahead. A longer one is read alone.
AHEAD_BYTES = 128 << 20


def fill_together(client: Client, reads: Sequence[Read], group: Group) -> None:
    """Like `fill`, while the other ranks fill their own targets."""
    if group.size == 1:
        return fill(client, reads)

    def run(reads: list[Read]) -> None:
        sources = [read.source for read in reads]
        deque(stream(client, sources, lambda indexes: [reads[index] for index in indexes], group), maxlen=0)

    for part in in_passes(reads):
        run(part)


def stream(
    client: Client, sources: Sequence[Stored], make_reads: Callable[[list[int]], list[Read]], group: Group
) -> Generator[Read, None, None]:
    """Yields a finished read for each source. `make_reads` prepares those with these indexes when they are due."""
    files, steps = _plan(sources, group)

    def whole(block: Block) -> Stored:
        return Stored(files[block.path], block.start, torch.uint8, (block.length,), (1,))

    def new_buffer(block: Block) -> Read:
        return prepare(Read(block.path, whole(block), allocate([whole(block)], group.device)[0]))

    def finish(block: Block, reader: int) -> list[Read]:
        if reader == group.rank:
            count, reads = started.popleft()
            pipeline.wait(count)
        else:
            reads = [new_buffer(block)]
        if block.is_shared:
            buffer = reads[0].target
            group.broadcast(buffer, reader)
            reads = make_reads(block.parts.get(group.rank, []))
            for read in reads:
                read.target.copy_(_view(buffer, read.source.offset - block.start, read.source))
        return reads

    def start(block: Block) -> None:
        reads = [new_buffer(block)] if block.is_shared else make_reads(block.parts[group.rank])
        started.append((pipeline.add(to_requests(reads)), reads))

    waiting = deque(block for block, reader in steps if reader == group.rank)
    planned: list[Stored] = []
    for block in waiting:
        planned += [whole(block)] if block.is_shared else [sources[index] for index in block.parts[group.rank]]
    started: deque[tuple[int, list[Read]]] = deque()
    ahead = 0
    with contextlib.closing(Pipeline(client, planned)) as pipeline:
        yield from make_reads([index for index, source in enumerate(sources) if not source.span])
        for block, reader in steps:
            while waiting and (not started or ahead + waiting[0].length <= AHEAD_BYTES):
                ahead += waiting[0].length
                start(waiting.popleft())
            ahead -= block.length if reader == group.rank else 0
            yield from finish(block, reader)


def _plan(sources: Sequence[Stored], group: Group) -> tuple[dict[str, ObjectInfo], list[tuple[Block, int]]]:
    """Returns the files of all ranks, and the blocks that concern this one with their readers."""
    files: dict[str, ObjectInfo] = {}
    for own in group.gather({source.file.path: source.file for source in sources}):
        for path, file in own.items():
            if files.setdefault(path, file).etag != file.etag:
                raise OSError(errno.ESTALE, "the ranks found different versions", path)
    blocks = plan(group.gather([(source.file.path, source.offset, source.offset + source.span) for source in sources]))
    ordered = [blocks[index] for index in group.once(lambda: load_order([block.length for block in blocks]))]
    steps = zip(ordered, choose_readers(ordered, group.size), strict=True)
    return files, [(block, reader) for block, reader in steps if block.is_shared or reader == group.rank]


def _view(buffer: torch.Tensor, offset: int, source: Stored) -> torch.Tensor:
    data = buffer[offset : offset + source.span]
    # Files need not align their tensors.
    if offset % source.dtype.itemsize:
        data = data.clone()
    return data.view(source.dtype).as_strided(source.shape, source.strides)
