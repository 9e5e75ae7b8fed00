"""Real vLLM gets steps in random forms and with random damage. `VLLM_DAMAGE_SEEDS=FIRST..END` chooses them.

An update must equal a fresh start of vLLM's own loader from that step, or be refused and keep the old step.
"""

import contextlib
import functools
import importlib
import json
import os
import random
import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import safetensors.torch as reference
import torch
import transformers
import vllm
from harness import MIB
from vllm.config import set_current_vllm_config
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader import get_model
from vllm.model_executor.models.qwen2 import Qwen2ForCausalLM
from vllm_server import environment

from infinicache import Client, _vllm_directory
from infinicache.safetensors import save

pytestmark = pytest.mark.usefixtures(environment.__name__)
State = dict[str, torch.Tensor]
SEEDS = range(*map(int, os.environ.get("VLLM_DAMAGE_SEEDS", "0..100").split("..")))
HEAD = "lm_head.weight"
EMBEDDINGS = "model.embed_tokens.weight"
# Two of the layers' tensors have the shape of the embeddings.
SIZES = {"vocab_size": 256, "hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": 2}
HEADS = {"num_attention_heads": 2, "num_key_value_heads": 1, "head_dim": 64}
EXPERTS = {"num_experts": 4, "num_experts_per_tok": 2, "moe_intermediate_size": 32}
OPTIONS: dict[str, Any] = {
    "skip_tokenizer_init": True,
    "enforce_eager": True,
    "max_model_len": 64,
    "max_num_batched_tokens": 64,
    "max_num_seqs": 1,
    "enable_prefix_caching": False,
    "kv_cache_memory_bytes": 16 * MIB,
    "distributed_executor_backend": "uni",
    "worker_extension_cls": "vllm_worker.Extension",
    "use_tqdm_on_load": False,
}


class Family:
    """A tiny model of transformers, and its checkpoints."""

    def __init__(self, name: str, module: str, **settings: Any) -> None:
        architecture = f"{name}ForCausalLM"
        self.kind = getattr(transformers, architecture)
        self.config = self.kind.config_class(
            **SIZES, **HEADS, **settings, dtype="bfloat16", architectures=[architecture]
        )
        # vLLM would otherwise start a process to inspect the class.
        served = getattr(importlib.import_module(f"vllm.model_executor.models.{module}"), architecture)
        vllm.ModelRegistry.register_model(architecture, served)

    def state(self, seed: int) -> State:
        """Returns a trainer's `state_dict`, which has packed experts and both names of tied weights."""
        torch.manual_seed(seed)
        model = self.kind(self.config).bfloat16().requires_grad_(False)
        for parameter in model.parameters():
            parameter.normal_(std=0.2)
        return dict(model.state_dict())

    def files(self, state: State, shards: int = 1) -> dict[str, bytes]:
        places = {name: f"model-{at % shards}.safetensors" for at, name in enumerate(state)}
        files = {
            file: reference.save({name: state[name].contiguous().clone() for name in state if places[name] == file})
            for file in set(places.values())
        }
        index = json.dumps({"weight_map": places}).encode()
        return files | {"model.safetensors.index.json": index, "config.json": self.config.to_json_string().encode()}


def unpacked(state: State) -> State:
    """Returns a tensor for each projection of each expert, as the hub's checkpoints have."""
    result = {}
    for name, tensor in state.items():
        prefix, _, last = name.rpartition(".")
        if not prefix.endswith(".experts"):
            result[name] = tensor
            continue
        projections = ["gate_proj", "up_proj"] if last == "gate_up_proj" else [last]
        for expert, matrix in enumerate(tensor):
            for projection, part in zip(projections, matrix.chunk(len(projections)), strict=True):
                result[f"{prefix}.{expert}.{projection}.weight"] = part
    return result


def without(state: State, name: str) -> State:
    return {other: tensor for other, tensor in state.items() if other != name}


def with_other_head(state: State) -> State:
    return state | {HEAD: -state[EMBEDDINGS]}


