"""The guide's programs, unchanged, load real models from a fetched directory."""

import json
import os
from pathlib import Path
from typing import Any

import diffusers
import gguf
import pytest
import safetensors.torch as reference
import sentence_transformers
import transformers
from harness import CHAT_MODEL, recipe
from mirrored import Mirror
from samples import assert_same, contents

from infinicache import Client
from infinicache.transformers import from_pretrained

DOWNLOADS = CHAT_MODEL.parent


def run_guide(heading: str) -> dict[str, Any]:
    variables: dict[str, Any] = {}
    exec(recipe("directories", heading), variables)
    return variables


def test_diffusers(mirror: Mirror) -> None:
    mirror.hub.add("google/ddpm-cifar10-32", contents(DOWNLOADS / "diffusion"))
    found = run_guide("diffusers")
    assert not os.path.exists(found["folder"])
    expected = diffusers.DiffusionPipeline.from_pretrained(DOWNLOADS / "diffusion")
    assert_same(found["pipeline"].unet.state_dict(), expected.unet.state_dict())
    pipeline, _ = from_pretrained("hf://google/ddpm-cifar10-32", diffusers.DiffusionPipeline)
    assert_same(pipeline.unet.state_dict(), expected.unet.state_dict())


def test_sentence_transformers(mirror: Mirror) -> None:
    mirror.hub.add("sentence-transformers/all-MiniLM-L6-v2", contents(DOWNLOADS / "embedding"))
    expected = sentence_transformers.SentenceTransformer(str(DOWNLOADS / "embedding"))
    assert (run_guide("sentence-transformers")["model"].encode("A cache") == expected.encode("A cache")).all()


@pytest.fixture(scope="module")
def converted(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    """The chat model in llama.cpp's format."""
    file = tmp_path_factory.mktemp("gguf") / "model.gguf"
    config = transformers.AutoConfig.from_pretrained(CHAT_MODEL)
    writer = gguf.GGUFWriter(file, "llama")
    writer.add_name("smollm")
    writer.add_context_length(256)
    writer.add_vocab_size(config.vocab_size)
    writer.add_embedding_length(config.hidden_size)
    writer.add_feed_forward_length(config.intermediate_size)
    writer.add_block_count(config.num_hidden_layers)
    writer.add_head_count(config.num_attention_heads)
    writer.add_head_count_kv(config.num_key_value_heads)
    writer.add_layer_norm_rms_eps(config.rms_norm_eps)
    writer.add_rope_freq_base(config.rope_parameters["rope_theta"])
    tokenizer = json.loads((CHAT_MODEL / "tokenizer.json").read_text())["model"]
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(sorted(tokenizer["vocab"], key=tokenizer["vocab"].get))
    writer.add_token_types([gguf.TokenType.NORMAL] * config.vocab_size)
    writer.add_token_merges(tokenizer["merges"])
    writer.add_bos_token_id(config.bos_token_id)
    writer.add_eos_token_id(config.eos_token_id)
    writer.add_add_bos_token(False)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config.num_hidden_layers)
    for name, tensor in reference.load_file(CHAT_MODEL / "model.safetensors").items():
        if "q_proj" in name or "k_proj" in name:
            # llama.cpp rotates neighbouring dimensions, and transformers the two halves of a head.
            tensor = tensor.view(-1, 2, config.head_dim // 2, config.hidden_size).transpose(1, 2).reshape(tensor.shape)
        values = tensor.half() if tensor.dim() > 1 else tensor.float()
        writer.add_tensor(names.get_name(name, (".weight",)), values.numpy())
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return file.read_bytes()


def test_llama_cpp(mirror: Mirror, converted: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"smollm2-360m-instruct-q8_0.gguf": converted, "other.gguf": b"not selected"}
    mirror.hub.add("HuggingFaceTB/SmolLM2-360M-Instruct-GGUF", files)
    monkeypatch.setenv("PATH", str(DOWNLOADS / "llama/bin"), prepend=":")
    monkeypatch.chdir(tmp_path)
    assert b"is Paris" in (text := run_guide("llama.cpp")["text"])
    in_memory: dict[str, Any] = {}
    exec(recipe("directories", "llama.cpp").replace('"models/smol", ', ""), in_memory)
    assert in_memory["text"] == text and not in_memory["folder"].startswith(str(tmp_path))


def test_transformers_loads_gguf(client: Client, converted: bytes, path: str, tmp_path: Path) -> None:
    client.put_many({f"{path}/model.gguf": converted, f"{path}/other.gguf": b"not opened"})
    (tmp_path / "model.gguf").write_bytes(converted)
    auto = transformers.AutoModelForCausalLM
    model, tokenizer = from_pretrained(path, auto, gguf_file="model.gguf")
    assert_same(model.state_dict(), auto.from_pretrained(tmp_path, gguf_file="model.gguf").state_dict())
    assert tokenizer.tokenize("The capital") == ["The", "Ġcapital"]
