"""Decides whether an operation has waited for longer than the docs allow."""

import dataclasses
from collections.abc import Iterable

# The seconds that an operation may take without any fault. The longest documented wait is that of a write for nodes
# that are starting: about 8 s. `site` sets the waits for room so that they add up to less.
LIMIT = 10.0
# A transfer that makes progress is no stall, so an operation gets another second for each of these.
BYTES_PER_SECOND = 4 << 20

# What an operation can depend on, besides the process that its client is connected to.
CACHE = "cache"
ORIGIN = "origin"
# The operation asks an origin, but succeeds while that is down, as the load of a pinned model does.
REVALIDATION = "revalidation"
BACKLOG_ROOM = "backlog room"


@dataclasses.dataclass
class Excuse:
    """A period in which the docs allow operations to wait, if they depend on `dependency`."""

    dependency: str
    began: float
    # Infinite while the period lasts.
    ended: float


def excused_seconds(excuses: Iterable[Excuse], dependencies: frozenset[str], began: float, ended: float) -> float:
    """Returns how much of the time from `began` to `ended` is excused. Overlapping excuses count once."""
    periods = sorted(
        (excuse.began, min(excuse.ended, ended))
        for excuse in excuses
        if excuse.ended > began and (excuse.dependency == CACHE or excuse.dependency in dependencies)
    )
    total = 0.0
    position = began
    for start, end in periods:
        total += max(0.0, end - max(start, position))
        position = max(position, end)
    return total


def overload(began: float, ended: float, interval: float, runnable: int, cores: int) -> Excuse | None:
    """Returns the part of a sleep of `interval` seconds in which the machine had no time for the cache.

    That is the time by which the sleep ended very late, and the share of the tasks beyond four for each core.
    Fewer tasks need no excuse, because an operation takes a small part of LIMIT on an idle machine.
    """
    usable = min(ended - began, 2 * interval) * min(1.0, 4 * cores / max(runnable, 1))
    return Excuse(CACHE, began + usable, ended) if usable < ended - began else None
