"""Decides what a read may return, by the rules of docs/reference/consistency.md."""

import dataclasses
import enum
import threading
from collections.abc import Callable

from .content import content


class Promise(enum.Enum):
    """What the docs promise for an acknowledged write, while no more nodes fail than there are parity chunks."""

    EVICTABLE = "A read may miss at any time, and may hit again afterwards."
    KEPT = "A read never misses."
    WRITTEN_BACK = "A read never misses, and the origin gets the write."


class Outcome(enum.Enum):
    PENDING = "The change is in progress."
    ACKNOWLEDGED = "The change has taken effect."
    REFUSED = "The change has no effect."
    IN_DOUBT = "The change may have taken effect, but cannot undo a later one."
    UNANSWERED = "The change may take effect at any time, because a paused process may still have it."


@dataclasses.dataclass
class Change:
    version: int
    # None for a delete.
    size: int | None
    outcome: Outcome = Outcome.PENDING


class History:
    """The changes of one key. One thread makes them, and any thread may read the key."""

    def __init__(self, name: str, promise: Promise) -> None:
        self.name = name
        self.promise = promise
        self._lock = threading.Lock()
        self._changes = [Change(0, None, Outcome.ACKNOWLEDGED)]
        self._unanswered: list[Change] = []
        self._floor = 0

    @property
    def floor(self) -> int:
        """The newest version that is known to have taken effect. Get it before a read, and pass it to the check."""
        return self._floor

    @property
    def size(self) -> int:
        """The size of that version, or 0 if it is a delete."""
        return self._changes[self._floor].size or 0

    @property
    def may_change_later(self) -> bool:
        return bool(self._unanswered)

    def data(self, change: Change) -> bytes | None:
        return None if change.size is None else content(f"{self.name} {change.version}", change.size)

    def begin(self, size: int | None) -> Change:
        """Records a write, or a delete for None. Call it before sending the request."""
        with self._lock:
            self._changes.append(Change(len(self._changes), size))
            return self._changes[-1]

    def end(self, change: Change, outcome: Outcome) -> None:
        with self._lock:
            change.outcome = outcome
            if outcome is Outcome.ACKNOWLEDGED:
                self._floor = change.version
            elif outcome is Outcome.UNANSWERED:
                self._unanswered.append(change)

    def check_read(self, floor: int, data: bytes | None) -> str | None:
        """Returns what is wrong with the result of a read, if anything. None stands for a miss."""
        size = None if data is None else len(data)

        def matches(change: Change) -> bool:
            return change.size == size and self.data(change) == data

        with self._lock:
            found = [change.version for change in self._candidates(floor) if matches(change)]
            # Later reads must not return an older version than this one did. A miss may be an eviction, and a failed
            # write that went through to an origin shows only after a revalidation, so those two prove nothing.
            if found and data is not None and self.promise is not Promise.WRITTEN_BACK:
                self._floor = max(self._floor, min(found))
            return None if found else self._explain(floor, size, matches)

    def check_listing(self, floor: int, size: int | None) -> str | None:
        """Returns what is wrong with the size in a listing, if anything. None stands for a key that is not listed."""
        with self._lock:
            if any(change.size == size for change in self._candidates(floor)):
                return None
            return self._explain(floor, size, lambda change: change.size == size)

    def _candidates(self, floor: int) -> list[Change]:
        return [change for change in self._changes[floor:] if change.outcome is not Outcome.REFUSED] + self._unanswered

    def _explain(self, floor: int, size: int | None, matches: Callable[[Change], bool]) -> str | None:
        if size is None and self.promise is Promise.EVICTABLE:
            return None
        if size is None:
            problem = "is lost"
        elif same := [change for change in self._changes if matches(change)]:
            problem = f"has the outdated or refused version {same[-1].version}"
        else:
            problem = f"has {size} bytes that were never written"
        expected = [f"version {it.version} (size {it.size}, {it.outcome.name})" for it in self._candidates(floor)]
        return f"{self.name} {problem}; expected {' or '.join(expected)}"
