"""Decides which fault comes next, and which processes it must spare."""

import random
from collections.abc import Sequence

from .trends import FULL_LIFE

ROLES = ("memory", "disk", "leader", "standby", "front")
# The parts of a pair are joined by "+". No fault takes out more than two nodes, which is the parity.
FAULTS = (
    *(f"{action}-{role}" for action in ("kill", "term", "stop") for role in ROLES),
    "kill-client",
    "origin-down",
    "origin-slow",
    "origin-throttled",
    "disk-full",
    "lull",
    "kill-memory+kill-memory",
    "kill-disk+kill-disk",
    "term-memory+term-memory",
    "stop-memory+kill-disk",
    "kill-memory+kill-leader",
    "term-disk+kill-leader",
    "stop-disk+term-leader",
    "kill-standby+kill-leader",
    "origin-down+kill-leader",
    "origin-down+kill-memory",
    "disk-full+kill-disk",
    "lull+kill-leader",
)
# Long enough for content to be parked, and for nodes to stop.
LULL_SECONDS = 60
# These are never ended, so they show what leaks with each failover.
ALWAYS_SPARED = frozenset({"front-0", "node-0", "disk-0"})


class Schedule:
    """Deals the faults in shuffled rounds, so that each occurs once before any occurs again.

    A restart hides a leak. So in its second half, a long run keeps its leader, one standby proxy and half of its
    nodes, and has no lulls, in which nodes would stop.
    """

    def __init__(self, seed: int, faults: Sequence[str], seconds: float) -> None:
        self.seconds = seconds
        # A fault that began in the first half may last for some minutes more.
        self.is_long = seconds / 2 >= FULL_LIFE + 5 * 60
        self._rng = random.Random(f"{seed} schedule")
        self._faults = faults
        self._round: list[str] = []

    def spares_processes(self, elapsed: float) -> bool:
        return self.is_long and elapsed >= self.seconds / 2

    def next(self, elapsed: float) -> str | None:
        """Returns the fault to begin at this time, or None if none is possible."""
        possible = [fault for fault in self._faults if self._is_possible(fault, elapsed)]
        self._round = [fault for fault in self._round if fault in possible] or self._rng.sample(possible, len(possible))
        return self._round.pop() if self._round else None

    def _is_possible(self, fault: str, elapsed: float) -> bool:
        if self.spares_processes(elapsed) and ("leader" in fault or "lull" in fault):
            return False
        # The run must not be mostly a lull, nor end long after its time.
        return elapsed + (2 * LULL_SECONDS if "lull" in fault else 10) < self.seconds
