"""Makes the calls of vLLM's workers in real process groups, for modes whose kernels do not run on a CPU."""

import contextlib
import errno
import functools
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch.distributed as dist
import transformers
from harness import TIMEOUT
from ranks import job, wait
from vllm.config import ECTransferConfig, KVTransferConfig, VllmConfig, set_current_vllm_config
from vllm.distributed import init_distributed_environment, initialize_model_parallel
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader import DefaultModelLoader
from vllm_server import environment

from infinicache import _vllm_loader, _vllm_reload
from infinicache._vllm_modes import check_can_follow, check_can_reload

pytestmark = pytest.mark.usefixtures(environment.__name__)


class RayWorker:
    model_config = SimpleNamespace(is_moe=True)
    parallel_config = SimpleNamespace(distributed_executor_backend="ray")
    model_runner = SimpleNamespace(get_model=lambda: SimpleNamespace(_infinicache=SimpleNamespace(is_complete=True)))


def loader_for(version: str, folder: str) -> Any:
    """Returns the loader of a new start, in which this rank's host has chosen `version`."""
    config = VllmConfig()
    prepared = {"version": version, "url": "infinicache://scratch/model", "folder": folder}
    config.load_config.model_loader_extra_config = {_vllm_loader._PREPARED: prepared}
    vars(config)["model_config"] = SimpleNamespace(is_moe=True)
    _vllm_loader.describe_start(config)
    return _vllm_loader.Loader(config.load_config)


def load(loader: Any, is_moe: bool = True) -> None:
    # For some drafts, vLLM replaces the main model's configuration too.
    model_config = SimpleNamespace(model="model", is_moe=is_moe)
    loader.load_model(SimpleNamespace(model_config=model_config), model_config)


def work_as_one_of_four(folder: str) -> None:
    """Is a rank of two data-parallel engines with two pipeline stages each."""
    dist.init_process_group("gloo")
    rank = dist.get_rank()
    is_last_stage = rank % 2 == 1
    init_distributed_environment(4, rank, local_rank=rank, backend="gloo")
    config = VllmConfig()
    config.parallel_config.data_parallel_size = 2
    with set_current_vllm_config(config):
        initialize_model_parallel(pipeline_model_parallel_size=2)
    DefaultModelLoader.load_model = lambda *_, **__: None

    loader = loader_for("same", folder)
    load(loader)
    if is_last_stage:
        load(loader)
    dist.barrier()
    assert list(_vllm_loader._local_ranks.values()) == [4]

    with pytest.raises(OSError) as raised:
        load(loader_for("new" if rank == 3 else "old", folder))
    assert raised.value.errno == errno.ESTALE
    load(loader_for(f"of engine {rank // 2}", folder), is_moe=False)

    worker = RayWorker()
    error = ConnectionError("rank 0 has failed") if rank == 0 else None
    failure = _vllm_reload._agree(worker, "step", error, "version")
    assert failure and failure.is_outage
    assert _vllm_reload._agree(worker, "step", None, "new" if rank == 3 else "old")
    assert not _vllm_reload._agree(worker, "step", None, "same")
    with pytest.raises(RuntimeError, match="rank 0 has failed") if is_last_stage else contextlib.nullcontext():
        _vllm_reload._raise_once(worker, failure)
    dist.barrier()


def test_ranks_of_one_model_agree_and_drafts_wait_for_nobody(tmp_path: Path) -> None:
    with job(4, work_as_one_of_four, str(tmp_path)) as ranks:
        wait(ranks, 5 * TIMEOUT)


def test_start_counts_replicas_and_refuses_elastic_experts(tmp_path: Path) -> None:
    transformers.LlamaConfig(architectures=["LlamaForCausalLM"]).save_pretrained(tmp_path)
    arguments = EngineArgs(str(tmp_path), load_format="infinicache", skip_tokenizer_init=True, data_parallel_size=8)
    config = arguments.create_engine_config()
    assert config.load_config.model_loader_extra_config[_vllm_loader._START]["local_replicas"] == 8
    config.parallel_config.enable_elastic_ep = True
    with pytest.raises(ValueError, match="does not support --enable-elastic-ep"):
        _vllm_loader.describe_start(config)


def connector(name: str, module: str | None = None, **options: Any) -> dict[str, Any]:
    settings = {"kv_connector": name, "kv_connector_module_path": module, "kv_connector_extra_config": options}
    return settings | {"kv_role": "kv_both"}


