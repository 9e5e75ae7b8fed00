"""Compares what vLLM gets from the cache with what its default loader gets from a directory."""

import errno
import json
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import safetensors.torch as reference
import torch
from harness import MIB
from mirrored import Mirror
from samples import assert_same, contents
from vllm.config import VllmConfig, set_current_vllm_config
from vllm.config.load import LoadConfig
from vllm.distributed import init_distributed_environment, initialize_model_parallel
from vllm.model_executor.model_loader import DefaultModelLoader
from vllm.model_executor.models.utils import PPMissingLayer
from vllm.ray.ray_env import get_env_vars_to_copy

from infinicache import Client, _blocks, _vllm_directory, _vllm_loader, _vllm_reload
from infinicache._vllm_check import LayoutCheck
from infinicache._vllm_weights import describe


@pytest.fixture(scope="module", autouse=True)
def one_rank(tmp_path_factory: pytest.TempPathFactory) -> None:
    with set_current_vllm_config(VllmConfig()):
        init_distributed_environment(1, 0, f"file://{tmp_path_factory.mktemp('group')}/store", 0, "gloo")
        initialize_model_parallel()


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("VLLM_CACHE_ROOT", str(tmp_path / "cache"))
    monkeypatch.setenv("VLLM_RAY_EXTRA_ENV_VAR_PREFIXES_TO_COPY", "OWN_")
    monkeypatch.setattr(_blocks, "BLOCK_BYTES", 4096)


def tensors(*prefixes: str) -> dict[str, torch.Tensor]:
    """Returns tensors whose order in a file, which is by dtype, differs from that of their names."""
    kinds = {"weight": torch.float8_e4m3fn, "weight_scale": torch.float32, "bias": torch.bfloat16}
    return {f"{prefix}.{kind}": torch.rand(20, 20).to(dtype) for prefix in prefixes for kind, dtype in kinds.items()}


def sharded() -> dict[str, bytes]:
    """Returns shards whose natural order differs from that of their characters."""
    parts = {f"model-{at}.safetensors": tensors(f"layers.{at}", f"layers.{at}.experts.{at % 3}.up") for at in range(11)}
    parts["model-11.safetensors"] = tensors("mtp", "lm_head")
    index = {"weight_map": {name: file for file, part in parts.items() for name in part}}
    files = {file: reference.save(part) for file, part in parts.items()}
    return files | {"model.safetensors.index.json": json.dumps(index).encode(), "config.json": b"{}"}


def pickled(folder: Path) -> bytes:
    torch.save(tensors("pickled"), folder / "pickled")
    return (folder / "pickled").read_bytes()


def prepare(name: str) -> Any:
    fields = dict.fromkeys(["revision", "hf_token", "tokenizer", "served_model_name"])
    _vllm_loader.prepare(arguments := SimpleNamespace(model=name, model_loader_extra_config={}, **fields))
    return arguments


def weights(kind: Any, arguments: Any, model: Any, **state: Any) -> Iterator[tuple[str, torch.Tensor]]:
    loader = kind(LoadConfig(model_loader_extra_config=arguments.model_loader_extra_config, use_tqdm_on_load=False))
    vars(loader).update(state)
    return loader.get_all_weights(SimpleNamespace(model=arguments.model, revision=None, hf_token=None), model)


