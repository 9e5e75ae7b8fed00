"""The plug-in that each process of vLLM runs. It must not break a vLLM that does not ask for the cache."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from typing import Any

from ._base import SCHEME

LOAD_FORMAT = "infinicache"
TESTED_VERSION = "0.33.0"
# The workers' method that reloads like `reload_weights`, but returns the fields of a `Failure` instead of raising.
UPDATE_METHOD = "infinicache_update"


@dataclasses.dataclass(frozen=True)
class Failure:
    """The reason why a reload has not succeeded, and what it has left."""

    reason: str
    is_outage: bool
    # Whether the model still has all the weights that it had before.
    is_intact: bool

    def describe(self) -> str:
        if self.is_intact:
            return f"the model keeps its weights after a refused reload: {self.reason}"
        return f"the weights are incomplete after a failed reload: {self.reason}"


def register() -> None:
    """Adds the load format. vLLM has no hook for the name of a model, so this also wraps the method that reads it."""
    failure = None
    try:
        from vllm.model_executor.model_loader import register_model_loader

        from . import _vllm_loader

        _vllm_loader.check_interfaces()
        register_model_loader(LOAD_FORMAT)(_vllm_loader.Loader)
    except Exception as error:
        failure = error

    # Without the wrapper, vLLM itself reports that it does not know the format.
    with contextlib.suppress(ImportError, AttributeError):
        from vllm import __version__
        from vllm.engine.arg_utils import EngineArgs

        original = EngineArgs.create_engine_config

        @functools.wraps(original)
        def create_engine_config(self: Any, *args: Any, **kwargs: Any) -> Any:
            load_format = str(getattr(self, "load_format", "")).lower()
            is_implied = load_format == "auto" and str(getattr(self, "model", "")).lower().startswith(SCHEME)
            if load_format != LOAD_FORMAT and not is_implied:
                return original(self, *args, **kwargs)
            if failure:
                text = f"infinicache is tested with vLLM {TESTED_VERSION}, and does not support {__version__}"
                raise RuntimeError(f"{text}: {failure}") from failure
            self.load_format = LOAD_FORMAT
            _vllm_loader.prepare(self)
            config = original(self, *args, **kwargs)
            _vllm_loader.describe_start(config)
            return config

        EngineArgs.create_engine_config = create_engine_config