def with_ignored_tensor(state: State) -> State:
    return state | {"model.layers.0.self_attn.rotary_emb.inv_freq": torch.ones(32)}


DENSE = functools.partial(Family, "Qwen2", "qwen2", tie_word_embeddings=False)
TIED = functools.partial(Family, "Qwen3", "qwen3", tie_word_embeddings=True)
WITH_EXPERTS = functools.partial(Family, "Qwen3Moe", "qwen3_moe", **EXPERTS)
# The family, and the form of the first model.
MODELS: dict[str, tuple[Callable[[], Family], Callable[[State], State]]] = {
    "dense": (DENSE, with_ignored_tensor),
    "tied": (TIED, functools.partial(without, name=HEAD)),
    "tied-with-copy": (TIED, dict),
    "tied-with-other-head": (TIED, with_other_head),
    "experts": (WITH_EXPERTS, unpacked),
    "packed-experts": (WITH_EXPERTS, dict),
}


def vary(state: State, family: Family, rng: random.Random) -> State:
    """Returns the same model in one of the forms that trainers save."""
    if rng.random() < 0.5:
        state = unpacked(state)
    if family.config.tie_word_embeddings and rng.random() < 0.5:
        state = without(state, HEAD)
    if rng.random() < 0.2:
        state = {name: tensor.float() for name, tensor in state.items()}
    return dict(rng.sample(list(state.items()), len(state)))


