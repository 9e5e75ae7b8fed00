"""Decides whether a reload would replace all that the first load has read, and all that vLLM has derived from that."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Collection, Iterator
from typing import Any

import torch
from vllm import envs
from vllm.config import get_current_vllm_config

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


@dataclasses.dataclass(frozen=True)
class _Rule:
    """State that vLLM derives from the first weights, in the objects of a class that have a certain attribute.

    The attribute may still be None: whether vLLM has already computed it must not decide about a refusal.
    """

    # Without its module, because vLLM moves classes between versions.
    class_name: str
    attribute: str
    # Whether an object uses the state.
    applies: Callable[[Any], object] = lambda _: True


def _has_cuda_graphs() -> bool:
    """Returns whether kernels keep using the addresses and numbers that they got at the start."""
    return bool(get_current_vllm_config().compilation_config.cudagraph_mode)


def _has_quantized_cache(attention: Any) -> bool:
    return getattr(attention, "kv_cache_dtype", "auto") not in ("auto", "bfloat16", "float16")


def _has_lost_multiplier(experts: Any) -> bool:
    """Returns whether Muse Spark has folded a multiplier into its first router, and then forgotten the multiplier."""
    # The class for ROCm has this flag, and folds the multiplier into each new router.
    if hasattr(experts, "_router_multiplier_folded"):
        return False
    return getattr(get_current_vllm_config().model_config.hf_text_config, "output_multiplier", None) != 1


def _converts_sinks(attention: Any) -> bool:
    """Returns whether the CPU's attention has replaced the parameter with a copy in float32, or will do so."""
    sinks = attention.sinks
    return sinks is not None and (not isinstance(sinks, torch.nn.Parameter) or sinks.dtype == torch.float16)


def _has_offloaded_source(attention: Any) -> bool:
    """Returns whether a reload would move latent attention's matrices to the device of an offloaded projection."""
    weight = getattr(getattr(attention, "kv_b_proj", None), "weight", None)
    # A kernel that repacks the weight may leave an empty one.
    if weight is None or not weight.numel() or attention.W_UV is None:
        return False
    return bool(weight.device != attention.W_UV.device)


# What a reload would leave as it is. tests/python/long/test_vllm_refusals.py compares this with vLLM's source.
_STALE_STATE = (
    # Computed in the first forward pass.
    _Rule("Glm5NextLinearAttention", "_merged_conv_weight"),
    _Rule("Indexer", "_wp_fp32"),
    _Rule("MoERunner", "_combined_gate_weight", lambda runner: getattr(runner, "_fse_fuse_gate", False)),
    _Rule("StaticSinkAttention", "sink_populated"),
    _Rule("FourierRotaryEmbedding", "update_cache"),
    _Rule("FlintSparseMoeBlock", "_ll_weights", lambda block: getattr(block, "use_flint_kernel", True)),
    _Rule("CPUAttentionBackendImpl", "sinks", _converts_sinks),
    _Rule("Attention", "_o_scale_float", lambda attention: attention._o_scale_float is not None),
    # Repacked or scaled only in the first load.
    _Rule("MuseSpark1xMoE", "router_output_multiplier", _has_lost_multiplier),
    _Rule("MuseSparkMegaMoEExperts", "_transformed_l1"),
    _Rule("DeepseekV4MegaMoEExperts", "_transformed_l1_weights"),
    _Rule("Step5MegaMoEExperts", "ready"),
    _Rule("HummingMoEMethod", "processed"),
    _Rule("Module", "_zentorch_processed_weights"),
    _Rule("Module", "_moonep_weight_layout"),
    # The kernel for the type `hadamard` does not read the matrix.
    _Rule(
        "HadamardTransform",
        "scaled_data_ptrs",
        lambda layer: any(transform.scheme.type != "hadamard" for transform in layer.transforms.values()),
    ),
    # A reload does not copy into a buffer that is neither persistent nor in the checkpoint.
    _Rule("GateLinear", "_bf16x3_weight", lambda gate: gate._bf16x3_weight is not None),
    # Computed again, but at a new address.
    _Rule("MuseSpark1xNormPreservingResidualConnection", "_coefficients_ready", lambda _: _has_cuda_graphs()),
    _Rule("MultiHeadLatentAttention", "_k_scale_inv", lambda layer: _has_quantized_cache(layer) and _has_cuda_graphs()),
    _Rule("MLAAttention", "W_UV", lambda layer: _has_offloaded_source(layer) and _has_cuda_graphs()),
    _Rule("MultiHeadLatentAttention", "W_UV", lambda layer: _has_offloaded_source(layer) and _has_cuda_graphs()),
)
# The kernels that copy quantization scales only once. The steps of a run often share those, so the model is accepted.
_FIXED_SCALES = (
    _Rule("FlashInferImpl", "bmm1_scale", _has_quantized_cache),
    _Rule("FlashInferMLAImpl", "bmm1_scale", _has_quantized_cache),
    _Rule("FlashInferMLASparseImpl", "bmm1_scale", _has_quantized_cache),
    _Rule("TokenspeedMLAImpl", "softmax_scale"),
    _Rule(
        "AiterFlashAttentionImpl",
        "kv_cache_dtype",
        lambda impl: _has_quantized_cache(impl) and getattr(envs, "VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT", False),
    ),
    _Rule("DeepGemmMegaMoEExperts", "l2_activation_scale", lambda _: _has_cuda_graphs()),
)
# The attributes of a module in which each load leaves those scales.
_SCALE_ATTRIBUTES = ("_q_scale_float", "_k_scale_float", "_v_scale_float", "l2_activation_scale")


