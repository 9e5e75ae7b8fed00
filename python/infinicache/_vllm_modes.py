"""The modes of vLLM in which a server would answer from two steps after an update."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

# The models whose specialized decode reads the parameters themselves, and not copies of them.
_RELOADABLE_DECODE_MODELS = ("deepseek_v41",)


def check_can_reload(config: Any) -> None:
    """Raises ValueError with the reason if vLLM cannot reload weights with this configuration."""
    if _setting(config, "parallel_config.enable_eplb"):
        raise ValueError(
            "updates exclude --enable-eplb: vLLM reloads each expert into the place that it had at the start"
        )
    # With the other backend, that of --cpu-offload-gb, a parameter is the only copy, so a reload reaches it.
    is_prefetch_allowed = _setting(config, "offload_config.offload_backend") != "uva"
    if is_prefetch_allowed and _setting(config, "offload_config.prefetch.offload_group_size"):
        raise ValueError(
            "updates exclude --offload-group-size: the offloaded layers would keep their old weights; "
            "use --cpu-offload-gb instead"
        )

    # vLLM refuses most of the following kernels itself, but only if its own weight transfer is configured.
    additional = _setting(config, "additional_config")
    decode_backend = additional.get("decode_backend", "auto") if isinstance(additional, dict) else "auto"
    model_type = _setting(config, "model_config.hf_config.model_type")
    if decode_backend != "auto" and model_type not in _RELOADABLE_DECODE_MODELS:
        raise ValueError(
            f"updates exclude the decode_backend {decode_backend}: its kernels would keep the old weights; "
            "remove it from --additional-config"
        )
    if _setting(config, "kernel_config.monokernel"):
        raise ValueError("updates exclude --monokernel: its kernels bind the weights only once")
    moe_backend = _setting(config, "kernel_config.moe_backend") or "auto"
    if moe_backend.startswith("flashinfer_moe_ep") and _setting(config, "model_config.is_moe"):
        raise ValueError(
            f"updates exclude --moe-backend {moe_backend}: vLLM does not support new weights with it; "
            "choose another backend"
        )


def _setting(config: Any, path: str) -> Any:
    """Returns the attribute at a dotted path, or None if this version of vLLM does not have it."""
    for name in path.split("."):
        config = getattr(config, name, None)
    return config


def check_can_follow(config: Any, api_servers: int) -> None:
    """Raises ValueError with the reason if a server with this configuration cannot follow a run."""
    # Each of these would let somebody else resume the engine during an update, or take its memory away.
    if api_servers > 1 or config.model_config.enable_sleep_mode:
        raise ValueError("following requires --api-server-count 1, and excludes --enable-sleep-mode")
    parallel = config.parallel_config
    has_several_servers = parallel.data_parallel_external_lb or parallel.data_parallel_hybrid_lb
    if has_several_servers and config.model_config.is_moe:
        raise ValueError(
            "following excludes an external or hybrid load balancer for a model with experts: "
            "each server would choose its own step, but their ranks compute each other's tokens"
        )
    check_can_reload(config)
    connectors = list(_lasting_connectors(vars(config.kv_transfer_config))) if config.kv_transfer_config else []
    if config.ec_transfer_config and config.ec_transfer_config.ec_connector:
        connectors.append(config.ec_transfer_config.ec_connector)
    if connectors:
        raise ValueError(
            f"following excludes the connector {connectors[0]}, whose cache could outlive a step: "
            "use none, SimpleCPUOffloadConnector, or OffloadingConnector with its default spec"
        )


def _lasting_connectors(settings: Mapping[str, Any]) -> Iterator[str]:
    """Yields the KV connectors that are not known to be reset with the prefix cache and to serve only this replica.

    vLLM counts the reset of a connector that has none as a success. A shared store is refilled by replicas that still
    have the old step.
    """
    name = settings.get("kv_connector")
    options = settings.get("kv_connector_extra_config") or {}
    if name is None:
        return
    if module := settings.get("kv_connector_module_path"):
        yield f"{module}.{name}"
    elif name == "MultiConnector":
        for inner in options.get("connectors", ()):
            yield from _lasting_connectors(inner)
    elif name == "OffloadingConnector":
        # Other specs have tiers on disks or on the network, which a reset leaves as they are.
        if (spec := options.get("spec_name", "CPUOffloadingSpec")) != "CPUOffloadingSpec":
            yield f"{name} with {spec}"
    elif name != "SimpleCPUOffloadConnector":
        yield name
