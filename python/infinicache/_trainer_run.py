"""Makes the steps in a bucket follow the checkpoints in `Trainer`'s output directory."""

from __future__ import annotations

import contextlib
import json
import warnings
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

from . import _folder
from ._group import Group
from ._native import parse_step, trained_weights
from ._steps import Steps, StepSave

_STATE = _folder.TRAINER_STATE
# A save after SIGTERM has this until it is complete.
_INCOMPLETE = "checkpoint-is-incomplete.txt"
# The starts of the names that Trainer writes before its state. Callbacks may add other files afterwards.
_BEFORE_STATE = "adapter_", "config", "global_step", "model", "optimizer", "pytorch_model", "scheduler", "training_args"


def _step_of(path: str | Path | None) -> int | None:
    kind, _, step = Path(path or "").name.partition("-")
    return parse_step(step) if kind == "checkpoint" else None


class TrainerRun:
    """One output directory and its steps. All ranks must make the same calls."""

    def __init__(self, steps: Steps, output: Path, keep: int | None) -> None:
        self.newest: int | None = None
        self._steps = steps
        self._output = output
        self._keep = keep
        # The saves that need no upload, as `_local_saves` describes them.
        self._known: dict[int, tuple[int, int]] = {}
        # The files of the last checkpoint that was uploaded or restored, in one rank for each disk.
        self._stored: dict[int, _folder.Stamps] = {}
        self._watches_disk = True

    def folder(self, step: int) -> Path:
        return self._output / f"checkpoint-{step}"

    def look(self, ranks: Group) -> int | None:
        """Returns the newest complete step in the bucket, which others may have added."""
        self.newest = ranks.once(self._steps.latest)
        return self.newest

    def start(self, ranks: Group) -> int | None:
        """Gives each host the newest checkpoint of the bucket or the disks, and the best one. Returns its step."""
        newest = self.look(ranks)
        self._watches_disk = _folder.writes_for_disk(self._output, ranks)
        # The last job may have died between Trainer's save and its upload.
        unsent = ranks.once(lambda: [step for step in self._local_saves() if newest is None or step > newest])
        for step in unsent:
            if all(ranks.gather(self._can_adopt(step, ranks))):
                self._upload(step, ranks, None)
                if ranks.rank == 0:
                    text = f"{self.folder(step)} was newer than the checkpoints in {self._steps.directory}"
                    warnings.warn(f"{text}, and has been added to them", stacklevel=2)
        if self.newest is not None:
            if self._watches_disk:
                self._restore(self.newest)
            ranks.gather(None)
        self._known = self._local_saves()
        return self.newest

    def follow(self, ranks: Group, steps: Iterable[int] | None = None, saved: int | None = None) -> int | None:
        """Uploads each of `steps`, or of all, that has appeared or changed, and `saved`. Returns the last one."""
        steps = None if steps is None else list(steps)
        # The other ranks may have no disk in common with it, or look while it writes.
        saves = self._local_saves(steps) if ranks.rank == 0 else {}
        changed = (step for step in saves if saves[step] != self._known.get(step) and step != saved)
        due = [step for step in changed if not self._is_of_other_run(step)]
        due += [] if saved is None else [saved]
        amended = self._amended(steps if saved is None else None)
        # This runs after each step of training, so it is a single collective unless there is work.
        if not ranks.any(bool(due or amended)):
            return None
        with ranks:
            due = ranks.once(lambda: due)
            amendments = [item for own in ranks.gather(amended) for item in own.items() if item[0] not in due]
            for step in sorted({step for step, _ in amendments}):
                # Added files join the save. If one has changed, only a whole upload is safe from a kill.
                is_added_to = all(only_adds for other, only_adds in amendments if other == step)
                names = ranks.gather(list(self._stored.get(step, ())) if is_added_to else [])
                self._upload(step, ranks, self._keep, {name for own in names for name in own})
            for step in due:
                self._upload(step, ranks, self._keep)
                if step in saves:
                    self._known[step] = saves[step]
        return due[-1] if due else None

    def _amended(self, steps: list[int] | None) -> dict[int, bool]:
        """Returns the step to which others have written since its upload, and whether they have only added files."""
        amended = {}
        for step, stored in self._stored.items():
            if (steps is None or step in steps) and not (self.folder(step) / _INCOMPLETE).exists():
                new = {
                    name for name, stamp in _folder.stamps_in(self.folder(step)).items() if stamp != stored.get(name)
                }
                if new:
                    # On their own, added weights would replace the stored ones.
                    amended[step] = new.isdisjoint(stored) and not any(map(trained_weights, new))
        return {step: only_adds for step, only_adds in amended.items() if not self._is_of_other_run(step)}

    def _local_saves(self, steps: Iterable[int] | None = None) -> dict[int, tuple[int, int]]:
        """Returns the time and the size of each complete checkpoint's last file, by ascending step."""
        saves = {}
        for folder in self._output.glob("checkpoint-*") if steps is None else map(self.folder, steps):
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                if (step := _step_of(folder)) is not None and not (folder / _INCOMPLETE).exists():
                    state = (folder / _STATE).stat()
                    saves[step] = state.st_mtime_ns, state.st_size
        return dict(sorted(saves.items()))

    def _owner(self, step: int) -> str | None:
        """Returns the path in a bucket to which this save has gone, or from which it has come."""
        owner = self.folder(step) / _folder.OWNER
        try:
            is_of_this_save = owner.stat().st_mtime_ns >= (self.folder(step) / _STATE).stat().st_mtime_ns
            return owner.read_text() if is_of_this_save else None
        except FileNotFoundError:
            return None

    def _is_of_other_run(self, step: int) -> bool:
        return self._owner(step) not in (None, self._steps.directory)

    def _claim(self, step: int) -> None:
        (self.folder(step) / _folder.OWNER).write_text(self._steps.directory)

    def _can_adopt(self, step: int, ranks: Group) -> bool:
        """Returns whether this rank's part of an earlier job's checkpoint is whole, and belongs to no other run."""
        folder = self.folder(step)
        try:
            if self._is_of_other_run(step):
                return False
            names = _folder.names_in(folder)
            generators = [name for name in names if name.startswith("rng_state")]
            # Each rank ends its part with this file. A rank on a new host has none.
            if ranks.size > 1 and f"rng_state_{ranks.rank}.pth" not in generators:
                return False
            if ranks.rank > 0:
                return True
            json.loads((folder / _STATE).read_bytes())
            # A second save of the step that was interrupted has left the state of the first.
            state = (folder / _STATE).stat().st_mtime_ns
            return all((folder / name).stat().st_mtime_ns <= state for name in names if name.startswith(_BEFORE_STATE))
        except (OSError, ValueError):
            return False

    def _best(self, step: int) -> int | None:
        """Returns the step that Trainer kept as its best when it saved `step`, which need not have the best score."""
        try:
            return _step_of(json.loads((self.folder(step) / _STATE).read_bytes()).get("best_model_checkpoint"))
        except FileNotFoundError:
            return None

    def _upload(self, step: int, ranks: Group, keep: int | None, stored: Collection[str] = ()) -> None:
        folder = self.folder(step)
        if ranks.rank == 0:
            save = StepSave(self._steps, step, keep)
            if folder.is_dir():
                self._claim(step)
        stamps = _folder.upload(
            self._steps.client,
            folder,
            f"{self._steps.directory}/{step}",
            ranks,
            may_exist=self.newest is not None and step <= self.newest,
            before_commit=lambda: save.record(),
            stored=stored,
        )
        self._stored = {step: stamps} if self._watches_disk else {}
        self.newest = max(step, self.newest or 0)
        ranks.once(lambda: save.rotate(self._best(step)))

    def _download(self, step: int) -> set[str]:
        """Returns the names of the step's files in the bucket."""
        names = self._steps.file_names(step)
        # The last job may have died before it sent what other callbacks had added.
        is_copy = self._owner(step) == self._steps.directory
        _folder.download(
            self._steps.client, f"{self._steps.directory}/{step}", names, self.folder(step), keeps_others=is_copy
        )
        self._claim(step)
        return names

    def _restore(self, step: int) -> None:
        names = self._download(step)
        self._restore_best(step)
        self._stored = {step: {name: it for name, it in _folder.stamps_in(self.folder(step)).items() if name in names}}

    def _restore_best(self, step: int) -> None:
        if (best := self._best(step)) is None:
            return
        try:
            if best != step:
                self._download(best)
        except FileNotFoundError as error:
            warnings.warn(f"the best checkpoint is missing: {error}", stacklevel=2)
            return
        # The other host may have had another output_dir.
        file = self.folder(step) / _STATE
        state: dict[str, Any] = json.loads(file.read_bytes())
        file.write_text(json.dumps(state | {"best_model_checkpoint": str(self.folder(best))}))
        self._claim(step)
        # Trainer's rotation takes the folder that changed last for the newest.
        self.folder(step).touch()