class LayoutCheck:
    """The check for one rank's part of a model."""

    def __init__(self, first: Layout) -> None:
        self.first = first
        # The steps of a run have one layout, so only the first of them takes the time for a rehearsal.
        self._accepted: Layout | None = None
        # The first model's value of each scale that cannot change, by the names of its module and attribute.
        self._fixed_scales: dict[tuple[str, str], float] | None = None

    def run(self, model: torch.nn.Module, step: Layout, optional: Collection[str]) -> None:
        """Raises an exception unless the step is complete. It need not have the tensors named in `optional`."""
        # For each step, because a forward pass since the last one may have added state.
        _check_stale_state(model)
        if self._fixed_scales is None:
            self._fixed_scales = _find_fixed_scales(model)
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

    def check_loaded(self, model: torch.nn.Module) -> None:
        """Raises ValueError if the reload after `run` has changed a scale of which kernels keep the first value."""
        for (name, attribute), first in (self._fixed_scales or {}).items():
            if (value := getattr(model.get_submodule(name), attribute)) != first:
                raise ValueError(
                    f"it changes {name}.{attribute} from {first} to {value}, but vLLM's kernel keeps the first value: "
                    f"save the same scales as the first model has, or {_RESTART_ADVICE}"
                )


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


def _check_stale_state(model: torch.nn.Module) -> None:
    """Refuses a model with a module that would keep something that it has derived from its first weights."""
    for name, owner, rule in _matches(model, _STALE_STATE):
        raise ValueError(
            f"vLLM cannot reload {type(owner).__name__} in {name or type(model).__name__}: "
            f"it would keep what it has derived from the first weights ({rule.attribute}); {_RESTART_ADVICE}"
        )


def _find_fixed_scales(model: torch.nn.Module) -> dict[tuple[str, str], float]:
    modules = {name: model.get_submodule(name) for name, _, _ in _matches(model, _FIXED_SCALES)}
    return {
        (name, attribute): getattr(module, attribute)
        for name, module in modules.items()
        for attribute in _SCALE_ATTRIBUTES
        if hasattr(module, attribute)
    }


def _matches(model: torch.nn.Module, rules: Collection[_Rule]) -> Iterator[tuple[str, Any, _Rule]]:
    """Yields each object to which a rule applies, between the name of its module and the rule."""
    rules_by_type: dict[type, list[_Rule]] = {}
    for name, module in model.named_modules():
        # Quantization methods and attention backends are plain attributes of their module.
        for owner in module, *vars(module).values():
            kind = type(owner)
            if kind not in rules_by_type:
                class_names = {cls.__name__ for cls in kind.__mro__}
                rules_by_type[kind] = [rule for rule in rules if rule.class_name in class_names]
            for rule in rules_by_type[kind]:
                if hasattr(owner, rule.attribute) and rule.applies(owner):
                    yield name, owner, rule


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
