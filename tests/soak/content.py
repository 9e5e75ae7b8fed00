"""Bytes that follow from a name, so that the test need not keep what it has written."""

import functools
import random

KIB = 1 << 10
MIB = 1 << 20
BLOCK_BYTES = 8 * MIB
# The sizes at which the cache takes another path: a disk block, a small value, a unit, a small value on disk, a
# buffered reply, a page without parity, an ETag that is an MD5, a multipart flush, a large read of the Python
# package, the smallest part, and one and two pages.
THRESHOLDS = [size * KIB for size in (4, 16, 32, 64, 128, 256, 512)] + [size * MIB for size in (1, 4, 5, 8, 16)]


@functools.cache
def noise() -> memoryview:
    return memoryview(random.Random(0).randbytes(3 * BLOCK_BYTES))


def content(label: str, size: int) -> bytes:
    """Returns `size` bytes. Those of another label, or at another offset, differ almost certainly."""
    rng = random.Random(label)
    blocks = []
    for position in range(0, size, BLOCK_BYTES):
        start = rng.randrange(len(noise()) - BLOCK_BYTES)
        blocks.append(noise()[start : start + min(BLOCK_BYTES, size - position)])
    return b"".join(blocks)


def random_size(rng: random.Random, largest: int) -> int:
    """Returns a size of at most `largest`. Half of the sizes are within one byte of a threshold, or of 1."""
    threshold = rng.choice([1, *(size for size in THRESHOLDS if size < largest)])
    if rng.random() < 0.5:
        return threshold + rng.choice((-1, 0, 1))
    return rng.randint(threshold // 2, max(threshold, 100))
