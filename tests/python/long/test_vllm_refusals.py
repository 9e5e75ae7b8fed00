"""Tests the refusals of modules that a reload would leave partly old, and compares them with vLLM's source."""

import contextlib
import fnmatch
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
import vllm
from vllm.config import CUDAGraphMode, VllmConfig, set_current_vllm_config
from vllm_source import find_once_only, places_in

from infinicache import _vllm_check
from infinicache._vllm import TESTED_VERSION
from infinicache._vllm_check import LayoutCheck

PACKAGE = Path(vllm.__file__).parent
# The places of `find_once_only` that have no rule of their own in `_vllm_check`, by the reason why they need none.
REVIEWED = {
    "a setting, a compiled kernel or a flag, which does not depend on the values of weights": """
        *.w_zp_name *.use_w4a8 *.use_asm_gemm *.use_bpreshuffle *._use_zentorch *.marlin_input_dtype *.tp_rank
        *_warmed_up *._mxfp8_trtllm_output_size *.hidden_dim_unpadded *.is_w4a16_nvfp4 *.requantization_source
        MMEncoderAttention.*fp8_* GateLinear.allow_cublas_router_gemm GateLinear.out_dtype override_config.desc_act
        B12xExperts._apply_router_weight_on_input HummingLinearMethod.is_fallback *_input_schema.a_dtype
        Col*.*_dim Moondream3TextMoE._use_fused_moe ConvModule.*1 *.ignored_layers _add_intern_vit_fields.*
        *._get_rope_index_kwarg_names _AllLeafTracer.meta BeamAttention.low_latency_projection *.mxf8f6f4 *.flint_bf16
        FlintBf16DecodeMoE._checked *._logged_sharded_tail HcDownSiluGemm._compiled _get_deep_gemm.*
        create_*_attention_backend.* *.mm_data_items
    """,
    "a constant, a workspace or the state of a request": """
        *._unit_scales *._symm_buffers *._empty_topk_weights *._w13_bias_up_gate_index *.router_weight_ones *.zero_bias
        *._l2_alpha *._pending_logprobs NgramEmbedding.ne_* NgramEmbedding.exclusive_sizes *._freqs_cis *._logits_zero
        *._rope_by_*_cache InklingSinkExperts._unit *._identity_rope *._unit_weights_bufs *.peer_ptrs *.step5_runtime
        *._prefetch_buffer *._prefetch_stream *_prefill_wrapper *._prefill_main *._workspace_buffer *._mla_counter_bytes
        FlexAttentionImpl.*mask* *.block_sparsity_hint *._fp8_prefill_one_scale *.remapped_buf *._k_scale_cache
        *._cu_2* *._uq_?full_buf
    """,
    "a layer or a view of parameters, into which a reload copies": """
        *.fused_moe_impl DPSharedEngramStorage._views MusePostExpertFinalize._fused_weight _create_pooling_model_cls.*
        *.mlm_head *.custom_text_proj ColPaliModel.projector MoEBlockFuser.e_score_correction_bias
    """,
    "each load repeats it": """
        *._already_called_process_weights_after_loading *.moe_quant_config *.moe_kernel *._weights_finalized
        *._pending_*qkv_proj *._pending_indexer_wk_fp8 *._quark_expert_loaded_slots *._source_parameters_released
        MuseSpark1xMoE._router_* B12xPagedAttentionImpl.sinks FlashInferImpl.sinks *Fp8*.input_scale *.gemm1_alpha
        set_default_quant_scales._*_scale CompressedTensorsKVCacheMethod._?_scale *.weight_packed *.qzeros
        HummingLinearMethod.weight TorchAOLinearMethod.weight
    """,
    "only in draft models, which keep all their weights": """
        Gemma4MTP.* MiniMaxM3MTP.* DFlashQwen3ForCausalLM.* *.confidence_head _create_mtp_quant_config.*
        *._nvfp4_*_for_gather
    """,
    "the rule for another attribute refuses the same module": """
        ZentorchWNA16LinearKernel.* *._moonep_weight_layout MoonEP* *.allow_rocm_bf16x3_router_gemm
        Step5MegaMoEExperts.* MuseSpark1xNormPreservingResidualConnection.* FlashInfer*Impl.bmm2_scale
        FlashInferImpl._o_scale_float AiterFlashAttentionMetadataBuilder.k_scale MultiHeadLatentAttention._q_scale_inv
    """,
    "its model is refused for its own process_weights_after_loading, or vLLM's reload raises an exception": """
        DeepseekV4Aiter* DeepseekV4ROCM* *._dsv4_wo_a_bf16 MoESwiGLUFFNFP8.* *._expert_substitutions
    """,
    "check_can_reload refuses its mode": "MonoDecodeLayer.* FfnRunner.* PreparedProjection.* compile_experts.*",
}
# The number of lines in each file that use `weight_transfer_config`, by which vLLM knows that weights will change.
WEIGHT_TRANSFER_USES = {
    # These refuse a kernel, and so does `check_can_reload`.
    "model_executor/layers/fused_moe/flashinfer_moe_ep.py": 1,
    "models/kimi_k3/amd/specialized_decode/runtime/__init__.py": 1,
    "models/minimax_m3/amd/specialized_decode/runtime/spec.py": 1,
    # These set up vLLM's own transfers.
    "config/vllm.py": 1,
    "engine/arg_utils.py": 7,
    "v1/engine/core.py": 3,
    "v1/executor/ray_executor_v2.py": 1,
    "v1/worker/gpu_worker.py": 3,
}


