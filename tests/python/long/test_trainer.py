"""Training with the real `Trainer`."""

import functools
import itertools
import json
import os
import shutil
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import optuna
import pytest
import torch.distributed as dist
import transformers
from harness import Killed, Mortal, recipe, until
from ranks import job, wait
from samples import assert_same
from test_transformers import tiny_model, with_adapter

from infinicache import Client
from infinicache.safetensors import load
from infinicache.transformers import CheckpointCallback, from_pretrained, save_pretrained

pytestmark = pytest.mark.usefixtures("patient_saves")


def training(folder: Path, steps: int, **options: Any) -> dict[str, Any]:
    options = {"save_steps": 1} | options | {"max_steps": steps, "per_device_train_batch_size": 2, "use_cpu": True}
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
    assert train(f"{path}/run", folder / "second", 4)["callback"].checkpoint == str(folder / "second/checkpoint-4")
    assert_same(train(f"{path}/run", folder / f"third-{rank}", 5)["model"].state_dict(), expected)
    assert_same(from_pretrained(f"{path}/run/5")[0].state_dict(), expected)
    assert steps_in(f"{path}/run") == {"4", "5"}


@pytest.mark.parametrize("size", [1, 2])
def test_trainer_resumes_on_other_hosts(path: str, tmp_path: Path, size: int) -> None:
    with job(size, interrupt_and_resume, f"ckpt/{path}", tmp_path, size) as ranks:
        wait(ranks)


def test_file_of_a_later_callback_is_restored(path: str, tmp_path: Path) -> None:
    class Averages(transformers.TrainerCallback):
        def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
            Path(args.output_dir, f"checkpoint-{state.global_step}/ema.pt").write_bytes(b"%d" % state.global_step)

    def new_trainer(host: str) -> Any:
        model, arguments, data = training(tmp_path / host, 4, save_steps=2).values()
        callbacks = [CheckpointCallback(path), Averages()]
        return transformers.Trainer(model, arguments, train_dataset=data, callbacks=callbacks)

    new_trainer("first").train()
    new_trainer("second")
    assert (tmp_path / "second/checkpoint-4/ema.pt").read_bytes() == b"4" and Client().get(f"{path}/2/ema.pt") == b"2"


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


def on(**events: Callable[[Any, Any], object]) -> Any:
    """Returns a callback whose events call functions of the state and the control."""

    def method(function: Any) -> Any:
        def call(_self: Any, _args: Any, state: Any, control: Any, **_: Any) -> None:
            function(state, control)

        return call

    return type("Hook", (transformers.TrainerCallback,), {f"on_{name}": method(it) for name, it in events.items()})()


def create(callback: Any, folder: Path, steps: int, *hooks: Any, scores: Any = None, **options: Any) -> Any:
    model, arguments, data = training(folder, steps, disable_tqdm=True, **options).values()
    trainer: Any = transformers.Trainer(
        model,
        arguments,
        train_dataset=data,
        eval_dataset=data[:2],
        callbacks=[*hooks, callback],
        compute_metrics=lambda _: {"score": scores.get(trainer.state.global_step, 0)},
    )
    return trainer


def restored_step(path: str, folder: Path) -> int:
    create(callback := CheckpointCallback(path), folder, 1)
    return (
        json.loads(Path(callback.checkpoint, "trainer_state.json").read_text())["global_step"]
        if callback.checkpoint
        else 0
    )


@pytest.mark.parametrize("event", ["step_begin", "pre_optimizer_step", "optimizer_step", "step_end"])
def test_checkpoint_after_sigterm_reaches_the_bucket(path: str, tmp_path: Path, event: str) -> None:
    def preempt(state: Any, _: Any) -> None:
        if state.global_step == 2:
            [manager] = [it.jit_manager for it in trainer.callback_handler.callbacks if hasattr(it, "jit_manager")]
            manager.kill_wait = 0
            os.kill(os.getpid(), signal.SIGTERM)
            until(lambda: manager.is_checkpoint_requested)

    hook = on(**{event: preempt})
    trainer = create(CheckpointCallback(path), tmp_path / "first", 9, hook, save_steps=100, enable_jit_checkpoint=True)
    trainer.train()
    [folder] = (tmp_path / "first").iterdir()
    assert f"checkpoint-{restored_step(path, tmp_path / 'second')}" == folder.name != "checkpoint-9"


