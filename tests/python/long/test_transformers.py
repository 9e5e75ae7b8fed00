"""Loading and saving with the real transformers."""

import gc
import json
from pathlib import Path
from typing import Any

import peft
import pytest
import safetensors.torch as reference
import tokenizers
import torch
import torch.distributed as dist
import transformers
from harness import CHAT_MODEL, MIB, Cache, chat_model, recipe
from mirrored import Mirror
from ranks import job, wait
from samples import assert_same, contents
from torch.distributed.fsdp import fully_shard

from infinicache import Client, fetch_directory
from infinicache._source import Source
from infinicache.safetensors import load
from infinicache.transformers import from_pretrained, save_pretrained

pytestmark = pytest.mark.usefixtures("patient_saves")
SIZES = {"vocab_size": 32, "hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1}
HEADS = {"num_attention_heads": 2, "num_key_value_heads": 2}


def tiny_model() -> Any:
    torch.manual_seed(0)
    return transformers.LlamaForCausalLM(transformers.LlamaConfig(**SIZES, **HEADS, attention_dropout=0.5))


def test_guide_loads_a_real_model_from_both_sources(mirror: Mirror) -> None:
    mirror.hub.add("HuggingFaceTB/SmolLM2-135M-Instruct", chat_model())
    variables: dict[str, Any] = {}
    exec(recipe("frameworks", "transformers"), variables)
    expected = transformers.AutoModelForCausalLM.from_pretrained(CHAT_MODEL)
    chat = [{"role": "user", "content": "Hello, world"}]
    tokens = transformers.AutoTokenizer.from_pretrained(CHAT_MODEL).apply_chat_template(chat)
    for model, tokenizer in (variables["model"], variables["tokenizer"]), from_pretrained("scratch/smol"):
        assert_same(model.state_dict(), expected.state_dict())
        assert model.lm_head.weight is model.model.embed_tokens.weight
        assert model.generation_config == expected.generation_config
        assert tokenizer.apply_chat_template(chat) == tokens
        assert model.name_or_path == model.config.name_or_path == tokenizer.name_or_path
    assert variables["model"].name_or_path == "HuggingFaceTB/SmolLM2-135M-Instruct"


def test_class_and_options(path: str) -> None:
    save_pretrained(path, tiny_model())
    auto = transformers.AutoModelForSequenceClassification
    model, tokenizer = from_pretrained(path, auto, num_labels=5, dtype=torch.float16, attn_implementation="eager")
    assert (model.score.weight.shape, model.config._attn_implementation, tokenizer) == ((5, 8), "eager", None)
    assert_same(model.model.state_dict(), tiny_model().half().model.state_dict())
    with pytest.raises(TypeError, match="@REVISION"):
        from_pretrained(path, revision="other")


def test_code_of_a_model_runs_only_if_it_is_trusted(client: Client, path: str) -> None:
    save_pretrained(path, tiny_model())
    config = json.loads(client.get(f"{path}/config.json"))
    config |= {"architectures": ["Own"], "auto_map": {"AutoModelForCausalLM": "own.Own"}}
    code = b"import transformers\nclass Own(transformers.LlamaForCausalLM): pass\n"
    client.put_many({f"{path}/config.json": json.dumps(config).encode(), f"{path}/own.py": code})
    assert type(from_pretrained(path, trust_remote_code=True)[0]).__name__ == "Own"
    assert type(from_pretrained(path, transformers.AutoModelForCausalLM)[0]) is transformers.LlamaForCausalLM
    with pytest.raises(ValueError, match="unknown architecture"):
        from_pretrained(path)


@pytest.mark.parametrize("kind", ["mixtral", "bert"])
def test_same_tensors_as_the_own_save_of_transformers(path: str, tmp_path: Path, kind: str) -> None:
    auto = transformers.AutoModelForCausalLM if kind == "mixtral" else transformers.AutoModelForMaskedLM
    (model := auto.from_config(transformers.AutoConfig.for_model(kind, **SIZES, **HEADS))).save_pretrained(tmp_path)
    save_pretrained(path, model)
    assert_same(load(path), reference.load_file(tmp_path / "model.safetensors"))
    assert_same(from_pretrained(path)[0].state_dict(), model.state_dict())


def upload(folder: Path, path: str) -> None:
    Client().put_many({f"{path}/{name}": data for name, data in contents(folder).items()})


def edit(file: Path, **fields: Any) -> None:
    changed = json.loads(file.read_text()) | fields
    file.write_text(json.dumps({name: value for name, value in changed.items() if value is not None}))


def with_adapter(model: Any) -> Any:
    return peft.get_peft_model(model, peft.LoraConfig(target_modules=["q_proj"], init_lora_weights=False))


def assert_equal_models(found: Any, expected: Any) -> None:
    assert type(found).__name__ == type(expected).__name__
    assert_same(found.state_dict(), expected.state_dict())
    assert found.config.to_diff_dict() == expected.config.to_diff_dict()
    assert getattr(found, "generation_config", None) == getattr(expected, "generation_config", None)


@pytest.fixture
def fetched(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The name of each file that is fetched."""
    names: list[str] = []
    fill = Source.fill

    def record(source: Source, files: Any, folder: str) -> None:
        names.extend(file["name"] for file in files)
        fill(source, files, folder)

    monkeypatch.setattr(Source, "fill", record)
    return names


@pytest.mark.parametrize(
    ("options", "weights"),
    [
        ({}, "model.safetensors"),
        (dict.fromkeys(["config", "generation_config", "gguf_file", "token", "variant"]), "model.safetensors"),
        ({"use_safetensors": False}, "pytorch_model.bin"),
        ({"variant": "ema"}, "model.ema-*"),
        ({"subfolder": "other"}, "other/model.safetensors"),
        ({"subfolder": "named"}, "named/weights.safetensors"),
        ({"device_map": {"model": "disk", "lm_head": "cpu"}}, "model.safetensors"),
    ],
)
def test_transformers_chooses_the_files(path: str, tmp_path: Path, fetched: Any, options: Any, weights: str) -> None:
    model = tiny_model()
    model.generation_config.eos_token_id = [2, 9]

    def changed() -> Any:
        model.lm_head.weight.data += 1
        return model

    changed().save_pretrained(tmp_path)
    changed().save_pretrained(tmp_path, variant="ema", max_shard_size="1KB")
    torch.save(changed().state_dict(), tmp_path / "pytorch_model.bin")
    for subfolder in "other", "named":
        changed().save_pretrained(tmp_path / subfolder)
    reference.save_file(changed().state_dict(), tmp_path / "named/weights.safetensors")
    edit(tmp_path / "named/config.json", transformers_weights="weights.safetensors")
    for name in "LICENSE.txt", "predictions.json", "vocab_notes.txt", "optimizer.pt":
        (tmp_path / name).write_text("unrelated")
    upload(tmp_path, path)
    Client().put(f"{path}/../outside", b"")

    found, tokenizer = from_pretrained(path, **options)
    expected = transformers.LlamaForCausalLM.from_pretrained(tmp_path, **options)
    gc.collect()
    words = torch.tensor([[3, 4, 5]])
    assert torch.equal(found(words).logits, expected(words).logits)
    assert found.generation_config.eos_token_id == [2, 9] and tokenizer is None
    others = [name for name in fetched if not name.endswith("config.json") and ".index." not in name]
    assert sorted(others) == sorted(file.relative_to(tmp_path).as_posix() for file in tmp_path.glob(weights))


def test_discarded_round_changes_no_new_layer(path: str, tmp_path: Path, monkeypatch: Any) -> None:
    tiny_model().save_pretrained(tmp_path)
    upload(tmp_path, path)
    # Without guesses, the last round is discarded only after the new head has got its values.
    monkeypatch.setattr("infinicache._pretrained_loader.Load._fetch", lambda *_: None)
    kind = transformers.LlamaForCausalLM
    options: dict[str, Any] = {"vocab_size": 40, "ignore_mismatched_sizes": True}
    torch.manual_seed(1)
    expected = kind.from_pretrained(tmp_path, **options)
    torch.manual_seed(1)
    assert_equal_models(from_pretrained(path, kind, **options)[0], expected)


def test_part_of_a_composite_model_and_mixed_dtypes(path: str, tmp_path: Path) -> None:
    vision = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2, "image_size": 8, "patch_size": 4}
    config = transformers.CLIPConfig(text_config=SIZES | HEADS, vision_config=vision)
    transformers.CLIPModel(config).save_pretrained(tmp_path / "clip")
    (model := tiny_model().bfloat16()).save_pretrained(tmp_path / "mixed")
    edit(tmp_path / "mixed/config.json", dtype=None)
    mixed = {name: tensor.float() if "norm" in name else tensor for name, tensor in model.state_dict().items()}
    reference.save_file(mixed, tmp_path / "mixed/model.safetensors")
    upload(tmp_path, path)
    for name, kind in ("clip", transformers.CLIPTextModel), ("mixed", transformers.AutoModelForCausalLM):
        assert_equal_models(from_pretrained(f"{path}/{name}", kind)[0], kind.from_pretrained(tmp_path / name))


def test_adapters(path: str, tmp_path: Path) -> None:
    auto = transformers.AutoModelForCausalLM
    tiny_model().save_pretrained(tmp_path / "base")
    (tuned := with_adapter(auto.from_pretrained(tmp_path / "base"))).save_pretrained(tmp_path / "alone")
    for _ in range(2):
        save_pretrained(f"{path}/alone", tuned)
    assert contents(fetch_directory(f"{path}/alone")) == contents(tmp_path / "alone")
    expected = auto.from_pretrained(tmp_path / "alone")
    assert_equal_models(from_pretrained(f"{path}/alone", auto)[0], expected)
    with pytest.raises(FileNotFoundError, match="adapter.*model_class"):
        from_pretrained(f"{path}/alone")

    for model in tiny_model(), tuned:
        save_pretrained(f"{path}/both", model)
    assert_same((both := from_pretrained(f"{path}/both")[0]).state_dict(), expected.state_dict())
    assert both.peft_config["default"].base_model_name_or_path in (str(tmp_path / "base"), both.name_or_path)
    with pytest.raises(ValueError, match="is an adapter"):
        from_pretrained(f"{path}/both/adapter_model.safetensors")

    Client().put(f"{path}/alone/config.json", (tmp_path / "base/config.json").read_bytes())
    with pytest.raises(OSError, match=f"no file named model.safetensors.*{path}/alone.*has an adapter"):
        from_pretrained(f"{path}/alone")


def test_adapter_of_a_base_in_a_bucket(path: str) -> None:
    save_pretrained(f"{path}/base", tiny_model())
    save_pretrained(f"{path}/tuned", tuned := with_adapter(from_pretrained(f"{path}/base")[0]).eval())
    words = torch.tensor([[3, 4, 5]])
    assert torch.equal(from_pretrained(f"{path}/tuned")[0](words).logits, tuned(words).logits)
    (resized := from_pretrained(f"{path}/base")[0]).resize_token_embeddings(40)
    save_pretrained(f"{path}/resized", with_adapter(resized))
    assert load(f"{path}/resized")["base_model.model.model.embed_tokens.weight"].shape == (40, 8)


def test_adapter_remembers_the_file_of_its_base(path: str, tmp_path: Path) -> None:
    (model := tiny_model()).save_pretrained(tmp_path)
    other = {name: tensor + 1 for name, tensor in model.state_dict().items()}
    reference.save_file(other, tmp_path / "other.safetensors")
    upload(tmp_path, f"{path}/base")
    save_pretrained(f"{path}/tuned", with_adapter(from_pretrained(f"{path}/base/other.safetensors")[0]))
    assert torch.equal(from_pretrained(f"{path}/tuned")[0].model.norm.weight, other["model.norm.weight"])
    (resized := from_pretrained(f"{path}/base/other.safetensors")[0]).resize_token_embeddings(40)
    save_pretrained(f"{path}/resized", with_adapter(resized))
    assert load(f"{path}/resized")["base_model.model.model.embed_tokens.weight"].shape == (40, 8)


def test_tokenizer_of_an_adapter_gets_no_template_from_the_base(path: str) -> None:
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({"?": 0}, unk_token="?"))
    plain = transformers.PreTrainedTokenizerFast(tokenizer_object=words)
    chat = transformers.PreTrainedTokenizerFast(tokenizer_object=words, chat_template="template")
    save_pretrained(f"{path}/base", tiny_model(), chat)
    tuned = with_adapter(from_pretrained(f"{path}/base")[0])
    for name, tokenizer, template in ("own", plain, None), ("none", None, "template"):
        save_pretrained(f"{path}/{name}", tuned, tokenizer)
        assert from_pretrained(f"{path}/{name}")[1].chat_template == template


def test_save_without_a_tokenizer_keeps_the_stored_one(path: str) -> None:
    save_pretrained(path, tiny_model(), transformers.AutoTokenizer.from_pretrained(CHAT_MODEL))
    save_pretrained(path, tiny_model().half())
    model, tokenizer = from_pretrained(path)
    assert model.dtype == torch.float16 and tokenizer.chat_template


def test_weights_under_another_name(path: str, tmp_path: Path) -> None:
    (model := tiny_model()).save_pretrained(tmp_path)
    (tmp_path / "model.safetensors").rename(tmp_path / "mine.safetensors")
    upload(tmp_path, path)
    assert_same(from_pretrained(path)[0].state_dict(), model.state_dict())
    Client().put(f"{path}/model.safetensors", reference.save({"other": torch.ones(1)}))
    assert_same(from_pretrained(f"{path}/mine.safetensors")[0].state_dict(), model.state_dict())
    with pytest.raises(ValueError, match="does not have the weights of a LlamaForCausalLM"):
        from_pretrained(f"{path}/model.safetensors")
    with pytest.raises(ValueError, match="not an index"):
        from_pretrained(f"{path}/config.json")


def test_saved_model_has_its_code(path: str, tmp_path: Path) -> None:
    tiny_model().save_pretrained(tmp_path)
    classes = {"AutoConfig": "settings.OwnConfig", "AutoModelForCausalLM": "layers.Own"}
    edit(tmp_path / "config.json", model_type="own", architectures=["Own"], auto_map=classes)
    code = "from transformers import LlamaConfig\nclass OwnConfig(LlamaConfig):\n    model_type = 'own'\n"
    (tmp_path / "settings.py").write_text(code)
    code = "from transformers import LlamaForCausalLM\nfrom .settings import OwnConfig\n"
    (tmp_path / "layers.py").write_text(f"{code}class Own(LlamaForCausalLM):\n    config_class = OwnConfig\n")
    upload(tmp_path, f"{path}/first")
    save_pretrained(f"{path}/second", model := from_pretrained(f"{path}/first", trust_remote_code=True)[0])
    assert_equal_models(from_pretrained(f"{path}/second", trust_remote_code=True)[0], model)
    with pytest.raises(ValueError, match="trust_remote_code=True"):
        from_pretrained(f"{path}/second")


def test_two_models_run_their_own_code(path: str, tmp_path: Path) -> None:
    tiny_model().save_pretrained(tmp_path)
    classes = {"AutoConfig": "settings.OwnConfig", "AutoModelForCausalLM": "layers.Own"}
    edit(tmp_path / "config.json", model_type="own", architectures=["Own"], auto_map=classes)
    code = "from transformers import LlamaConfig\nclass OwnConfig(LlamaConfig):\n    model_type = 'own'\n"
    (tmp_path / "settings.py").write_text(code)
    code = "from transformers import LlamaForCausalLM\nfrom .settings import OwnConfig\n"
    code += "class Own(LlamaForCausalLM):\n    config_class = OwnConfig\n"
    for release in 1, 2:
        (tmp_path / "layers.py").write_text(f"{code}    release = {release}\n")
        upload(tmp_path, f"{path}/{release}/final")
        assert from_pretrained(f"{path}/{release}/final", trust_remote_code=True)[0].release == release


def test_quantized_model(path: str, tmp_path: Path) -> None:
    sizes = SIZES | {"hidden_size": 32, "intermediate_size": 32}
    model = transformers.LlamaForCausalLM(transformers.LlamaConfig(**sizes, **HEADS))
    model.config.quantization_config = {"quant_method": "bitnet"}
    tensors = model.state_dict()
    for name in [name for name in tensors if name.endswith("proj.weight")]:
        tensors[name] = torch.randint(0, 3, (8, 32), dtype=torch.uint8)
        tensors[f"{name}_scale"] = torch.rand(1)
    model.save_pretrained(tmp_path, state_dict=tensors)
    upload(tmp_path, f"{path}/first")
    expected = transformers.AutoModelForCausalLM.from_pretrained(tmp_path)
    assert expected.is_quantized
    save_pretrained(f"{path}/second", from_pretrained(f"{path}/first")[0])
    assert_same(from_pretrained(f"{path}/second")[0].state_dict(), expected.state_dict())


def test_processor(path: str, fetched: list[str]) -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(CHAT_MODEL)
    processor = transformers.Wav2Vec2Processor(transformers.Wav2Vec2FeatureExtractor(sampling_rate=123), tokenizer)
    save_pretrained(path, tiny_model(), processor)
    found = from_pretrained(path, transformers.AutoProcessor)[0]
    assert (type(found), found.feature_extractor.sampling_rate) == (type(processor), 123)
    assert not [name for name in fetched if name.endswith(".safetensors")]


def test_wrappers_and_shared_layers(path: str) -> None:
    model = tiny_model()
    save_pretrained(path, torch.compile(model, backend="eager"))
    with pytest.raises(TypeError, match="DataParallel.*pass its module"):
        save_pretrained(path, torch.nn.DataParallel(model))
    shared = tiny_model()
    shared.model.layers[0].mlp.up_proj = shared.model.layers[0].mlp.gate_proj
    with pytest.raises(RuntimeError, match="shared tensors"):
        save_pretrained(path, shared)
    assert_same(from_pretrained(path)[0].state_dict(), model.state_dict())


def test_unrelated_file_stops_no_load_while_the_hub_is_down(mirror: Mirror, tmp_path: Path) -> None:
    (model := tiny_model()).save_pretrained(tmp_path)
    mirror.hub.add("acme/licensed", contents(tmp_path) | {"LICENSE.txt": b"text"}).commit({}, "empty")
    with pytest.raises(FileNotFoundError):
        from_pretrained("hf://acme/licensed", revision="empty")
    patterns = [f"hf://acme/licensed/*.{end}" for end in ("json", "safetensors")]
    mirror.cache.run("warm", "--mirror-url", mirror.url, *patterns)
    with mirror.hub.down():
        assert_same(from_pretrained("hf://acme/licensed")[0].state_dict(), model.state_dict())


def load_and_save_in_ranks(path: str, client: Client) -> None:
    dist.init_process_group("gloo")
    group = dist.group.WORLD
    model, _ = from_pretrained(f"{path}/first", group=group, client=client)
    # Any rank may save by itself.
    save_pretrained(f"{path}/rank-{dist.get_rank()}", tiny_model(), client=client)
    mlp = model.model.layers[0].mlp
    mlp.up_proj = mlp.gate_proj
    expected = {name: tensor.clone() for name, tensor in model.state_dict().items()}
    fully_shard(model, mesh=dist.init_device_mesh("cpu", (3,)))
    save_pretrained(f"{path}/second", model, group=group, client=client)
    assert "lm_head.weight" not in load(f"{path}/second", select=lambda *_: slice(0), client=client)
    assert_same(from_pretrained(f"{path}/second", group=group, client=client)[0].state_dict(), expected)
    assert_same(load(f"{path}/rank-{dist.get_rank()}", client=client), tiny_model().state_dict())
    model.extra = torch.nn.Linear(1, 1)
    with pytest.raises((ValueError, RuntimeError), match="a load would not restore extra"):
        save_pretrained(f"{path}/third", model, group=group, client=client)


def test_ranks_share_a_load_and_save_a_sharded_model(own_cache: Cache, path: str) -> None:
    config = transformers.LlamaConfig(**SIZES | {"vocab_size": MIB}, **HEADS, tie_word_embeddings=True)
    save_pretrained(f"{path}/first", transformers.LlamaForCausalLM(config), client=own_cache.client())
    with job(3, load_and_save_in_ranks, path, own_cache.client()) as ranks:
        wait(ranks)
    # Two loads of 32 MiB. Hedged reads add up to half on a busy machine.
    assert own_cache.sent_by_nodes() < 1.7 * 64 * MIB
