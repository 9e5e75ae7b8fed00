"""Retries and times each operation, and collects the counts and violations of a run."""

import collections
import contextlib
import dataclasses
import math
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TypeVar

from . import stalls
from .stalls import Excuse

T = TypeVar("T")
RETRY_SECONDS = 0.5
TICK_SECONDS = 0.5


class Failed(Exception):
    """An attempt has failed in a way that a fault can explain."""


class Violation(Exception):
    """An attempt has failed in a way that the docs allow under no fault."""


class Aborted(Exception):
    """The run has a violation, so the thread must end."""


@dataclasses.dataclass(eq=False)
class Operation:
    kind: str
    subject: str
    dependencies: frozenset[str]
    limit: float
    began: float
    ended: float | None = None
    last_error: str = "no reply"


@dataclasses.dataclass
class Tally:
    operations: int = 0
    failed_attempts: int = 0
    longest: float = 0
    longest_unexcused: float = 0


class Journal:
    def __init__(self, out: Path) -> None:
        self.violations: list[str] = []
        self.has_failed = threading.Event()
        self.tallies: dict[str, Tally] = collections.defaultdict(Tally)
        self.counts: collections.Counter[str] = collections.Counter()
        # The keys that only the cache has, by the hash with which its log names them.
        self.only_copies: dict[str, str] = {}
        self._file = (out / "journal.log").open("w", buffering=1)
        self._lock = threading.Lock()
        self._excuses: list[Excuse] = []
        self._unjudged: set[Operation] = set()

    def log(self, text: str, *, show: bool = False) -> None:
        """Writes a line with the time in UTC, as the cache's log has it."""
        now = time.time()
        line = f"{time.strftime('%H:%M:%S', time.gmtime(now))}.{int(now % 1 * 1000):03} {text}"
        with self._lock:
            print(line, file=self._file)
            if show:
                print(line, flush=True)

    def violation(self, text: str) -> None:
        self.violations.append(text)
        self.log(f"VIOLATION {text}", show=True)
        self.has_failed.set()

    def count(self, name: str, amount: int = 1) -> None:
        with self._lock:
            self.counts[name] += amount

    def sleep(self, seconds: float) -> None:
        """Sleeps, or raises Aborted as soon as the run has a violation."""
        if self.has_failed.wait(seconds):
            raise Aborted

    def retry(
        self,
        kind: str,
        subject: str,
        attempt: Callable[[], T],
        dependencies: Iterable[str] = (),
        *,
        size: int = 0,
        limit: float = stalls.LIMIT,
    ) -> T:
        """Repeats `attempt` while it raises Failed. So an error that lasts is a stall, like a reply that is missing."""
        limit += size / stalls.BYTES_PER_SECOND
        operation = Operation(kind, subject, frozenset(dependencies), limit, time.monotonic())
        with self._lock:
            self._unjudged.add(operation)
        try:
            self.sleep(0)
            while True:
                try:
                    return attempt()
                except Violation as error:
                    self.violation(f"{kind} {subject}, after {time.monotonic() - operation.began:.1f} s: {error}")
                    raise Aborted from error
                except Failed as error:
                    operation.last_error = " ".join(str(error).split())[-400:]
                with self._lock:
                    self.tallies[kind].failed_attempts += 1
                self.log(f"{kind} {subject}: {operation.last_error}")
                self.sleep(RETRY_SECONDS)
        finally:
            operation.ended = time.monotonic()

    def wait(self, kind: str, obstacle: Callable[[], str | None], limit: float) -> None:
        """Waits until `obstacle` returns None. Otherwise it returns a description of what is still missing."""
        operation = Operation(f"wait for {kind}", "", frozenset(), limit, time.monotonic())
        with self._lock:
            self._unjudged.add(operation)
        try:
            while description := obstacle():
                operation.last_error = description
                self.sleep(TICK_SECONDS)
        finally:
            operation.ended = time.monotonic()

    def excuse(self, dependency: str, seconds: float) -> Excuse:
        now = time.monotonic()
        excuse = Excuse(dependency, now, now + seconds)
        self._excuses.append(excuse)
        return excuse

    @contextlib.contextmanager
    def excusing(self, dependency: str, afterwards: float = 0) -> Iterator[None]:
        excuse = self.excuse(dependency, math.inf)
        try:
            yield
        finally:
            excuse.ended = time.monotonic() + afterwards

    def excused_since(self, began: float, dependencies: Iterable[str]) -> float:
        return stalls.excused_seconds(self._excuses, frozenset(dependencies), began, time.monotonic())

    def watch(self) -> None:
        """Judges the operations until the run fails. One that never ends is judged too."""
        cores = len(os.sched_getaffinity(0))
        previous = time.monotonic()
        while True:
            self.sleep(TICK_SECONDS)
            now = time.monotonic()
            # This thread is one of the runnable tasks.
            runnable = int(Path("/proc/loadavg").read_text().split()[3].partition("/")[0]) - 1
            # The overload is recorded first, so that a pause of the whole machine is never taken for a stall.
            if excuse := stalls.overload(previous, now, TICK_SECONDS, runnable, cores):
                self._excuses.append(excuse)
                self.count("milliseconds excused for overload", round(1000 * (excuse.ended - excuse.began)))
            previous = now
            self.judge(now)

    def judge(self, now: float) -> None:
        with self._lock:
            operations = list(self._unjudged)
        oldest = min((operation.began for operation in operations), default=now)
        excuses = [excuse for excuse in self._excuses if excuse.ended > oldest]
        for operation in operations:
            ended = operation.ended or math.inf
            until = min(ended, now)
            seconds = until - operation.began
            unexcused = seconds - stalls.excused_seconds(excuses, operation.dependencies, operation.began, until)
            is_stalled = unexcused > operation.limit
            if ended > now and not is_stalled:
                continue
            with self._lock:
                if operation not in self._unjudged:
                    continue
                self._unjudged.remove(operation)
                tally = self.tallies[operation.kind]
                tally.operations += 1
                tally.longest = max(tally.longest, seconds)
                tally.longest_unexcused = max(tally.longest_unexcused, unexcused)
            times = f"{operation.kind} {operation.subject} took {seconds:.1f} s, {unexcused:.1f} s without an excuse"
            if is_stalled:
                self.violation(f"stall: {times}, of {operation.limit:.0f} s allowed: {operation.last_error}")
            elif seconds > stalls.LIMIT / 3:
                self.log(f"slow: {times}")