@pytest.mark.parametrize(
    ("settings", "refused"),
    [
        (connector("OffloadingConnector"), None),
        (connector("SimpleCPUOffloadConnector"), None),
        (connector("MultiConnector", connectors=[connector("OffloadingConnector")]), None),
        (connector("LMCacheConnectorV1"), "LMCacheConnectorV1"),
        (connector("MooncakeStoreConnector"), "MooncakeStoreConnector"),
        (connector("OffloadingConnector", "acme"), "acme.OffloadingConnector"),
        (connector("OffloadingConnector", spec_name="TieringOffloadingSpec"), "OffloadingConnector with Tiering"),
        (connector("MultiConnector", connectors=[connector("OffloadingConnector"), connector("Nixl")]), "Nixl"),
    ],
)
def test_replica_may_have_only_connectors_that_forget_a_step(settings: dict[str, Any], refused: str | None) -> None:
    config = VllmConfig()
    vars(config)["model_config"] = SimpleNamespace(is_moe=False, enable_sleep_mode=False)
    config.kv_transfer_config = KVTransferConfig(**settings)
    with pytest.raises(ValueError, match=f"the connector {refused}") if refused else contextlib.nullcontext():
        check_can_follow(config, api_servers=1)


@pytest.mark.parametrize(
    ("setting", "value", "reason"),
    [
        ("model_config.enable_sleep_mode", True, "--enable-sleep-mode"),
        ("parallel_config.data_parallel_external_lb", True, "load balancer"),
        ("parallel_config.data_parallel_hybrid_lb", True, "load balancer"),
        ("ec_transfer_config", ECTransferConfig(ec_connector="Shared", ec_role="ec_consumer"), "connector Shared"),
    ],
)
def test_replica_refuses_modes_that_would_mix_steps(setting: str, value: object, reason: str) -> None:
    config = VllmConfig()
    vars(config)["model_config"] = SimpleNamespace(is_moe=True, enable_sleep_mode=False)
    check_can_follow(config, api_servers=1)
    with pytest.raises(ValueError, match="--api-server-count 1"):
        check_can_follow(config, api_servers=2)

    change(config, setting, value)
    with pytest.raises(ValueError, match=reason):
        check_can_follow(config, api_servers=1)
    check_can_reload(config)


def change(config: VllmConfig, setting: str, value: object) -> None:
    *parents, name = setting.split(".")
    owner = functools.reduce(getattr, parents, config)
    assert hasattr(owner, name)
    setattr(owner, name, value)


SPECIALIZED_DECODE: dict[str, object] = {"additional_config": {"decode_backend": "latency_specialized"}}
PREFETCH: dict[str, object] = {"offload_config.prefetch.offload_group_size": 2}
FLASHINFER_EP: dict[str, object] = {"kernel_config.moe_backend": "flashinfer_moe_ep_cutedsl"}


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"parallel_config.enable_eplb": True}, "--enable-eplb"),
        (PREFETCH, "--offload-group-size"),
        (PREFETCH | {"offload_config.offload_backend": "uva"}, None),
        ({"offload_config.uva.cpu_offload_gb": 1}, None),
        (SPECIALIZED_DECODE, "latency_specialized"),
        (SPECIALIZED_DECODE | {"model_config.hf_config.model_type": "deepseek_v41"}, None),
        ({"additional_config": {"decode_backend": "auto"}}, None),
        ({"additional_config": object()}, None),
        ({"kernel_config.monokernel": True}, "--monokernel"),
        (FLASHINFER_EP, "flashinfer_moe_ep_cutedsl"),
        (FLASHINFER_EP | {"model_config.is_moe": False}, None),
        ({"kernel_config.moe_backend": "flashinfer_moe_ep_mega_deep_gemm"}, "flashinfer_moe_ep_mega_deep_gemm"),
        ({"kernel_config.moe_backend": "flashinfer_cutlass"}, None),
    ],
)
def test_modes_in_which_vllm_cannot_reload_are_refused(settings: dict[str, object], reason: str | None) -> None:
    config = VllmConfig()
    hf_config = SimpleNamespace(model_type="kimi_k3")
    vars(config)["model_config"] = SimpleNamespace(is_moe=True, enable_sleep_mode=False, hf_config=hf_config)
    for setting, value in settings.items():
        change(config, setting, value)
    for check in check_can_reload, functools.partial(check_can_follow, api_servers=1):
        with pytest.raises(ValueError, match=reason) if reason else contextlib.nullcontext():
            check(config)


def test_check_of_modes_accepts_a_version_without_their_settings() -> None:
    check_can_reload(SimpleNamespace())
    check_can_reload(SimpleNamespace(offload_config=SimpleNamespace(), kernel_config=SimpleNamespace()))