@pytest.fixture(scope="module")
def sources() -> dict[str, str]:
    return {str(file.relative_to(PACKAGE)): file.read_text() for file in PACKAGE.rglob("*.py")}


@pytest.fixture(autouse=True)
def config() -> Iterator[Any]:
    config = VllmConfig()
    config.compilation_config.cudagraph_mode = CUDAGraphMode.NONE
    with set_current_vllm_config(config):
        yield config


def test_installed_version_is_the_tested_one() -> None:
    assert vllm.__version__ == TESTED_VERSION


def test_each_once_only_place_in_vllm_is_refused_or_reviewed() -> None:
    places = find_once_only(PACKAGE)
    rules = (*_vllm_check._STALE_STATE, *_vllm_check._FIXED_SCALES)
    refused = {f"{rule.class_name}.{rule.attribute}" for rule in rules}
    reviewed = {pattern: fnmatch.filter(places, pattern) for group in REVIEWED.values() for pattern in group.split()}
    known = refused.union(*reviewed.values())
    new = {place: file for place, file in places.items() if place not in known}
    assert not new, f"read whether a reload renews these, and add each to _vllm_check or to REVIEWED: {new}"
    assert [pattern for pattern, matches in reviewed.items() if not matches] == []


def test_each_use_of_weight_transfer_config_is_reviewed(sources: dict[str, str]) -> None:
    uses = {file: len(re.findall(r"(?m)^.*\bweight_transfer_config\b", text)) for file, text in sources.items()}
    assert {file: count for file, count in uses.items() if count} == WEIGHT_TRANSFER_USES


def test_rules_name_what_vllm_has(sources: dict[str, str]) -> None:
    """A rule would silently stop applying after vLLM has renamed its class or attribute."""
    for rule in *_vllm_check._STALE_STATE, *_vllm_check._FIXED_SCALES:
        definition = "" if rule.class_name == "Module" else f"class {rule.class_name}("
        assert any(definition in text and rule.attribute in text for text in sources.values()), rule


@pytest.mark.parametrize(
    "method",
    [
        "def f(self):\n  if self.x is None: self.x = self.gate.weight.float()",
        "def f(self):\n  if not hasattr(self, 'x'): setattr(self, 'x', self.bias + 1)",
        "def f(self):\n  old = self.x.get(1)\n  if old is None: self.x[1] = self.g()\n def g(self): return self.weight",
        "def f(self):\n  self.weight.mul_(2)\n  self.x = True\n def g(self):\n  if not self.x: self.f()",
        "def f(self):\n  if self not in self.x:\n   self.weight.mul_(2)\n   self.x.add(self)",
        "def f(self): self.register_buffer('x', self.w * 2)\n def __init__(self): self.w = nn.Parameter()",
        "@functools.cached_property\n def x(self): return self.weight.T.contiguous()",
    ],
)
def test_search_finds_each_pattern(method: str) -> None:
    assert set(places_in(f"class Layer:\n {method}")) == {"Layer.x"}


def layer(class_name: str = "Layer", **attributes: Any) -> Any:
    """Returns a module with a name and attributes of vLLM, whose own modules need GPUs."""
    module = type(class_name, (torch.nn.Module,), {})()
    for name, value in attributes.items():
        setattr(module, name, value)
    return module


def helper(class_name: str, **attributes: Any) -> Any:
    """Returns an object that is not a module, such as a quantization method."""
    return type(class_name, (SimpleNamespace,), {})(**attributes)


def transform(kind: str) -> Any:
    transforms = {0: SimpleNamespace(scheme=SimpleNamespace(type=kind))}
    return layer("HadamardTransform", scaled_data_ptrs=set(), transforms=transforms)


def latent_attention(class_name: str, device: str) -> Any:
    return layer(class_name, W_UV=torch.ones(1, device="meta"), kv_b_proj=torch.nn.Linear(1, 1, device=device))


def assert_check(module: Any, is_refused: bool) -> None:
    with pytest.raises(ValueError, match=r"cannot reload \w+ in 0\.0: ") if is_refused else contextlib.nullcontext():
        LayoutCheck([]).run(torch.nn.Sequential(torch.nn.Sequential(module)), [], optional=())


