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
from ._client import Client
from ._native import REQUEST_BYTES, STAGING_BYTES, WINDOW, Operation, load_order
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


def allocate(sources: Sequence[Stored], device: torch.device | None = None) -> list[torch.Tensor]:
    """Returns an empty tensor for each source. Neighbours share huge pages, because page faults dominate a load."""
    if device and device.type != "cpu":
        return [torch.empty(source.shape, dtype=source.dtype, device=device) for source in sources]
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
    first, later = (list(to_requests(part)) for part in in_passes(reads))
    order = load_order([sum(read.source.span for read in request) for request in first])
    for requests in [first[index] for index in order], later:
        planned = (read.source for request in requests for read in request)
        with contextlib.closing(Pipeline(client, planned)) as pipeline:
            pipeline.wait(pipeline.add(requests))


def in_passes(reads: Sequence[Read]) -> tuple[list[Read], list[Read]]:
    """Prepares the reads. Those in the second list must wait for the first, because tied weights share memory."""
    for read in reads:
        prepare(read)
    first = [it for it in reads if it.is_staged]
    later: list[Read] = []
    end = 0
    for read in sorted((it for it in reads if not it.is_staged), key=lambda it: it.target.data_ptr()):
        read.is_staged = read.target.data_ptr() < end
        (later if read.is_staged else first).append(read)
        end = max(end, read.target.data_ptr() + read.target.nbytes)
    return first, later


def check_shape(read: Read) -> None:
    """Raises ValueError unless the source and the target have the same shape."""
    if (shape := tuple(read.target.shape)) != read.source.shape:
        raise ValueError(f"{read.name}: the stored shape is {read.source.shape}, but the tensor's is {shape}")


def prepare(read: Read) -> Read:
    """Checks a read, decides whether it needs a staging buffer, and returns it."""
    if not isinstance(read.target, torch.Tensor):
        raise TypeError(f"{read.name}: expected a tensor, not {type(read.target).__name__}")
    check_shape(read)
    if _FLOAT4 in (read.source.dtype, read.target.dtype):
        if read.source.dtype != read.target.dtype:
            raise ValueError(f"{read.name}: PyTorch cannot convert {read.source.dtype} to {read.target.dtype}")
        # Not every PyTorch that has this dtype can copy it.
        read.source = dataclasses.replace(read.source, dtype=torch.uint8)
        read.target = read.target.view(torch.uint8)
    target = read.target = read.target.detach()
    try:
        check_allocated(target)
    except ValueError as error:
        raise ValueError(f"{read.name}: {error}") from None
    read.is_staged = not (target.is_cpu and is_verbatim(read))
    return read


def is_verbatim(read: Read) -> bool:
    """Returns whether the target's memory will have exactly the bytes of the source's span."""
    source = read.source
    dimensions = zip(source.shape, source.strides, dense_strides(source.shape), strict=True)
    return (
        is_plain(read.target)
        and read.target.is_contiguous()
        and read.target.dtype == source.dtype
        and all(size == 1 or stride == dense for size, stride, dense in dimensions)
    )