def damage(state: State, kind: str, rng: random.Random) -> State:
    # By kind first, so that the many tensors of experts do not crowd out the others.
    pattern = rng.choice(sorted({re.sub(r"\d+", r"\\d+", name) for name in state}))
    name = rng.choice(sorted(name for name in state if re.fullmatch(pattern, name)))
    tensor = state[name]
    dimension = rng.randrange(tensor.ndim)
    match kind:
        case "missing":
            return without(state, name)
        case "several missing":
            return {other: kept for other, kept in state.items() if other != name and rng.random() < 0.9}
        case "renamed":
            names = [f"{name}_old", f"module.{name}", f"{name.rpartition('.')[0]}.extra.bias", name.replace("1", "9")]
            return without(state, name) | {rng.choice(names): tensor}
        case "reshaped":
            shapes = [tensor.transpose(0, -1), tensor.flatten(), tensor[None], torch.cat([tensor] * 2, dimension)]
            return state | {name: rng.choice(shapes)}
        case "cut short":
            size = tensor.shape[dimension]
            return state | {name: tensor.narrow(dimension, 0, rng.choice([1, size // 2, size - 1]))}
        case "other head":
            return with_other_head(state)
        case "both forms":
            return state | {other: -part for other, part in unpacked({name: tensor}).items()}
        case "quantized":
            return state | {name: tensor.to(torch.float8_e4m3fn)}
    return state


KINDS = ["missing", "several missing", "renamed", "reshaped", "cut short", "other head", "both forms", "quantized"]


def parameters(model: torch.nn.Module) -> State:
    named = model.named_parameters(remove_duplicate=False)
    # LoRA wraps layers.
    return {name.replace(".base_layer.", "."): parameter.detach().clone() for name, parameter in named}


def differences(found: State, expected: State) -> list[str]:
    assert found.keys() == expected.keys()
    return [name for name in found if not torch.equal(found[name], expected[name])]


def fresh_start(folder: Path) -> State:
    config = EngineArgs(str(folder), compilation_config={"custom_ops": ["none"]}, **OPTIONS).create_engine_config()
    with set_current_vllm_config(config):
        return parameters(get_model(vllm_config=config))


class Engine:
    """vLLM in this process."""

    def __init__(self, url: str, **options: Any) -> None:
        options |= OPTIONS
        self.llm = vllm.LLM(url, load_format="infinicache", compilation_config={"custom_ops": ["none"]}, **options)
        [self.worker] = self.llm.collective_rpc(lambda worker: worker)

    def parameters(self) -> State:
        return parameters(self.worker.get_model())

    def tokens(self) -> list[int]:
        sampling = vllm.SamplingParams(max_tokens=2, temperature=0, detokenize=False)
        [reply] = self.llm.generate({"prompt_token_ids": [1, 2, 3]}, sampling, use_tqdm=False)
        return list(reply.outputs[0].token_ids)

    def reload(self, path: str) -> None:
        self.llm.collective_rpc("reload_weights", kwargs={"weights_path": path})

    def close(self) -> None:
        # Otherwise its garbage collection would destroy the next engine's process groups.
        self.llm.llm_engine.engine_core.shutdown()


def upload(path: str, files: dict[str, bytes]) -> str:
    Client().put_many({f"{path}/{name}": data for name, data in files.items()})
    return f"s3://{path}"


@contextlib.contextmanager
def serving(path: str, files: dict[str, bytes], **options: Any) -> Iterator[Engine]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VLLM_ENABLE_V1_MULTIPROCESSING", "0")
        # New memory then holds NaN, which equals nothing.
        torch.use_deterministic_algorithms(True)
        try:
            with contextlib.closing(Engine(upload(f"{path}/base", files), **options)) as engine:
                yield engine
        finally:
            torch.use_deterministic_algorithms(False)


@pytest.mark.parametrize("model", MODELS)
def test_update_equals_a_fresh_start_or_keeps_the_old_step(path: str, tmp_path: Path, model: str) -> None:
    create_family, first_form = MODELS[model]
    family = create_family()
    outcomes: Counter[str] = Counter()
    with serving(path, family.files(first_form(family.state(-1)))) as engine:
        for seed in SEEDS:
            rng = random.Random(f"{model} {seed}")
            kind = rng.choice([*KINDS, "file cut short", "none", "none"])
            files = family.files(damage(vary(family.state(seed), family, rng), kind, rng), rng.randint(1, 3))
            if kind == "file cut short":
                shard = files["model-0.safetensors"]
                files["model-0.safetensors"] = shard[: rng.choice([0, 100, len(shard) // 2, len(shard) - 1])]
            folder = tmp_path / str(seed)
            _vllm_directory.write_files(folder, files)
            source = str(folder) if rng.random() < 0.2 else upload(f"{path}/{seed}", files)

            old_parameters = engine.parameters()
            old_tokens = engine.tokens()
            try:
                engine.reload(source)
            except RuntimeError as error:
                assert kind != "none", (seed, error)
                assert not differences(engine.parameters(), old_parameters), (seed, kind, error)
                assert engine.tokens() == old_tokens, (seed, kind, error)
                outcomes["refused"] += 1
            else:
                assert not differences(engine.parameters(), fresh_start(folder)), (seed, kind)
                outcomes["undamaged" if kind == "none" else "harmless damage"] += 1
            Client().delete_many(f"{path}/{seed}/{name}" for name in files)
    print(model, dict(outcomes))


def test_saved_step_of_a_tied_model_whose_first_checkpoint_has_a_head(path: str) -> None:
    family = TIED()
    with serving(path, family.files(family.state(0))) as engine:
        trained = family.state(1)
        save(f"{path}/1", trained, keep=1)
        engine.reload(f"infinicache://{path}/1")
        assert torch.equal(engine.parameters()[HEAD], trained[HEAD])


def test_layers_that_lora_wraps_are_checked(path: str, tmp_path: Path) -> None:
    family = DENSE()
    with serving(path, family.files(with_ignored_tensor(family.state(0))), enable_lora=True) as engine:
        _vllm_directory.write_files(tmp_path / "1", files := family.files(family.state(1)))
        engine.reload(upload(f"{path}/1", files))
        updated = engine.parameters()
        step = upload(f"{path}/2", family.files(without(family.state(2), "model.layers.0.mlp.up_proj.weight")))
        with pytest.raises(RuntimeError, match="keeps its weights.*values of model.layers.0.mlp.gate_up_proj"):
            engine.reload(step)
        assert not differences(engine.parameters(), updated)
        expected = fresh_start(tmp_path / "1")
        assert not differences({name: updated[name] for name in expected}, expected)


def test_model_whose_writes_a_reload_would_lose_is_refused(path: str) -> None:
    family = Family("GptOss", "gpt_oss", num_local_experts=4, num_experts_per_tok=2)
    with serving(path, family.files(family.state(0))) as engine:
        before = engine.parameters()
        with pytest.raises(RuntimeError, match="keeps its weights.*8 parameters would keep their old values"):
            engine.reload(upload(f"{path}/1", family.files(family.state(1))))
        assert not differences(engine.parameters(), before)


def test_model_that_derives_tensors_only_at_its_start_is_refused(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def derive(model: Any) -> None:
        model.transposed_head = model.lm_head.weight.T.clone()

    family = DENSE()
    monkeypatch.setattr(Qwen2ForCausalLM, "process_weights_after_loading", derive, raising=False)
    with serving(path, family.files(family.state(0))) as engine:
        assert hasattr(engine.worker.get_model(), "transposed_head")
        with pytest.raises(RuntimeError, match="keeps its weights.*would not repeat process_weights_after_loading"):
            engine.reload(upload(f"{path}/1", family.files(family.state(1))))


def test_router_that_vllm_fuses_only_once_is_refused(path: str) -> None:
    family = WITH_EXPERTS()
    with serving(path, family.files(family.state(0))) as engine:
        before = engine.parameters()
        # vLLM sets this only on ROCm.
        engine.worker.get_model().model.layers[1].mlp.experts._fse_fuse_gate = True
        with pytest.raises(RuntimeError, match="keeps its weights.*MoERunner in model.layers.1.mlp.experts"):
            engine.reload(upload(f"{path}/1", family.files(family.state(1))))
        assert not differences(engine.parameters(), before)


def test_step_that_changes_a_fixed_scale_fails(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def read_scale(layer: Any, _dtype: object) -> None:
        layer._k_scale_float = scale

    family = DENSE()
    with serving(path, family.files(family.state(0))) as engine:
        # FlashInfer and quantized KV caches need a GPU.
        attention = engine.worker.get_model().model.layers[0].self_attn.attn
        attention.gpu_impl = type("FlashInferImpl", (), {"bmm1_scale": None, "kv_cache_dtype": "fp8"})()
        monkeypatch.setattr(type(attention), "process_weights_after_loading", read_scale)
        step = upload(f"{path}/1", family.files(family.state(1)))
        scale = 0.5
        with pytest.raises(RuntimeError, match="incomplete.*attn._k_scale_float from 1.0 to 0.5"):
            engine.reload(step)
        scale = 1.0
        engine.reload(step)
        assert engine.tokens()


def test_refusal_names_the_fault_and_ends_an_engine_that_may_have_slept(path: str) -> None:
    family = DENSE()
    with serving(path, family.files(family.state(0))) as engine:
        step = upload(f"{path}/1", family.files(without(family.state(1), "model.layers.1.self_attn.k_proj.weight")))
        fault = "only 24576 of the 32768 values of model.layers.1.self_attn.qkv_proj.weight"
        with pytest.raises(RuntimeError, match=f"keeps its weights.*{fault}"):
            engine.reload(step)

        engine.worker.parallel_config.enable_eplb = True
        with pytest.raises(RuntimeError, match="keeps its weights.*--enable-eplb"):
            engine.reload(f"infinicache://{path}/base")
        engine.worker.parallel_config.enable_eplb = False

        prefetch = engine.worker.vllm_config.offload_config.prefetch
        prefetch.offload_group_size = 2
        with pytest.raises(RuntimeError, match="keeps its weights.*--offload-group-size"):
            engine.reload(f"infinicache://{path}/base")
        prefetch.offload_group_size = 0

        engine.worker.model_config.enable_sleep_mode = True
        with pytest.raises(RuntimeError, match=f"incomplete.*{fault}"):
            engine.reload(step)
        with pytest.raises(RuntimeError, match="incomplete"):
            engine.tokens()
