"""Makes a worker's reload complete a model, refuse a step before it changes anything, or fail unmistakably.

By itself, vLLM only warns about parameters that keep their old values, serves uninitialized memory for a missing part
of one, and goes on after an error.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import shutil
from collections.abc import Callable, Collection, Iterable
from typing import Any

import torch
from vllm.config import set_current_vllm_config
from vllm.model_executor.model_loader import get_model_loader
from vllm.model_executor.model_loader.reload import finalize_layerwise_reload

from . import _vllm_ranks, _vllm_ties
from ._follower import is_outage
from ._load_log import logged_load
from ._vllm import LOAD_FORMAT, UPDATE_METHOD, Failure
from ._vllm_check import LayoutCheck
from ._vllm_directory import logger
from ._vllm_modes import check_can_reload
from ._vllm_weights import Tensors, Weights


@dataclasses.dataclass
class History:
    """What a model's loads leave for later ones, each of which has a new loader. It is the model's `_infinicache`."""

    first_path: str
    check: LayoutCheck
    # What vLLM decides only in a first load: the loader's attributes that filter tensors, and how it reads files.
    filters: dict[str, Any] = dataclasses.field(default_factory=dict)
    load_strategy: str | None = None
    # False from the start of a reload that changes parameters until one has succeeded.
    is_complete: bool = True
    # The directory of each source whose weights a reload could not stream.
    fetched: dict[str, str] = dataclasses.field(default_factory=dict)


@functools.cache
def install() -> None:
    """Wraps the method in this process, which is a worker, and adds the one that `Follow` calls."""
    from vllm.v1.worker.gpu_worker import Worker

    original = Worker.reload_weights

    @functools.wraps(original)
    def reload_weights(
        worker: Any, weights_iterator: Any = None, weights_path: str | None = None, is_checkpoint_format: bool = True
    ) -> None:
        is_ours = _history_of(worker) and worker.vllm_config.load_config.load_format == LOAD_FORMAT
        # A caller's own tensors may be a part of the model.
        if weights_iterator is not None or not is_checkpoint_format or not is_ours:
            return original(worker, weights_iterator, weights_path, is_checkpoint_format)
        if failure := _reload(worker, weights_path, original):
            _raise_once(worker, failure)

    def update(worker: Any, url: str) -> dict[str, Any] | None:
        # An exception would reach the caller only as text.
        failure = _reload(worker, url, original)
        return dataclasses.asdict(failure) if failure else None

    Worker.reload_weights = reload_weights
    setattr(Worker, UPDATE_METHOD, update)


def _history_of(worker: Any) -> Any:
    return getattr(worker.model_runner.get_model(), "_infinicache", None)


def _reload(worker: Any, path: str | None, vllm_reload: Callable[..., None]) -> Failure | None:
    """Loads the weights at `path`, or the current ones again. All ranks of the model return the same."""
    history = _history_of(worker)
    step_config = copy.copy(worker.model_config)
    if path is not None:
        _set_source(step_config, path)
    # Sleep may have discarded the old weights, and the worker cannot tell.
    if worker.model_config.enable_sleep_mode:
        history.is_complete = False

    loader = get_model_loader(worker.vllm_config.load_config)
    error = None
    versions = None
    try:
        # Without `ranks`, a failure between two reads would leave the others waiting for this rank in the next.
        with set_current_vllm_config(worker.vllm_config), loader.ranks:
            tensors, versions = _open_checked(worker, loader, step_config)
    except Exception as raised:
        error = raised
    # No rank changes a parameter until all have accepted the step.
    failure = _agree(worker, step_config.model, error, versions)
    if not failure:
        history.is_complete = False
        if path is not None:
            _set_source(worker.model_config, path)
        try:
            # After an error, the other ranks wait in a broadcast until the stream is closed.
            with logged_load(step_config.model, logger), loader.ranks, contextlib.closing(tensors):
                vllm_reload(worker, weights_iterator=tensors)
            history.check.check_loaded(worker.model_runner.get_model())
        except Exception as raised:
            error = raised
        failure = _agree(worker, step_config.model, error, versions)
        history.is_complete = not failure

    _allow_requests(worker, None if history.is_complete else failure)
    # Each step would otherwise leave a copy on the disk.
    for source in history.fetched.keys() - {worker.model_config.model}:
        shutil.rmtree(history.fetched.pop(source), ignore_errors=True)
    if not failure and worker.get_draft_model() is not None:
        logger.warning_once("vLLM does not reload the draft model. Outputs are correct, but may become slower.")
    return failure


def _set_source(model_config: Any, path: str) -> None:
    """Does what vLLM's reload does for a path."""
    model_config.model = path
    model_config.model_weights = ""
    model_config.revision = None


def _open_checked(worker: Any, loader: Any, step_config: Any) -> tuple[Tensors, tuple[str | None, ...]]:
    """Returns the tensors of a step that is complete, and the version of each of its sources."""
    check_can_reload(worker.vllm_config)
    model = worker.model_runner.get_model()
    history = _history_of(worker)
    if not history.is_complete:
        # Otherwise this reload would complete a layer with tensors that a failed one has collected.
        finalize_layerwise_reload(model, worker.model_config)
    sources: list[Weights] = loader.open_all(step_config, model)

    def peek(names: Collection[str]) -> dict[str, torch.Tensor]:
        return {name: tensor for source in sources for name, tensor in source.peek(names).items()}

    layout = [tensor for source in sources for tensor in source.layout()]
    ties = _vllm_ties.find(model, step_config, history.check.first, layout, peek)
    history.check.run(model, ties.complete_layout(layout), ties.redundant)
    return ties.complete_tensors(_read_all(sources)), tuple(source.version for source in sources)


def _read_all(sources: Iterable[Weights]) -> Tensors:
    for source in sources:
        yield from source.read()


def _agree(worker: Any, path: str, error: Exception | None, versions: object) -> Failure | None:
    """Returns the failure of any rank of the model."""
    is_intact = _history_of(worker).is_complete
    own = None
    if error:
        logger.error("Cannot reload the weights from %s.", path, exc_info=error)
        own = Failure(f"{path}: {error!r}", is_outage(error), is_intact)
    results = _vllm_ranks.distinct((own, versions), worker.model_config)
    failures = [failure for failure, _ in results if failure]
    if not failures and len(results) > 1:
        return Failure(f"{path}: the ranks found different versions", is_outage=False, is_intact=is_intact)
    # An outage in one rank is another kind of error in those that wait for its broadcast.
    return max(failures, key=lambda failure: failure.is_outage, default=None)


def _allow_requests(worker: Any, failure: Failure | None) -> None:
    """Lets the worker compute tokens, unless `failure` has left its weights incomplete."""
    vars(worker).pop("execute_model", None)
    if not failure:
        return
    execute_model = worker.execute_model

    def refuse(batch: Any) -> Any:
        # That ends the engine. A paused one still sends empty batches.
        if batch.total_num_scheduled_tokens:
            raise RuntimeError(failure.describe())
        return execute_model(batch)

    worker.execute_model = refuse


def _raise_once(worker: Any, failure: Failure) -> None:
    """Raises RuntimeError in one worker of each executor."""
    # An executor stops reading at the first error, and would take the remaining replies for those to its next call.
    # With an external launcher, each rank has its own.
    if worker.parallel_config.distributed_executor_backend == "external_launcher" or _vllm_ranks.is_last_of_engine():
        raise RuntimeError(failure.describe())
