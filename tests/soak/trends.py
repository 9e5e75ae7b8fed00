"""Decides whether a process uses ever more of a resource.

The first quarter of a process's life is its warm-up. The rest is cut into four windows, of which only the medians
count, so that bursts and lulls do not. A trend is a rise from each window to the next: a single step is none.
"""

import dataclasses
import enum
import itertools
import statistics
from collections.abc import Sequence

from .content import MIB

WINDOWS = 4
# In a life of fewer seconds, nothing is judged.
SHORTEST_LIFE = 40
# In a life of fewer seconds, caches and pools of connections still fill, so only a steep rise is a trend.
FULL_LIFE = 20 * 60


@dataclasses.dataclass(frozen=True)
class Resource:
    name: str
    # The rise from the first window to the last that is still noise, in a full life and in a shorter one.
    tolerance: int
    short_tolerance: int
    # The divisor for display.
    unit: int = 1


MEMORY = Resource("memory MiB", 8 * MIB, 96 * MIB, MIB)
DESCRIPTORS = Resource("descriptors", 12, 100)
THREADS = Resource("threads", 4, 24)
DISK = Resource("disk MiB", 8 * MIB, 48 * MIB, MIB)


class Verdict(enum.Enum):
    STEADY = "steady"
    NO_STEEP_RISE = "too short, but no steep rise"
    TOO_SHORT = "too short"
    RISING = "RISING"


@dataclasses.dataclass(frozen=True)
class Trend:
    verdict: Verdict
    seconds: float
    medians: list[float]


def judge(resource: Resource, samples: Sequence[tuple[float, float]], capacity: float = 0) -> Trend:
    """Judges the (time, value) samples of one process in one role. Growth up to `capacity` is content, not a leak."""
    life = samples[-1][0] - samples[0][0]
    start = samples[0][0] + life / 4
    width = life * 3 / 4 / WINDOWS
    windows = [
        [value for time, value in samples if start + index * width < time <= start + (index + 1) * width]
        for index in range(WINDOWS)
    ]
    if life < SHORTEST_LIFE or min(map(len, windows)) < 2:
        return Trend(Verdict.TOO_SHORT, life, [])
    medians = [statistics.median(window) for window in windows]
    steps = [max(later, capacity) - max(earlier, capacity) for earlier, later in itertools.pairwise(medians)]
    tolerance = resource.tolerance if life >= FULL_LIFE else resource.short_tolerance
    rises_throughout = sum(steps) > tolerance and min(steps) > tolerance / 6
    rises_late = min(steps[-2:]) > tolerance
    if rises_throughout or rises_late:
        return Trend(Verdict.RISING, life, medians)
    return Trend(Verdict.STEADY if life >= FULL_LIFE else Verdict.NO_STEEP_RISE, life, medians)