@pytest.mark.parametrize(
    "case", ["shards", "unindexed", "mistral", "draft", "experts", "encoder", "patterns", "secondary", "pickle", "huge"]
)
def test_same_sequence_as_the_default_loader(path: str, tmp_path: Path, case: str, monkeypatch: Any) -> None:
    files = sharded() | {
        "stale.safetensors": reference.save(tensors("layers.0")),
        "pytorch_model.bin": pickled(tmp_path),
    }
    files |= {"tower/model.safetensors": reference.save(tensors("tower"))}
    attributes: dict[str, Any] = {}
    state: dict[str, Any] = {}
    match case:
        case "unindexed":
            del files["model.safetensors.index.json"]
        case "mistral":
            files["consolidated.safetensors"] = reference.save(tensors("output"))
        case "draft":
            attributes["is_unused_checkpoint_weight"] = lambda name: not name.startswith("mtp.")
        case "experts":
            state["local_expert_ids"] = {1}
        case "encoder":
            state["_encoder_only_lm_prefixes"] = ("layers.",)
        case "patterns":
            attributes["allow_patterns_overrides"] = ["absent*", "model-1*.safetensors"]
        case "pickle":
            files = {name: files[name] for name in ("config.json", "pytorch_model.bin")}
        case "huge":
            monkeypatch.setattr(_vllm_loader, "_MAX_MEMORY_SHARE", 0)
    _vllm_directory.write_files(tmp_path / "model", files)
    Client().put_many({f"{path}/{name}": data for name, data in files.items()})

    def sequence(kind: Any, name: str) -> list[tuple[str, torch.Tensor]]:
        arguments = prepare(name)
        vars(model := torch.nn.Module()).update(attributes)
        if case == "secondary":
            vars(model)["secondary_weights"] = [DefaultModelLoader.Source(arguments.model, None, "tower", "vision.")]
        return list(weights(kind, arguments, model, **state))

    expected = sequence(DefaultModelLoader, str(tmp_path / "model"))
    found = sequence(_vllm_loader.Loader, f"infinicache://{path}")
    assert [name for name, _ in found] == [name for name, _ in expected] != []
    assert_same(*({str(at): tensor for at, (_, tensor) in enumerate(it)} for it in (found, expected)))
    assert len(list(tmp_path.glob("cache/*/*/.infinicache.json"))) == (case in ("pickle", "huge"))


