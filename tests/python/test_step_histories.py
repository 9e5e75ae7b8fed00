"""Random writes to one step of `Trainer`. After each, a job must resume with the state and the newest weights."""

import contextlib
import json
import random
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import safetensors.torch
import torch
from harness import Cache, Killed, Mortal

import infinicache.safetensors
from infinicache import Client, _folder, _replacement
from infinicache._group import Group
from infinicache._steps import LatestUnknownError, Steps
from infinicache._trainer_run import TrainerRun

pytestmark = [pytest.mark.usefixtures("patient_saves"), pytest.mark.filterwarnings("ignore::UserWarning")]
ALONE = Group(None)
INDEX = "model.safetensors.index.json"


def resumed_weight(folder: Path) -> int:
    """Reads the weights in the order in which `Trainer` looks for them."""
    if (folder / "model.safetensors").exists():
        return int(safetensors.torch.load_file(folder / "model.safetensors")["weight"])
    if (folder / "pytorch_model.bin").exists():
        return int(torch.load(folder / "pytorch_model.bin")["weight"])
    shard = json.loads((folder / INDEX).read_bytes())["weight_map"]["weight"]
    return int(safetensors.torch.load_file(folder / shard)["weight"])


class History:
    def __init__(self, cache: Cache, path: str, root: Path, seed: int) -> None:
        self.cache = cache
        self.path, self.root, self.random = path, root, random.Random(seed)
        self.weight = 0
        self.files = {"optimizer.pt", _folder.TRAINER_STATE}
        self.folder = root / "job/checkpoint-1"
        self.folder.mkdir(parents=True)
        if seed % 3 == 1:
            torch.save(self.tensors(), self.folder / "pytorch_model.bin")
        elif seed % 3 == 2:
            shard = "model-00001-of-00001.safetensors"
            safetensors.torch.save_file(self.tensors(), self.folder / shard)
            (self.folder / INDEX).write_text(json.dumps({"weight_map": {"weight": shard}}))
        else:
            safetensors.torch.save_file(self.tensors(), self.folder / "model.safetensors")
        for name in sorted(self.files):
            (self.folder / name).write_text("{}")
        self.job = self.start("job")

    def tensors(self) -> dict[str, torch.Tensor]:
        return {"weight": torch.tensor(self.weight)}

    def start(self, disk: str, client: Client | None = None) -> TrainerRun:
        run = TrainerRun(Steps(client or Client(), self.path, _folder.LAYOUT), self.root / disk, None)
        assert run.start(ALONE) == 1
        assert resumed_weight(run.folder(1)) == self.weight
        assert self.files <= set(_folder.names_in(run.folder(1)))
        return run

    def save_model(self) -> None:
        self.weight += 1
        infinicache.safetensors.save(f"{self.path}/1", self.tensors())

    def save_model_without_listing(self) -> None:
        real = _replacement.Lookup

        def fail_once(_: Callable[[], Any]) -> Any:
            patch.setattr(_replacement, "Lookup", real)
            return real(lambda: (self.root / "absent").read_bytes())

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_replacement, "Lookup", fail_once)
            self.save_model()

    def end_with_blind_save(self) -> None:
        """Saves a model although nothing can be looked up. That drops the step, which must not keep its old weights."""
        if self.random.random() < 0.5:
            self.job = self.start("job", client := Mortal(10**6))
            client._allowed = self.random.randrange(20)
            with contextlib.suppress(Killed):
                self.job.follow(ALONE, saved=1)
        real = _replacement.Lookup
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(_replacement, "Lookup", lambda _: real(lambda: (self.root / "absent").read_bytes()))
            self.save_model()
        with pytest.raises(LatestUnknownError, match="step 1 has no .manifest.json"):
            Steps(Client(), self.path, _folder.LAYOUT).latest()
        assert int(infinicache.safetensors.load(f"{self.path}/1")["weight"]) == self.weight

    def put_in_pieces(self) -> None:
        """Uploads an index and its shard with a `put` for each. An index that arrives first replaces nothing."""
        shard = self.random.choice([f"model-{self.weight}.safetensors", f"model-00001-of-{self.weight:05}.safetensors"])
        (folder := self.root / shard).mkdir()
        safetensors.torch.save_file({"weight": torch.tensor(self.weight + 1)}, folder / shard)
        (folder / INDEX).write_text(json.dumps({"weight_map": {"weight": shard}}))
        if self.random.random() < 0.3:
            # What a kill leaves before the cleanup. The user then repeats the command.
            for name in shard, INDEX:
                Client().put(f"{self.path}/1/{name}", (folder / name).read_bytes())
            self.cache.run("put", f"s3://{self.path}/1", str(folder))
            self.weight += 1
            return
        first = [shard]
        # Over another index, it would break a local directory too.
        if not any(Client().stat_many([f"{self.path}/1/{INDEX}"])) and self.random.random() < 0.7:
            first.insert(0, INDEX)
        for name in first:
            self.cache.run("put", f"s3://{self.path}/1", str(folder), "--include", name)
            self.resume_elsewhere()
        self.cache.run("put", f"s3://{self.path}/1", str(folder), "--include", INDEX)
        self.weight += 1

    def save_variant(self, client: Client | None = None) -> None:
        (folder := self.root / "variant").mkdir(exist_ok=True)
        safetensors.torch.save_file({"weight": torch.tensor(-1)}, folder / "model.ema.safetensors")
        (folder / "config.json").write_text("{}")
        _folder.upload(client or Client(), folder, f"{self.path}/1", ALONE, variant="ema", keeps_files=True)

    def kill_and_repeat_variant(self) -> None:
        try:
            self.save_variant(Mortal(self.random.randrange(14)))
        except Killed:
            self.resume_elsewhere()
            self.save_variant()

    def add_file(self) -> None:
        self.files.add(name := f"eval-{len(self.files)}.json")
        (self.folder / name).write_text("{}")
        self.job.follow(ALONE, [1])

    def add_model_in_pieces(self) -> None:
        """Lets a callback export another model in the background, while the step's new files are uploaded."""
        self.restart()
        number = len(self.files)
        folder, variant = self.random.choice([(f"ema-{number}/", ""), ("", f".ema{number}")])
        shards = [f"model{variant}-0000{index}-of-00002.safetensors" for index in (1, 2)]
        index = json.dumps({"weight_map": dict(zip("ab", shards, strict=True))})
        (self.folder / folder).mkdir(exist_ok=True)
        for name in *shards, f"model.safetensors.index{variant}.json":
            (self.folder / folder / name).write_text("{}" if name in shards else index)
            self.files.add(folder + name)
            if name not in shards or self.random.random() < 0.7:
                self.job.follow(ALONE, [1])

    def export_and_kill(self) -> None:
        """Lets a callback add weights, which must survive any kill, and must not hide those of a later save."""
        self.restart()
        if (self.folder / "pytorch_model.bin").exists():
            return
        self.job = self.start("job", client := Mortal(10**6))
        torch.save(self.tensors(), self.folder / "pytorch_model.bin")
        if self.random.random() < 0.7:
            client._allowed = self.random.randrange(20)
            with contextlib.suppress(Killed):
                self.job.follow(ALONE, [1])
        # A model's save over an interrupted replacement cannot keep the step, as the reference says.
        is_interrupted = not all(Client().stat_many([f"{self.path}/1/{_folder.MANIFEST}"]))
        if not is_interrupted and self.random.random() < 0.5:
            self.random.choice([self.save_model, self.put_in_pieces])()
            exports = len(list(self.folder.glob(f"{_folder.REPLACED}*pytorch_model.bin")))
            self.restart()
            assert len(list(self.folder.glob(f"{_folder.REPLACED}*pytorch_model.bin"))) == exports + 1
            assert (self.folder / f"{_folder.REPLACED}pytorch_model.bin").exists()
        else:
            self.start("job")
            self.restart()
            self.resume_elsewhere()
            assert (self.root / "elsewhere/checkpoint-1/pytorch_model.bin").exists()
        if is_interrupted:
            self.job.follow(ALONE, saved=1)

    def restart(self) -> None:
        self.job = self.start("job")
        self.job.follow(ALONE)

    def resume_elsewhere(self) -> None:
        shutil.rmtree(self.root / "elsewhere", ignore_errors=True)
        self.start("elsewhere")


@pytest.mark.parametrize("seed", range(18))
def test_step_keeps_its_state_and_gets_the_newest_weights(cache: Cache, path: str, tmp_path: Path, seed: int) -> None:
    history = History(cache, path, tmp_path, seed)
    actions = [
        history.save_model,
        history.save_model_without_listing,
        history.put_in_pieces,
        history.save_variant,
        history.kill_and_repeat_variant,
        history.add_file,
        history.add_model_in_pieces,
        history.export_and_kill,
        history.restart,
    ]
    for action in history.random.choices(actions, k=10):
        print(action.__name__)
        action()
        history.resume_elsewhere()
    history.end_with_blind_save()
