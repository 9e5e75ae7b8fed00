"""Loading, saving and training with the real transformers."""

import functools
import json
import os
from pathlib import Path
from typing import Any

import pytest
import safetensors.torch as reference
import torch
import torch.distributed as dist
import transformers
from harness import CHAT_MODEL, chat_model, recipe
from mirrored import Mirror
from ranks import job, wait
from samples import assert_same

from infinicache import Client
from infinicache.safetensors import load
from infinicache.transformers import CheckpointCallback, from_pretrained, save_pretrained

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


def training(folder: Path, steps: int, **options: Any) -> dict[str, Any]:
    options |= {"max_steps": steps, "save_steps": 1, "per_device_train_batch_size": 2, "use_cpu": True}
    arguments = transformers.TrainingArguments(str(folder), lr_scheduler_type="constant", report_to=[], **options)
    data = [{"input_ids": [number, 1, 2], "labels": [number, 1, 2]} for number in range(32)]
    return {"model": tiny_model(), "arguments": arguments, "data": data}


def train(path: str, folder: Path, steps: int) -> Any:
    variables = training(folder, steps, save_total_limit=2)
    exec(recipe("frameworks", "Trainer").replace("ckpt/run-1", path), variables)
    return variables


def steps_in(path: str) -> set[str]:
    return {prefix.split("/")[-2] for prefix in Client().list_page(f"{path}/", delimiter="/").prefixes}


def interrupt_and_resume(path: str, folder: Path, size: int) -> None:
    rank = 0
    pytest.MonkeyPatch().setattr("infinicache._background.LOOKUP_TIMEOUT", 60)
    if size > 1:
        dist.init_process_group("gloo")
        rank = dist.get_rank()
        os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE=str(size), LOCAL_WORLD_SIZE=str(size))
        os.environ.update(MASTER_ADDR="127.0.0.1")
    expected = train(f"{path}/whole", folder / "whole", 5)["model"].state_dict()
    # The ranks have disks of their own, then one in common, and then their own again.
    train(f"{path}/run", folder / f"first-{rank}", 3)
    assert train(f"{path}/run", folder / "second", 4)["callback"].checkpoint == str(folder / "second/checkpoint-3")
    assert_same(train(f"{path}/run", folder / f"third-{rank}", 5)["model"].state_dict(), expected)
    assert_same(from_pretrained(f"{path}/run/5")[0].state_dict(), expected)
    assert steps_in(f"{path}/run") == {"4", "5"}


@pytest.mark.parametrize("size", [1, 2])
def test_trainer_resumes_on_other_hosts(path: str, tmp_path: Path, size: int) -> None:
    with job(size, interrupt_and_resume, f"ckpt/{path}", tmp_path, size) as ranks:
        wait(ranks)


def test_best_checkpoint_survives_and_a_run_is_never_overwritten(path: str, tmp_path: Path) -> None:
    def new_trainer(host: str, steps: int) -> Any:
        options = {"eval_strategy": "steps", "eval_steps": 1, "load_best_model_at_end": True}
        model, arguments, data = training(tmp_path / host, steps, metric_for_best_model="score", **options).values()
        new = functools.partial(transformers.Trainer, model, arguments, train_dataset=data, eval_dataset=data)
        return new(callbacks=[callback], compute_metrics=lambda _: {"score": 1})

    callback = CheckpointCallback(path, keep=1)
    new_trainer("first", 3).train()
    with pytest.raises(ValueError, match="resume_from_checkpoint"):
        new_trainer("second", 4).train()
    (trainer := new_trainer("third", 4)).train(resume_from_checkpoint=callback.checkpoint)
    assert steps_in(path) == {"1", "4"}
    assert_same(trainer.model.state_dict(), load(f"{path}/1"))