@pytest.mark.parametrize("keeps", ["nothing", "views"])
def test_model_that_collects_its_weights_gets_mapped_files(
    client: Client, path: str, tmp_path: Path, keeps: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = sharded()
    client.put_many({f"{path}/{name}": data for name, data in files.items()})
    _vllm_directory.write_files(tmp_path / "model", files)
    expected = dict(weights(DefaultModelLoader, prepare(str(tmp_path / "model")), torch.nn.Module()))
    # A quarter of that is less than a sixth of the model.
    monkeypatch.setattr(_vllm_loader, "get_cgroup_memory_limit", lambda: 40_000)
    loaded = weights(_vllm_loader.Loader, prepare(f"infinicache://{path}"), torch.nn.Module())
    found = [(name, tensor[:] if keeps == "views" else tensor.clone()) for name, tensor in loaded]
    assert [name for name, _ in found] == list(expected)
    assert_same(dict(found), expected)

    lines = [line for line in Path("/proc/self/maps").read_text().splitlines() if str(tmp_path / "cache") in line]
    mapped = [range(*(int(bound, 16) for bound in line.split()[0].split("-"))) for line in lines]
    in_memory = sum(it.nbytes for _, it in found if not any(it.data_ptr() in addresses for addresses in mapped))
    assert 0 < in_memory <= 10_000 if keeps == "views" else not list(tmp_path.glob("cache/*/*/.infinicache.json"))


def test_reload_takes_secondary_weights_from_the_new_model(client: Client, path: str) -> None:
    steps = [{"model": tensors("text"), "tower/model": tensors("tower")} for _ in range(2)]
    for step, parts in enumerate(steps):
        files = {f"{name}.safetensors": reference.save(part) for name, part in parts.items()} | {"config.json": b"{}"}
        client.put_many({f"{path}/{step}/{name}": data for name, data in files.items()})
    arguments = prepare(f"infinicache://{path}/0")
    vars(model := torch.nn.Module()).update(
        secondary_weights=[DefaultModelLoader.Source(arguments.model, None, "tower")],
        _infinicache=_vllm_reload.History(arguments.model, LayoutCheck([])),
    )
    arguments.model = f"infinicache://{path}/1"
    assert_same(dict(weights(_vllm_loader.Loader, arguments, model)), steps[1]["model"] | steps[1]["tower/model"])


def test_reload_selects_the_same_tensors_as_the_first_load(client: Client, path: str, monkeypatch: Any) -> None:
    def choose_experts(loader: Any, _: object) -> None:
        loader.local_expert_ids = {1}
        # vLLM does that for torchao.
        loader.load_config.safetensors_load_strategy = "lazy"

    monkeypatch.setattr(DefaultModelLoader, "_init_ep_weight_filter", choose_experts)
    client.put_many({f"{path}/{name}": data for name, data in sharded().items()})
    config = SimpleNamespace(
        model=f"infinicache://{path}", revision=None, hf_token=None, quantization="fp8", multimodal_config=None
    )
    model: Any = torch.nn.Module()
    model.load_weights = dict
    first, later = (_vllm_loader.Loader(LoadConfig(use_tqdm_on_load=False)) for _ in range(2))
    first.load_weights(model, config)
    [step] = later.open_all(config, model)
    assert step.layout() == model._infinicache.check.first and len(step.layout()) < 72
    assert later.load_config.safetensors_load_strategy == "lazy"


def test_step_may_have_a_name_twice_like_the_first_model() -> None:
    layout = [describe("weight", torch.ones(size)) for size in (2, 3)]
    LayoutCheck(layout).run(torch.nn.Module(), layout, optional=())


def test_layers_of_other_stages_have_no_values(client: Client, path: str) -> None:
    client.put_many({f"{path}/{name}": data for name, data in sharded().items()})
    model = torch.nn.ModuleDict({"layers": torch.nn.ModuleList([torch.nn.Module(), PPMissingLayer()])})
    found = dict(weights(_vllm_loader.Loader, prepare(f"infinicache://{path}"), model))
    assert {name.split(".")[1] for name, tensor in found.items() if tensor.is_meta} == {"1"} and len(found) == 72


def test_directory_has_all_small_files(mirror: Mirror, monkeypatch: Any) -> None:
    small = {"config.json": b"{}", "adapters/task/adapter_model.safetensors": reference.save(tensors("a"))}
    model = reference.save(tensors("b"))
    files = small | {"model.safetensors": model, "onnx/model.onnx": bytes(2 * MIB), "LICENSE.txt": b"text"}
    mirror.hub.add("acme/tasks", files)
    mirror.cache.run("warm", "--mirror-url", mirror.url, "hf://acme/tasks/*.json", "hf://acme/tasks/*.safetensors")
    monkeypatch.setattr(_vllm_loader, "_client", lambda _: Client(timeout=2))
    with mirror.hub.down():
        assert b"has not fetched" in contents(prepare("acme/tasks").model)["LICENSE.txt"]
    found = contents(prepare("acme/tasks").model)
    assert b"has not fetched" in found.pop("onnx/model.onnx")
    assert found == small | {
        "LICENSE.txt": b"text",
        "model.safetensors": model[: 8 + int.from_bytes(model[:8], "little")],
    }


def test_replaced_model_is_refused(client: Client, path: str) -> None:
    client.put_many({f"{path}/{name}": data for name, data in sharded().items()})
    arguments = prepare(f"infinicache://{path}")
    client.put(f"{path}/model-3.safetensors", sharded()["model-3.safetensors"])
    with pytest.raises(OSError) as raised:
        next(weights(_vllm_loader.Loader, arguments, torch.nn.Module()))
    assert raised.value.errno == errno.ESTALE


def test_ray_copies_the_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "INFINICACHE_SERVERS", "OWN_SETTING":
        monkeypatch.setenv(name, "value")
    prepare(str(tmp_path))
    assert {"INFINICACHE_SERVERS", "OWN_SETTING"} <= get_env_vars_to_copy()