def save_unannounced(path: str, folder: Path) -> None:
    dist.init_process_group("gloo")
    rank = str(dist.get_rank())
    os.environ.update(RANK=rank, LOCAL_RANK=rank, WORLD_SIZE="2", LOCAL_WORLD_SIZE="2", MASTER_ADDR="127.0.0.1")
    hook = on(step_begin=lambda state, _: state.global_step == 2 and trainer._save_checkpoint(trainer.model, None))
    trainer = create(CheckpointCallback(path), folder / rank, 4, hook, save_strategy="no")
    trainer.train()
    assert {f"{path}/2/rng_state_{rank}.pth" for rank in "01"} <= {file.path for file in Client().list(path)}
    dist.barrier()


def test_ranks_upload_a_checkpoint_that_no_event_announces(path: str, tmp_path: Path) -> None:
    with job(2, save_unannounced, path, tmp_path) as ranks:
        wait(ranks)


def test_best_checkpoint_stays_after_a_better_score_that_was_not_saved(path: str, tmp_path: Path) -> None:
    options: dict[str, Any] = {"save_steps": 2, "eval_strategy": "steps", "eval_steps": 1, "save_total_limit": 1}
    options |= {"load_best_model_at_end": True, "metric_for_best_model": "score", "scores": {2: 5, 5: 9}}
    (first := create(CheckpointCallback(path), tmp_path / "first", 6, **options)).train()
    shutil.rmtree(tmp_path / "first")
    second = create(callback := CheckpointCallback(path), tmp_path / "second", 8, **options)
    second.train(resume_from_checkpoint=callback.checkpoint)
    assert steps_in(path) == {"2", "8"}
    assert_same(second.model.state_dict(), first.model.state_dict())


def test_repeated_train_resumes_and_an_earlier_trainer_is_refused(path: str, tmp_path: Path) -> None:
    def fail(state: Any, _: Any) -> None:
        if state.global_step == 3 and len(starts) == 1:
            raise ConnectionError

    starts: list[int] = []
    hook = on(train_begin=lambda state, _: starts.append(state.global_step), step_end=fail)
    trainer = create(callback := CheckpointCallback(path), tmp_path / "first", 4, hook)
    rival = create(CheckpointCallback(path), tmp_path / "second", 4)
    with pytest.raises(ConnectionError):
        trainer.train(resume_from_checkpoint=callback.checkpoint)
    trainer.train(resume_from_checkpoint=callback.checkpoint)
    assert starts == [0, 2]
    with pytest.raises(ValueError, match="has checkpoints"):
        rival.train()


def test_adapter_keeps_resized_embeddings(path: str, tmp_path: Path) -> None:
    save_pretrained(f"{path}/base", tiny_model())
    (model := from_pretrained(f"{path}/base")[0]).resize_token_embeddings(40)
    _, arguments, data = training(tmp_path, 1).values()
    callback = CheckpointCallback(f"{path}/run")
    transformers.Trainer(with_adapter(model), arguments, train_dataset=data, callbacks=[callback]).train()
    assert "base_model.model.model.embed_tokens.weight" in load(f"{path}/run/1")


def test_search_is_refused_with_its_reason(path: str, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="hyperparameter search"):
        create(CheckpointCallback(path), tmp_path, 2).train(trial=optuna.create_study().ask())


def test_kill_at_each_request_keeps_the_newest_and_the_best(path: str, tmp_path: Path) -> None:
    """Step 1 is the best, and step 3 is saved twice: by the hook, and at the end of its epoch."""

    def stop(state: Any, control: Any) -> None:
        control.should_save = control.should_evaluate = True
        control.should_training_stop = state.global_step == 3

    options: dict[str, Any] = {"save_strategy": "epoch", "eval_strategy": "epoch", "save_total_limit": 1}
    options |= {"load_best_model_at_end": True, "metric_for_best_model": "score", "scores": {1: 5}}
    for allowed in itertools.count():
        run = f"{path}/{allowed}"
        folder = tmp_path / str(allowed)
        uploaded = [0]
        callback = CheckpointCallback(run, client=Mortal(allowed))
        trainer = create(callback, folder / "first", 9, on(step_end=stop), **options)
        trainer.add_callback(on(save=lambda state, _, uploaded=uploaded: uploaded.append(state.global_step)))  # type: ignore[misc]
        try:
            trainer.train()
            break
        except Killed:
            pass
        step = restored_step(run, folder / "second")
        assert step in (uploaded[-1], trainer.state.global_step), allowed
        for kept in {step, 1} if step else ():
            model = transformers.AutoModelForCausalLM.from_pretrained(folder / f"second/checkpoint-{kept}")
            assert_same(from_pretrained(f"{run}/{kept}")[0].state_dict(), model.state_dict())
        # A container that restarts on the same disk also has the save that was not uploaded.
        assert restored_step(run, folder / "first") == trainer.state.global_step
    assert uploaded == [0, 1, 2, 3, 3] and allowed > 50
    assert steps_in(run) == {"1", "3"}
