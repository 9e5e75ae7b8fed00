"""What the checkpoint classes must do differently on older versions of PyTorch."""

from __future__ import annotations

import copy
import threading
import warnings
from typing import Any

import torch

# Without the rest, because vendors label their builds of a release as its alpha versions.
VERSION = tuple(int(number) for number in torch.__version__.split(".")[:2])


def check_save() -> None:
    """Refuses `async_save` where it neither copies CPU tensors nor lets the writer do so."""
    # The pool's thread is all that tells it from `save` there.
    if VERSION < (2, 4) and threading.current_thread().name.startswith("ThreadPoolExecutor"):
        raise RuntimeError(f"async_save requires PyTorch 2.4: {torch.__version__} would store values of later steps")


def warn_of_dropped_values() -> None:
    """Warns where `load` may drop values other than tensors. A reader cannot see which, so it cannot refuse them."""
    if VERSION < (2, 4):
        warnings.warn("before PyTorch 2.4, load restores non-tensor values only in Stateful objects", stacklevel=2)


def _snapshot(value: Any) -> Any:
    if isinstance(value, torch.Tensor):
        return value.detach().clone() if value.device.type == "cpu" else value.detach().to(torch.device("cpu"))
    if isinstance(value, dict):
        return {key: _snapshot(member) for key, member in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_snapshot, value))
    return copy.deepcopy(value)


if VERSION < (2, 7):

    class Staging:
        """Makes a writer an `AsyncStager`, because PyTorch's own staging does not copy CPU tensors."""

        _synchronize_after_execute = False
        should_synchronize_after_execute = False

        def stage(self, state_dict: dict[str, Any]) -> dict[str, Any]:
            return _snapshot(state_dict)

        def synchronize_staging(self) -> None:
            pass

else:
    from torch.distributed.checkpoint.staging import BlockingAsyncStager

    class Staging(BlockingAsyncStager):  # type: ignore[no-redef]
        """Stages as `FileSystemWriter` does. The stager for other writers loses the signs of conjugate views."""

        cache_staged_state_dict = False
        type_check = False
        state_dict_cache = None
