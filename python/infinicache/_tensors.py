"""Reads stored tensors, or slices of them, into tensors in memory. Knows no file format."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import math
import mmap
from collections.abc import Iterable, Iterator, Sequence

import torch

from ._buffers import check_allocated, is_plain
from ._client import Client, run_batch
from ._native import REQUEST_BYTES, STAGING_BYTES, WINDOW, Operation, Reader, load_order
from ._types import ObjectInfo

ARENA_BYTES = 64 << 20
HUGE_PAGE_BYTES = 2 << 20

_FLOAT4 = getattr(torch, "float4_e2m1fn_x2", None)


def dense_strides(shape: Sequence[int]) -> tuple[int, ...]:
    """Returns the strides of a contiguous tensor."""
    strides = [1]
    for size in reversed(shape):
        strides.append(strides[-1] * max(size, 1))
    return tuple(reversed(strides[:-1]))


@dataclasses.dataclass(frozen=True, slots=True)
class Stored:
    """The place of a tensor in one version of an object. `offset` counts bytes, and `strides` elements."""

    file: ObjectInfo
    offset: int
    dtype: torch.dtype
    shape: tuple[int, ...]
    strides: tuple[int, ...]

    @property
    def span(self) -> int:
        """The number of bytes from the first element to the end of the last."""
        last = sum((size - 1) * stride for size, stride in zip(self.shape, self.strides, strict=True))
        return 0 if 0 in self.shape else (last + 1) * self.dtype.itemsize

    def sliced(self, slices: Sequence[slice]) -> Stored:
        """Returns the part that `tensor[slices]` would."""
        offset = self.offset
        shape = list(self.shape)
        strides = list(self.strides)
        for dimension, part in enumerate(slices):
            indices = range(shape[dimension])[part]
            if indices.step < 0:
                raise ValueError(f"{part}: the step must be positive")
            offset += indices.start * strides[dimension] * self.dtype.itemsize
            shape[dimension] = len(indices)
            strides[dimension] *= indices.step
        return Stored(self.file, offset, self.dtype, tuple(shape), tuple(strides))


@dataclasses.dataclass
class Read:
    """A tensor to fill."""

    name: str
    source: Stored
    target: torch.Tensor
    is_staged: bool = False


def allocate(sources: Sequence[Stored]) -> list[torch.Tensor]:
    """Returns an empty tensor for each source. Neighbours share huge pages, because page faults dominate a load."""
    tensors: list[torch.Tensor] = []
    group: list[tuple[int, Stored]] = []
    length = 0
    for number, source in enumerate(sources, 1):
        group.append((length, source))
        length += math.prod(source.shape) * source.dtype.itemsize
        length += -length % 64
        if length >= ARENA_BYTES or number == len(sources):
            arena = _map(length)
            tensors += [_tensor_in(arena, *it) for it in group]
            group = []
            length = 0
    return tensors


def _map(length: int) -> mmap.mmap:
    # Linux aligns a mapping whose length is a multiple of the huge page size.
    arena = mmap.mmap(-1, (length // HUGE_PAGE_BYTES + 1) * HUGE_PAGE_BYTES, mmap.MAP_PRIVATE)
    # Other systems, and some kernels, have no huge pages.
    with contextlib.suppress(AttributeError, OSError):
        arena.madvise(mmap.MADV_HUGEPAGE, 0, length - length % HUGE_PAGE_BYTES)
    return arena


def _tensor_in(arena: mmap.mmap, offset: int, source: Stored) -> torch.Tensor:
    if count := math.prod(source.shape):
        return torch.frombuffer(arena, dtype=source.dtype, count=count, offset=offset).view(source.shape).detach()
    return torch.empty(source.shape, dtype=source.dtype, device="cpu")


def fill(client: Client, reads: Sequence[Read]) -> None:
    """Fills the targets concurrently. Checks all of them before it changes any."""
    for read in reads:
        _prepare(read)
    # Tied weights share memory, which only one read at a time may write to.
    first = [it for it in reads if it.is_staged]
    later: list[Read] = []
    end = 0
    for read in sorted((it for it in reads if not it.is_staged), key=lambda it: it.target.data_ptr()):
        read.is_staged = read.target.data_ptr() < end
        (later if read.is_staged else first).append(read)
        end = max(end, read.target.data_ptr() + read.target.nbytes)
    requests = list(_requests(first))
    order = load_order([sum(read.source.span for read in request) for request in requests])
    _run(client, [requests[index] for index in order])
    _run(client, list(_requests(later)))


def check_shape(read: Read) -> None:
    """Raises ValueError unless the source and the target have the same shape."""
    if (shape := tuple(read.target.shape)) != read.source.shape:
        raise ValueError(f"{read.name}: the stored shape is {read.source.shape}, but the tensor's is {shape}")


def _prepare(read: Read) -> None:
    if not isinstance(read.target, torch.Tensor):
        raise TypeError(f"{read.name}: expected a tensor, not {type(read.target).__name__}")
    check_shape(read)
    if _FLOAT4 in (read.source.dtype, read.target.dtype):
        if read.source.dtype != read.target.dtype:
            raise ValueError(f"{read.name}: PyTorch cannot convert {read.source.dtype} to {read.target.dtype}")
        # Not every PyTorch that has this dtype can copy it.
        read.source = dataclasses.replace(read.source, dtype=torch.uint8)
        read.target = read.target.view(torch.uint8)
    source = read.source
    target = read.target = read.target.detach()
    try:
        check_allocated(target)
    except ValueError as error:
        raise ValueError(f"{read.name}: {error}") from None
    dimensions = zip(source.shape, source.strides, dense_strides(source.shape), strict=True)
    read.is_staged = not (
        target.is_cpu
        and is_plain(target)
        and target.is_contiguous()
        and target.dtype == source.dtype
        and all(size == 1 or stride == dense for size, stride, dense in dimensions)
    )


def _cost(read: Read) -> float:
    """Returns the share of a request that a read takes."""
    return read.source.span / (STAGING_BYTES if read.is_staged else REQUEST_BYTES)


def _split(read: Read) -> Iterator[Read]:
    """Halves a read along its outermost dimension until each part fits in a request."""
    if _cost(read) <= 1:
        yield read
        return
    source = read.source
    dimension = max((it for it, size in enumerate(source.shape) if size > 1), key=lambda it: source.strides[it])
    middle = source.shape[dimension] // 2
    for half in slice(middle), slice(middle, None):
        slices = (slice(None),) * dimension + (half,)
        yield from _split(Read(read.name, source.sliced(slices), read.target[slices], read.is_staged))


def _requests(reads: Iterable[Read]) -> Iterator[list[Read]]:
    request: list[Read] = []
    cost = 0.0
    for read in sorted(reads, key=lambda it: (it.source.file.path, it.source.offset)):
        for part in _split(read):
            if request and (cost + _cost(part) > 1 or part.source.file is not request[0].source.file):
                yield request
                request = []
                cost = 0
            request.append(part)
            cost += _cost(part)
    if request:
        yield request


def _versions(client: Client, requests: Sequence[list[Read]]) -> Iterator[str | Reader]:
    """Yields a reader for each request, which those of one file share. Each announces its ranges to the cache."""
    files = [(request[0].source.file.path, request[0].source.file.etag) for request in requests]
    planned: dict[tuple[str, str], list[tuple[int, int]]] = collections.defaultdict(list)
    for file, request in zip(files, requests, strict=True):
        planned[file] += [(read.source.offset, read.source.offset + read.source.span) for read in request]
    left = collections.Counter(files)
    # A small file needs only its ETag, which saves a request.
    readers = {
        file: client._connection.reader(*file, ranges)
        for file, ranges in planned.items()
        if left[file] > 1 or sum(end - start for start, end in ranges) > STAGING_BYTES
    }
    for file in files:
        left[file] -= 1
        yield readers[file] if left[file] else readers.pop(file, file[1])


def _run(client: Client, requests: Sequence[list[Read]]) -> None:
    running: dict[Operation[ObjectInfo], list[tuple[Read, torch.Tensor]]] = {}

    def start(request: list[Read], version: str | Reader) -> Operation[ObjectInfo]:
        parts = [(it, _staging_buffer(it.source) if it.is_staged else it.target) for it in request]
        ranges = [(read.source.offset, buffer) for read, buffer in parts if buffer.numel()]
        operation = client._read_ranges_into(request[0].source.file.path, ranges, version)
        running[operation] = parts
        return operation

    def finish(operation: Operation[ObjectInfo]) -> None:
        operation.wait()
        for read, buffer in running.pop(operation):
            if read.is_staged:
                read.target.copy_(buffer.as_strided(read.source.shape, read.source.strides))

    run_batch(map(start, requests, _versions(client, requests)), finish, WINDOW)


def _staging_buffer(source: Stored) -> torch.Tensor:
    return torch.empty(source.span // source.dtype.itemsize, dtype=source.dtype, device="cpu")
