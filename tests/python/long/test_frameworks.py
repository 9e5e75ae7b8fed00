"""The package with the real transformers, diffusers, PEFT and Lightning, and a recipe with an older streamer."""

import json
from pathlib import Path
from typing import Any

import diffusers
import lightning
import peft
import pytest
import safetensors.torch as reference
import torch
import transformers
from harness import MIB, Minio, recipe
from lightning.pytorch.demos.boring_classes import BoringModel
from lightning.pytorch.loggers import CSVLogger, TensorBoardLogger
from samples import assert_same

from infinicache import Client
from infinicache.fsspec import FileSystem
from infinicache.safetensors import iterate, load, save

SINGLE, SHARDED = "1GB", "2KB"


def new_model(library: str) -> Any:
    if library == "diffusers":
        return diffusers.AutoencoderKL(block_out_channels=(4,), norm_num_groups=2)
    sizes = {"vocab_size": 16, "hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2}
    return transformers.LlamaForCausalLM(transformers.LlamaConfig(num_hidden_layers=2, **sizes))


def upload(folder: Path, path: str) -> None:
    Client().put_many({f"{path}/{file.name}": file.read_bytes() for file in folder.iterdir()})


@pytest.mark.parametrize("library", ["transformers", "diffusers"])
@pytest.mark.parametrize("size", [SINGLE, SHARDED])
def test_variants(tmp_path: Path, path: str, library: str, size: str) -> None:
    for variant in None, "ema":
        (model := new_model(library)).save_pretrained(tmp_path, variant=variant, max_shard_size=size)
    upload(tmp_path, path)
    for variant in None, "ema":
        assert_same(load(path, variant=variant), model.from_pretrained(tmp_path, variant=variant).state_dict())


@pytest.mark.parametrize("library", ["transformers", "diffusers"])
@pytest.mark.parametrize("sizes", [(SINGLE, SHARDED), (SHARDED, SINGLE), (SHARDED, "4KB")])
def test_second_save_never_gives_the_first(tmp_path: Path, path: str, library: str, sizes: tuple[str, str]) -> None:
    for size in sizes:
        (model := new_model(library)).save_pretrained(tmp_path, max_shard_size=size)
        upload(tmp_path, path)
    if SINGLE in sizes:
        with pytest.raises(ValueError, match="ambiguous"):
            load(path)
    else:
        assert_same(load(path), model.state_dict())


@pytest.mark.parametrize("is_tied", [False, True])
def test_transformers_loads_a_saved_model(tmp_path: Path, path: str, is_tied: bool, capsys: Any) -> None:
    config = new_model("transformers").config
    config.tie_word_embeddings = is_tied
    model = transformers.LlamaForCausalLM(config)
    save(path, model.state_dict(), files={"config.json": config.to_json_string().encode()})
    assert ("lm_head.weight" in dict(iterate(path, progress=True))) != is_tied
    assert "100%" in capsys.readouterr().err
    FileSystem().get(f"{path}/*", f"{tmp_path}/")
    assert_same(transformers.AutoModelForCausalLM.from_pretrained(tmp_path).state_dict(), model.state_dict())


@pytest.mark.parametrize("change", ["stale index", "unlisted tensor", "configured name"])
def test_same_choice_as_transformers(tmp_path: Path, path: str, change: str) -> None:
    (model := new_model("transformers")).save_pretrained(tmp_path, max_shard_size=SHARDED)
    if change == "stale index":
        new_model("transformers").save_pretrained(tmp_path)
    elif change == "unlisted tensor":
        index = json.loads((file := tmp_path / "model.safetensors.index.json").read_text())
        del index["weight_map"]["model.embed_tokens.weight"]
        file.write_text(json.dumps(index))
    else:
        reference.save_file(new_model("transformers").state_dict(), tmp_path / "other.safetensors")
        config = json.loads((file := tmp_path / "config.json").read_text())
        file.write_text(json.dumps(config | {"transformers_weights": "other.safetensors"}))
    upload(tmp_path, path)
    assert_same(load(path), model.from_pretrained(tmp_path).state_dict())


def test_adapter(tmp_path: Path, path: str) -> None:
    peft.get_peft_model(new_model("transformers"), peft.LoraConfig()).save_pretrained(tmp_path)
    upload(tmp_path, path)
    assert_same(load(path), peft.load_peft_weights(str(tmp_path)))
    new_model("transformers").save_pretrained(tmp_path)
    upload(tmp_path, path)
    with pytest.raises(ValueError, match="ambiguous.*adapter_model"):
        load(path)


def test_loggers_of_lightning(path: str) -> None:
    class Logging(BoringModel):
        def on_train_batch_end(self, *_: Any) -> None:
            self.log("figure", 1.0)

    root = f"infinicache://ckpt/{path}"
    loggers = [CSVLogger(root, "csv", flush_logs_every_n_steps=1), TensorBoardLogger(root, "board")]
    lightning.Trainer(default_root_dir=root, logger=loggers, max_steps=3, log_every_n_steps=1).fit(Logging())
    fs = FileSystem()
    assert len(fs.cat(f"{root}/csv/version_0/metrics.csv").splitlines()) == 4
    assert b"".join(fs.cat(f"{root}/board/*/events.*").values()).count(b"figure") == 3
    assert fs.glob(f"{root}/**/*.ckpt")


def test_lightning_resumes_from_the_path_of_its_last_checkpoint(path: str) -> None:
    def fit(epochs: int, start: str | None) -> int:
        model = BoringModel()
        steps = []
        model.on_train_batch_end = lambda *_: steps.append(1)  # type: ignore[method-assign]
        callback = lightning.pytorch.callbacks.ModelCheckpoint(root, save_last=True)
        trainer = lightning.Trainer(callbacks=callback, logger=False, max_epochs=epochs, limit_train_batches=1)
        trainer.fit(model, ckpt_path=start)
        return len(steps)

    root = f"infinicache://ckpt/{path}"
    assert fit(2, None) == 2 and fit(3, f"{root}/last.ckpt") == 1
    # It looks for the listed names without their protocol, on the local disk. Once that changes, so does the guide.
    with pytest.warns(UserWarning, match="no last checkpoint"):
        assert fit(3, "last") == 3


def test_streamer_recipe_with_a_model_beyond_its_buffer(origin: Minio, monkeypatch: pytest.MonkeyPatch) -> None:
    weights = {str(number): torch.rand(MIB // 4) for number in range(30)}
    Client(origin.url).put("origin/models/resnet18/model.safetensors", reference.save(weights))
    monkeypatch.setenv("RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING", "0")
    monkeypatch.setenv("RUNAI_STREAMER_MEMORY_LIMIT", str(16 * MIB))
    variables: dict[str, Any] = {}
    exec(recipe("s3", "Model weights"), variables)
    assert_same(variables["weights"], weights)
