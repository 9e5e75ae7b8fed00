"""Collective operations in which the failure of one rank raises an exception in all."""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, TypeVar

import torch
import torch.distributed as dist

T = TypeVar("T")


class _Report(NamedTuple):
    """One rank's part of a check that has found a failure."""

    failure: str | None
    # Whether the rank has left the call of `Group.run`.
    has_returned: bool


def _first_failure(reports: list[_Report]) -> RuntimeError:
    rank, failure = next((rank, report.failure) for rank, report in enumerate(reports) if report.failure)
    return RuntimeError(f"rank {rank} of the group failed: {failure}")


class Group:
    """The ranks that run one `with` block together, or this process alone.

    Each collective, and the end of the block, starts with a check for failures. A rank that leaves with an exception
    joins the next check. The process group's own timeout covers a rank that hangs.
    """

    def __init__(self, group: dist.ProcessGroup | None, device: torch.device | None = None) -> None:
        """`device` is where this rank's tensors go. A group that is bound to no GPU uses that, if it is one."""
        if group is not None and not isinstance(group, dist.ProcessGroup):
            raise TypeError(f"expected a process group that contains this rank, not {group!r}")
        self._group = group
        self._is_in_step = True
        self.rank = group.rank() if group else 0
        self.size = group.size() if group else 1
        backends = dist.get_backend_config(group) if group else "cpu:"
        self.gpu: torch.device | None = None
        if "nccl" in backends and torch.cuda.is_available():
            # Without an index, it is the thread's current GPU.
            given = device if device and device.type == "cuda" else torch.device("cuda")
            self.gpu = getattr(group, "bound_device_id", None) or given
        # The device of checks and of Python objects.
        self.device = self.gpu if self.gpu and "cpu:" not in backends else torch.device("cpu")

    def __enter__(self) -> Group:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if error is None:
            self.check()
        elif self._is_in_step and isinstance(error, Exception | GeneratorExit):
            with contextlib.suppress(RuntimeError):
                self.check("it stopped iterating" if isinstance(error, GeneratorExit) else repr(error))

    def check(self, failure: str | None = None) -> None:
        """Raises RuntimeError if any rank has failed."""
        if self.size == 1:
            return
        self._is_in_step = False
        if self.any(failure is not None):
            raise _first_failure(self._gather(_Report(failure, has_returned=False)))
        self._is_in_step = True

    def run(self, call: Callable[[], T]) -> T:
        """Runs `call` in each rank, and raises an exception in all if it fails in one.

        Unlike a `with` block, `call` may use the process group through a `Group` of its own.
        """
        if self.size == 1:
            return call()
        try:
            result = call()
        except Exception as error:
            # An iterator that the traceback keeps open would otherwise report its end during a later operation.
            traceback.clear_frames(error.__traceback__)
            with contextlib.suppress(RuntimeError):
                self._wait_for_returns(repr(error))
            raise
        self._wait_for_returns(None)
        return result

    def _wait_for_returns(self, failure: str | None) -> None:
        """Joins the checks of the ranks that are still in the call of `run`, until all have left it."""
        while self.any(failure is not None):
            reports = self._gather(_Report(failure, has_returned=True))
            if all(report.has_returned for report in reports):
                raise _first_failure(reports)

    def any(self, flag: bool) -> bool:
        """Returns whether the flag is set in any rank. It does not check for failures."""
        if self.size == 1:
            return flag
        count = torch.tensor([int(flag)], device=self.device)
        dist.all_reduce(count, group=self._group)
        return bool(count.item())

    def _on_device(self) -> contextlib.AbstractContextManager[object]:
        """PyTorch sends objects through the thread's current GPU, which is the first one unless it has been set."""
        return torch.cuda.device(self.device) if self.device.type == "cuda" else contextlib.nullcontext()

    @contextlib.contextmanager
    def collective(self) -> Iterator[None]:
        """Surrounds one collective operation. If that fails, the ranks cannot be told."""
        self.check()
        self._is_in_step = False
        yield
        self._is_in_step = True

    def _gather(self, value: T) -> list[T]:
        values = [value] * self.size
        if self.size > 1:
            with self._on_device():
                dist.all_gather_object(values, value, self._group)
        return values

    def gather(self, value: T) -> list[T]:
        """Returns the value of each rank."""
        with self.collective():
            return self._gather(value)

    def broadcast(self, tensor: torch.Tensor, rank: int) -> None:
        """Fills a tensor on `device` or `gpu` with that of `rank`. All ranks must use the same kind."""
        assert self._group
        with self.collective():
            dist.broadcast(tensor, dist.get_global_rank(self._group, rank), self._group)

    def add_up(self, tensor: torch.Tensor) -> None:
        """Replaces a tensor on `device` with the sum of those of all ranks."""
        if self.size > 1:
            with self.collective():
                dist.all_reduce(tensor, group=self._group)

    def once(self, call: Callable[[], T]) -> T:
        """Runs `call` in the first rank. All get its result, or its OSError or ValueError."""
        if not self._group or self.size == 1:
            return call()
        outcome: list[Any] = [None, None]
        try:
            outcome[0] = call() if self.rank == 0 else None
        except (OSError, ValueError) as error:
            outcome[1] = error
        with self.collective(), self._on_device():
            dist.broadcast_object_list(outcome, dist.get_global_rank(self._group, 0), self._group)
        if outcome[1]:
            raise outcome[1]
        return outcome[0]
