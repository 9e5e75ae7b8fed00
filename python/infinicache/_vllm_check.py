"""Decides from the names, shapes and dtypes of a step's tensors whether they replace all that the first load read."""

from __future__ import annotations

import math
from collections.abc import Collection

import torch

from ._vllm_rehearsal import Written, find_lost_writes, rehearse
from ._vllm_weights import Description, Layout

# A parameter takes any of these. Other dtypes are quantized, and mean nothing without their scales.
_PLAIN_DTYPES = {torch.bfloat16, torch.float16, torch.float32, torch.float64}
# A model's method that vLLM calls after its first load, but not after a reload.
_FINAL_PROCESSING = "process_weights_after_loading"
# In the classes of these modules, that method derives nothing from the weights, or `load_weights` calls it too.
_RELOADABLE_MODULES = (
    "vllm.model_executor.models.expert_substitution",
    "vllm.models.beam.nvidia.",
    "vllm.models.deepseek_v4.common.",
    "vllm.models.deepseek_v4.cpu.",
    "vllm.models.deepseek_v4.nvidia.",
    "vllm.models.deepseek_v41.nvidia.",
    "vllm.models.hy_v4.amd.",
)
_RESTART_ADVICE = "start a new server for each step"


class LayoutCheck:
    """The check for one rank's part of a model."""

    def __init__(self, first: Layout) -> None:
        self.first = first
        # The steps of a run have one layout, so only the first of them takes the time for a rehearsal.
        self._accepted: Layout | None = None

    def run(self, model: torch.nn.Module, step: Layout, optional: Collection[str]) -> None:
        """Raises an exception unless the step is complete. It need not have the tensors named in `optional`."""
        if step == self._accepted:
            return
        _check_final_processing(model)
        first = [tensor for tensor in self.first if tensor.name not in optional]
        _check_namesakes(first, step)
        # The tensors may still be the same in another order, or in another form, such as packed experts.
        if sorted(first, key=_name) != sorted((tensor for tensor in step if tensor.name not in optional), key=_name):
            _check_writes(_rehearse_first(model, first, step), rehearse(model, step))
        if lost := find_lost_writes(model, step):
            raise ValueError(
                f"vLLM cannot reload {type(model).__name__}: {len(lost)} parameters would keep their old values, "
                f"such as {min(lost)}; {_RESTART_ADVICE}"
            )
        self._accepted = step


def _name(tensor: Description) -> str:
    return tensor.name


def _check_final_processing(model: torch.nn.Module) -> None:
    """Refuses a model that would keep tensors that it has derived from its first weights."""
    for part in model, getattr(model, "language_model", None):
        for cls in type(part).__mro__:
            if _FINAL_PROCESSING in vars(cls) and not cls.__module__.startswith(_RELOADABLE_MODULES):
                raise ValueError(
                    f"vLLM cannot reload {cls.__name__}: it would not repeat {_FINAL_PROCESSING}; {_RESTART_ADVICE}"
                )


def _check_namesakes(first: Layout, step: Layout) -> None:
    """Compares the tensors that both have. vLLM would silently cut one that is too large, or convert its dtype."""
    by_name = {tensor.name: tensor for tensor in first}
    # Two files may have different tensors of one name.
    unchanged = set(first)
    for tensor in step:
        if tensor in unchanged:
            continue
        expected = by_name.get(tensor.name, tensor)
        are_scalars = math.prod(tensor.shape) == math.prod(expected.shape) == 1
        if tensor.shape != expected.shape and not are_scalars:
            raise ValueError(f"{tensor.name} has the shape {tensor.shape}, but the model needs {expected.shape}")
        if tensor.dtype != expected.dtype and not {tensor.dtype, expected.dtype} <= _PLAIN_DTYPES:
            raise ValueError(f"{tensor.name} has the dtype {tensor.dtype}, but the model needs {expected.dtype}")


def _rehearse_first(model: torch.nn.Module, first: Layout, step: Layout) -> dict[str, Written]:
    try:
        return rehearse(model, first)
    except Exception as error:
        example = min(map(_name, set(first) ^ set(step)), default="one that is stored twice")
        raise ValueError(
            f"its tensors differ from the first model's, such as {example}, and {type(model).__name__} cannot check "
            "them without their values: save the same tensors as that model has"
        ) from error


def _check_writes(expected: dict[str, Written], found: dict[str, Written]) -> None:
    if missing := expected.keys() - found.keys():
        raise ValueError(f"it lacks {len(missing)} parameters, such as {min(missing)}")
    for name, written in expected.items():
        if found[name].distinct < written.distinct:
            raise ValueError(f"it has only {found[name].distinct} of the {written.distinct} values of {name}")
        # vLLM counts the values to know when a layer is complete, and would then drop the rest.
        if found[name].repeated > written.repeated:
            raise ValueError(f"it has several tensors for the same part of {name}")
