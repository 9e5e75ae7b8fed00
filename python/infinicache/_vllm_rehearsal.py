"""Finds out what a model would do with a checkpoint, by running its `load_weights` without values.

Only the model knows which tensors it renames, joins, splits or ignores. It runs as a copy on PyTorch's meta device, so
the real one does not change.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
from collections import Counter, defaultdict
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from vllm.model_executor.model_loader.reload.layerwise import _get_original_loader, get_layerwise_info
from vllm.model_executor.model_loader.reload.meta import (
    SKIP_MODULES,
    SKIP_TENSORS,
    restore_layer_on_meta,
    to_meta_tensor,
)

from ._vllm_weights import Layout


@dataclasses.dataclass(frozen=True)
class Written:
    """The numbers of a parameter's values that a load writes."""

    distinct: int
    # The writes to values that have been written before.
    repeated: int


def rehearse(model: torch.nn.Module, layout: Layout) -> dict[str, Written]:
    """Returns what a reload would write to each parameter and buffer that it loads. Raises the model's own errors."""
    shadow = _shadow_of(model, {})
    targets = dict(shadow.named_parameters()) | dict(shadow.named_buffers())
    with _WriteRecorder() as recorder:
        reported = _load_without_values(shadow, layout)
    # A model may also replace a parameter, which only its own report shows.
    written = dict.fromkeys(set(reported or ()) & targets.keys(), Written(0, 0))
    for name, target in targets.items():
        if regions := recorder.regions.get(target.untyped_storage()):
            distinct = sum(math.prod(region.shape) for region in regions)
            total = sum(math.prod(region.shape) for region in regions.elements())
            written[name] = Written(distinct, total - distinct)
    return written


def find_lost_writes(model: torch.nn.Module, layout: Layout) -> set[str]:
    """Returns the parameters that the model fills without their `weight_loader`.

    vLLM's reload gets a tensor only through that function. Any other write goes to a placeholder, and is lost.
    """
    shadow = _shadow_of(model, {})
    placeholders = {
        f"{prefix}.{name}".removeprefix("."): parameter
        for prefix, layer in shadow.named_modules()
        for name, parameter in layer.named_parameters(recurse=False)
        if name not in SKIP_TENSORS and type(layer).__name__ not in SKIP_MODULES
    }
    loaded: set[str] = set()

    def replace_loader(name: str, parameter: Any) -> None:
        # Models recognize vLLM's wrapper by this name, and read the signature of the function that it wraps.
        @functools.wraps(_get_original_loader(parameter), assigned=())
        def online_process_loader(*_: Any, **__: Any) -> bool:
            loaded.add(name)
            return True

        parameter.weight_loader = online_process_loader

    for name, parameter in placeholders.items():
        replace_loader(name, parameter)
    # A model that needs values fails, but may still take this step.
    with _WriteRecorder() as recorder, contextlib.suppress(Exception):
        _load_without_values(shadow, layout)
    return {name for name in placeholders.keys() - loaded if placeholders[name].untyped_storage() in recorder.regions}


def _load_without_values(shadow: Any, layout: Layout) -> Any:
    # Otherwise a model of torchao would begin a real reload.
    vars(shadow)["_do_torchao_reload"] = False
    with torch.no_grad():
        return shadow.load_weights(
            (name, torch.empty(shape, dtype=dtype, device="meta")) for name, shape, dtype in layout
        )


def _shadow_of(layer: torch.nn.Module, shadows: dict[int, Any]) -> Any:
    """Returns a copy of a module and its children, whose parameters have no values and the form of a checkpoint."""
    if id(layer) in shadows:
        return shadows[id(layer)]
    # Some of vLLM's layers choose another class in their `__new__`.
    shadow = shadows[id(layer)] = object.__new__(type(layer))
    for name, value in vars(layer).items():
        vars(shadow)[name] = value.copy() if isinstance(value, dict | list | set) else value
    shadow._modules = {
        name: None if child is None else _shadow_of(child, shadows) for name, child in layer._modules.items()
    }

    # Restoring binds the recorded tensors to the layer, and real reloads still need them.
    info = get_layerwise_info(layer)
    recorded = tuple({name: to_meta_tensor(tensor) for name, tensor in part.items()} for part in info.restore_metadata)
    restore_layer_on_meta(shadow, dataclasses.replace(info, restore_metadata=recorded))
    # vLLM leaves some parameters as they are, such as biases.
    for name, parameter in shadow._parameters.items():
        if parameter is not None and not parameter.is_meta:
            shadow._parameters[name] = to_meta_tensor(parameter)
    # The wrappers of an earlier reload would collect the tensors for the real layer.
    for tensor in *shadow._parameters.values(), *shadow._buffers.values():
        if tensor is not None and hasattr(tensor, "weight_loader") and tensor.is_meta:
            tensor.weight_loader = _get_original_loader(tensor)
    return shadow


@dataclasses.dataclass(frozen=True)
class _Region:
    """A view of a storage."""

    offset: int
    shape: tuple[int, ...]
    strides: tuple[int, ...]


class _WriteRecorder(TorchDispatchMode):
    """Counts the copies into each region of each storage. Suppresses all writes to real tensors."""

    def __init__(self) -> None:
        super().__init__()
        self.regions: defaultdict[torch.UntypedStorage, Counter[_Region]] = defaultdict(Counter)

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        target = args[0] if args else None
        if not operation._schema.is_mutable or not isinstance(target, torch.Tensor):
            return operation(*args, **(kwargs or {}))
        if operation is torch.ops.aten.copy_.default:
            # A real copy would repeat a smaller tensor, but vLLM's reload does not allow that.
            if args[1].numel() != target.numel():
                raise ValueError(f"cannot copy the shape {tuple(args[1].shape)} into {tuple(target.shape)}")
            region = _Region(int(target.storage_offset()), tuple(target.shape), target.stride())
            self.regions[target.untyped_storage()][region] += 1
        return operation(*args, **(kwargs or {})) if target.is_meta else target