@pytest.mark.parametrize(
    ("module", "outcome"),
    [
        (layer("Glm5NextLinearAttention", _merged_conv_weight=None), "refused"),
        (layer("Indexer", _wp_fp32=None), "refused"),
        (layer("Indexer"), "accepted"),
        (layer("MoERunner", _combined_gate_weight=None, _fse_fuse_gate=True), "refused"),
        (layer("MoERunner", _combined_gate_weight=None, _fse_fuse_gate=False), "accepted"),
        (layer("MoERunner", _combined_gate_weight=None), "accepted"),
        (layer("GateLinear", _bf16x3_weight=torch.ones(1)), "refused"),
        (layer("GateLinear", _bf16x3_weight=None), "accepted"),
        (layer("StaticSinkAttention", sink_populated=False), "refused"),
        (layer("FourierRotaryEmbedding", update_cache=False), "refused"),
        (layer("MuseSparkMegaMoEExperts", _transformed_l1=None), "refused"),
        (layer("DeepseekV4MegaMoEExperts", _transformed_l1_weights=None), "refused"),
        (layer("Step5MegaMoEExperts", ready=True), "refused"),
        (layer("FlintSparseMoeBlock", _ll_weights=None, use_flint_kernel=True), "refused"),
        (layer("FlintSparseMoeBlock", _ll_weights=None, use_flint_kernel=False), "accepted"),
        (layer(quant_method=helper("HummingMoEMethod", processed=True)), "refused"),
        (layer(_zentorch_processed_weights=True), "refused"),
        (layer(_moonep_weight_layout=object()), "refused"),
        (layer("Attention", _o_scale_float=0.5), "refused"),
        (layer("Attention", _o_scale_float=None), "accepted"),
        (transform("random-hadamard"), "refused"),
        (transform("hadamard"), "accepted"),
        (layer(impl=helper("CPUAttentionBackendImpl", sinks=torch.ones(1))), "refused"),
        (layer(impl=helper("CPUAttentionBackendImpl", sinks=torch.nn.Parameter(torch.ones(1).half()))), "refused"),
        (layer(impl=helper("CPUAttentionBackendImpl", sinks=torch.nn.Parameter(torch.ones(1)))), "accepted"),
        (layer(impl=helper("CPUAttentionBackendImpl", sinks=None)), "accepted"),
        (layer("MuseSpark1xNormPreservingResidualConnection", _coefficients_ready=True), "refused with graphs"),
        (layer("MultiHeadLatentAttention", _k_scale_inv=1, kv_cache_dtype="fp8"), "refused with graphs"),
        (layer("MultiHeadLatentAttention", _k_scale_inv=1, kv_cache_dtype="auto"), "accepted"),
        (latent_attention("MLAAttention", "cpu"), "refused with graphs"),
        (latent_attention("MultiHeadLatentAttention", "cpu"), "refused with graphs"),
        (latent_attention("MLAAttention", "meta"), "accepted"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_module_that_keeps_old_state_is_refused(config: Any, module: Any, outcome: str) -> None:
    assert_check(module, is_refused=outcome == "refused")
    config.compilation_config.cudagraph_mode = CUDAGraphMode.FULL
    assert_check(module, is_refused=outcome != "accepted")


@pytest.mark.parametrize("multiplier", [1, 0.25])
def test_router_that_would_lose_its_multiplier_is_refused(config: Any, multiplier: float) -> None:
    vars(config)["model_config"] = SimpleNamespace(hf_text_config=SimpleNamespace(output_multiplier=multiplier))
    assert_check(layer("MuseSpark1xMoE", router_output_multiplier=None), is_refused=multiplier != 1)
    on_rocm = layer("MuseSpark1xMoE", router_output_multiplier=multiplier, _router_multiplier_folded=True)
    assert_check(on_rocm, is_refused=False)


def test_state_that_appears_after_an_update_is_refused() -> None:
    model = layer("Attention", _o_scale_float=None)
    check = LayoutCheck([])
    check.run(model, [], optional=())
    model._o_scale_float = 0.5
    with pytest.raises(ValueError, match="_o_scale_float"):
        check.run(model, [], optional=())


@pytest.mark.parametrize(
    ("backend", "dtype", "is_fixed"),
    [("FlashInferImpl", "fp8", True), ("FlashInferImpl", "auto", False), ("TritonAttentionImpl", "fp8", False)],
)
def test_step_must_keep_the_scales_that_a_kernel_has_copied(backend: str, dtype: str, is_fixed: bool) -> None:
    model = layer(impl=helper(backend, bmm1_scale=None, kv_cache_dtype=dtype), _k_scale_float=0.5)
    check = LayoutCheck([])
    for scale in 0.5, 0.25, 0.25, 0.5:
        check.run(model, [], optional=())
        model._k_scale_float = scale
        must_fail = is_fixed and scale != 0.5
        with pytest.raises(ValueError, match="from 0.5 to 0.25") if must_fail else contextlib.nullcontext():
            check.check_loaded(model)
