"""Waits for the steps that a trainer publishes, and reads them.

A replica asks only for one tiny object, which the leader has in memory. A listing would also cost a request to the
origin, and could not tell a trainer's current step from a higher one that it has abandoned.
"""

from __future__ import annotations

import errno
import functools
import logging
import random
import time
import warnings
from collections.abc import Callable, Iterator
from typing import TypeVar

from torch.distributed import ProcessGroup

from ._base import SCHEME, strip_scheme
from ._client import Client
from ._group import Group
from ._model import agree
from ._native import POLL_INTERVAL, PUBLISHED, published_step

T = TypeVar("T")

# A replica that loses this many steps in a row is too slow for the trainer's `keep`, or fails for another reason.
_MAX_ATTEMPTS = 5
# The longest wait between two retries, in seconds. A thousand replicas then start about 130 reads in a second.
_MAX_RETRY_DELAY = 10
_NO_STEP_ADVICE = "check the name; only a save with keep publishes one"

_logger = logging.getLogger("infinicache")


def is_outage(error: BaseException) -> bool:
    """Returns whether the cache is unreachable or lacks nodes. An outage ends, and the next save replaces lost data."""
    return isinstance(error, ConnectionError | TimeoutError) or getattr(error, "errno", None) == errno.EIO


def _retry_delays(timeout: float) -> Iterator[float]:
    """Yields growing delays in seconds, until `timeout` seconds have passed since the first."""
    deadline = time.monotonic() + timeout
    # All replicas fail together, and may have the same random seed.
    jitter = random.SystemRandom()
    delay = POLL_INTERVAL
    while (remaining := deadline - time.monotonic()) > 0:
        yield min(jitter.uniform(delay / 2, delay), remaining)
        delay = min(2 * delay, _MAX_RETRY_DELAY)


class Follower:
    """One replica's position in a run. All ranks of `group` must make the same calls."""

    def __init__(
        self, client: Client, path: str, group: ProcessGroup | None = None, logger: logging.Logger = _logger
    ) -> None:
        self._client = client
        self._group = group
        self._logger = logger
        with Group(group) as ranks:
            self._directory = agree(strip_scheme(path), None, ranks)
        # The contents of `PUBLISHED`, which differ for each save.
        self._record = b""
        self._may_lack_bucket = True

    def wait(self, timeout: float) -> None:
        """Waits for a save other than the last one that it has found. Raises TimeoutError after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        with Group(self._group) as ranks:
            # A collective for each request, because the group's own timeout may be shorter.
            while (record := ranks.once(lambda: self._poll(deadline))) is None:
                time.sleep(POLL_INTERVAL)
        self._record = record

    def _poll(self, deadline: float) -> bytes | None:
        try:
            if (record := self._request()) != self._record:
                return record
            reason = f"the last is {self._step()}" if record else _NO_STEP_ADVICE
        except OSError as error:
            if not is_outage(error):
                raise
            reason = str(error)
        if time.monotonic() >= deadline:
            raise TimeoutError(errno.ETIMEDOUT, f"no new step: {reason}", self._directory)
        return None

    def _request(self) -> bytes:
        [record] = self._client.get_many([f"{self._directory}/{PUBLISHED}"])
        if not record and self._may_lack_bucket:
            self._may_lack_bucket = False
            self._client.list_page(self._directory, limit=1)
            if not self._record:
                self._logger.warning("waiting for the first step of %s: %s", self._directory, _NO_STEP_ADVICE)
        return record or self._record

    def _step(self) -> int:
        if (step := published_step(self._record)) is None:
            raise ValueError(f"{self._directory}/{PUBLISHED}: expected a step, not {self._record[:40]!r}")
        return step

    def read(self, read: Callable[[str], T], timeout: float) -> tuple[int, T]:
        """Calls `read` with the URL of the step that `wait` has found, and after a failure with that of a newer one.

        After an outage it retries with the newest step, which may be the same, for up to `timeout` seconds.
        """
        failures = 0
        delays = _retry_delays(timeout)
        while True:
            step = self._step()
            try:
                return step, Group(self._group).run(functools.partial(read, f"{SCHEME}{self._directory}/{step}"))
            except Exception as error:
                if self._should_retry(error, delays):
                    continue
                # The error may come from another process, so its class does not say whether the step was deleted.
                if (failures := failures + 1) == _MAX_ATTEMPTS or not self._has_next():
                    raise
                warnings.warn(f"skipping step {step} of {self._directory} for a newer one: {error}", stacklevel=3)

    def _should_retry(self, error: Exception, delays: Iterator[float]) -> bool:
        """Waits until the cache responds, if any rank's error is an outage. Returns False if `delays` end first."""
        with Group(self._group) as ranks:
            if not ranks.any(is_outage(error)):
                return False
            text = "retrying step %d of %s once the cache responds: %s"
            self._logger.warning(text, self._step(), self._directory, error)
            while (delay := ranks.once(lambda: next(delays, None))) is not None:
                time.sleep(delay)
                # A read may pause a server, so a small request tries the cache first.
                if (record := ranks.once(self._request_unless_down)) is not None:
                    self._record = record
                    return True
        return False

    def _request_unless_down(self) -> bytes | None:
        try:
            return self._request()
        except OSError as error:
            if not is_outage(error):
                raise
            return None

    def _has_next(self) -> bool:
        try:
            self.wait(0)
        except TimeoutError:
            return False
        return True