def clip(read: Read, start: int, end: int) -> Iterator[Read]:
    """Yields the parts of a read that are between two offsets of its file. Neither may be within an element."""
    source = read.source
    start -= source.offset
    end -= source.offset
    if end <= 0 or source.span <= max(start, 0):
        return
    if start <= 0 and source.span <= end:
        yield read
        return
    dimension = _outermost(source)
    rows = source.shape[dimension]
    step = source.strides[dimension] * source.dtype.itemsize
    row_span = source.span - (rows - 1) * step
    touched = range(max(0, (start - row_span) // step + 1), min(rows, -(-end // step)))
    whole = range(max(0, -(-start // step)), min(rows, (end - row_span) // step + 1))
    if whole:
        yield _rows(read, dimension, slice(whole.start, whole.stop))
    for row in (*range(touched.start, whole.start), *range(whole.stop, touched.stop)) if whole else touched:
        yield from clip(_rows(read, dimension, slice(row, row + 1)), start + source.offset, end + source.offset)


def _outermost(source: Stored) -> int:
    return max((at for at, size in enumerate(source.shape) if size > 1), key=lambda at: source.strides[at])


def _rows(read: Read, dimension: int, rows: slice) -> Read:
    slices = (slice(None),) * dimension + (rows,)
    return Read(read.name, read.source.sliced(slices), read.target[slices], read.is_staged)


def _cost(read: Read) -> float:
    """Returns the share of a request that a read takes."""
    return read.source.span / (STAGING_BYTES if read.is_staged else REQUEST_BYTES)


def _split(read: Read) -> Iterator[Read]:
    """Halves a read along its outermost dimension until each part fits in a request."""
    if _cost(read) <= 1:
        yield read
        return
    dimension = _outermost(read.source)
    middle = read.source.shape[dimension] // 2
    for half in slice(middle), slice(middle, None):
        yield from _split(_rows(read, dimension, half))


def to_requests(reads: Iterable[Read]) -> Iterator[list[Read]]:
    """Yields the parts of prepared reads that each request fills."""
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


class Pipeline:
    """Runs requests in order, `window` at a time. They continue while the caller does other work."""

    def __init__(self, client: Client, planned: Iterable[Stored], window: int = WINDOW) -> None:
        """Announces to the cache what the requests will read."""
        self._client = client
        self._window = window
        self._waiting: collections.deque[list[Read]] = collections.deque()
        self._running: collections.deque[tuple[Operation[ObjectInfo], list[tuple[Read, torch.Tensor]]]]
        self._running = collections.deque()
        self._finished = 0
        # The unread elements of each file. Its reader is dropped with the last, because locations take memory.
        self._left: collections.Counter[tuple[str, str]] = collections.Counter()
        ranges = collections.defaultdict(list)
        for source in planned:
            if span := source.span:
                ranges[source.file.path, source.file.etag].append((source.offset, source.offset + span))
                self._left[source.file.path, source.file.etag] += math.prod(source.shape)
        # A small file needs only its ETag, which saves a request.
        self._readers = {
            file: client._connection.reader(*file, spans)
            for file, spans in ranges.items()
            if sum(end - start for start, end in spans) > STAGING_BYTES
        }

    def add(self, requests: Iterable[list[Read]]) -> int:
        """Queues requests, and returns the number of all so far."""
        self._waiting.extend(requests)
        while self._waiting and len(self._running) < self._window:
            self._start(self._waiting.popleft())
        return self._finished + len(self._running) + len(self._waiting)

    def wait(self, count: int) -> None:
        """Returns when the targets of the first `count` requests are filled."""
        gpus = set()
        while self._finished < count:
            self._running[0][0].wait()
            _, parts = self._running.popleft()
            self._finished += 1
            self.add([])
            for read, buffer in parts:
                if read.is_staged:
                    # PyTorch reuses pinned memory only after the copies from it.
                    staged = buffer.as_strided(read.source.shape, read.source.strides)
                    read.target.copy_(staged, non_blocking=read.target.is_cuda)
            gpus |= {read.target.device for read, _ in parts if read.target.is_cuda}
        for gpu in gpus:
            torch.cuda.current_stream(gpu).synchronize()

    def close(self) -> None:
        """Cancels the running requests, after which nothing writes to their targets."""
        for operation, _ in self._running:
            operation.cancel()

    def _start(self, request: list[Read]) -> None:
        path, etag = file = request[0].source.file.path, request[0].source.file.etag
        self._left[file] -= sum(math.prod(read.source.shape) for read in request)
        version = self._readers.get(file, etag) if self._left[file] else self._readers.pop(file, etag)
        parts = [(read, _staging_buffer(read) if read.is_staged else read.target) for read in request]
        ranges = [(read.source.offset, buffer) for read, buffer in parts if buffer.numel()]
        self._running.append((self._client._read_ranges_into(path, ranges, version), parts))


def _staging_buffer(read: Read) -> torch.Tensor:
    dtype = read.source.dtype
    return torch.empty(read.source.span // dtype.itemsize, dtype=dtype, device="cpu", pin_memory=read.target.is_cuda)
