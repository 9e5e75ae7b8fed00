"""Runs lookups beside a save, so that an origin that is slow or down delays the save only briefly."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

# Seconds from the start of a save until it stops waiting for lookups. The cache gives a silent origin 2 s before it
# serves its own copy, and a preempted job has 30 s.
LOOKUP_TIMEOUT = 4


class Lookup(Generic[T]):
    """A call in a thread of its own, which does not keep the process alive. The client's timeout ends it."""

    def __init__(self, call: Callable[[], T], timeout: float | None = None) -> None:
        timeout = timeout or LOOKUP_TIMEOUT
        self._deadline = time.monotonic() + timeout
        self._outcome: tuple[T] | Exception = TimeoutError(f"no response within {timeout} s")
        self._thread = threading.Thread(target=self._run, args=(call,), daemon=True)
        self._thread.start()

    def _run(self, call: Callable[[], T]) -> None:
        try:
            self._outcome = (call(),)
        except Exception as error:
            self._outcome = error

    def result(self) -> T:
        """Returns the call's result or raises its exception. Waits until the timeout after the start at most."""
        self._thread.join(self._deadline - time.monotonic())
        outcome = self._outcome
        if isinstance(outcome, Exception):
            raise outcome
        return outcome[0]
