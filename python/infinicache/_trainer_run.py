"""Makes the steps in a bucket follow the checkpoints in `Trainer`'s output directory."""

from __future__ import annotations

import contextlib
import json
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from . import _folder
from ._group import Group
from ._steps import Steps, StepSave, parse_step

# Trainer writes this last, in its first rank.
_STATE = "trainer_state.json"
# A save after SIGTERM has this until it is complete.
_INCOMPLETE = "checkpoint-is-incomplete.txt"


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

    def folder(self, step: int) -> Path:
        return self._output / f"checkpoint-{step}"

    def look(self, ranks: Group) -> int | None:
        """Returns the newest complete step in the bucket, which others may have added."""
        self.newest = ranks.once(self._steps.latest)
        return self.newest

    def start(self, ranks: Group) -> int | None:
        """Gives each host the newest checkpoint of the bucket or the disks, and the best one. Returns its step."""
        newest = self.look(ranks)
        # The last job may have died between Trainer's save and its upload.
        unsent = ranks.once(lambda: [step for step in self._local_saves() if newest is None or step > newest])
        for step in unsent:
            if all(ranks.gather(self._can_adopt(step, ranks))):
                self._upload(step, ranks, None)
                if ranks.rank == 0:
                    text = f"{self.folder(step)} was newer than the checkpoints in {self._steps.directory}"
                    warnings.warn(f"{text}, and has been added to them", stacklevel=2)
        if self.newest is not None:
            if _folder.writes_for_disk(self._output, ranks):
                self._restore(self.newest)
            ranks.gather(None)
        self._known = self._local_saves()
        return self.newest

    def follow(self, ranks: Group, steps: Iterable[int] | None = None, saved: int | None = None) -> int | None:
        """Uploads each of `steps`, or of all, that has appeared or changed, and `saved`. Returns the last one."""
        # The other ranks may have no disk in common with it, or look while it writes.
        saves = self._local_saves(steps) if ranks.rank == 0 else {}
        changed = (step for step in saves if saves[step] != self._known.get(step) and step != saved)
        due = [step for step in changed if not self._is_of_other_run(step)]
        due += [] if saved is None else [saved]
        # This runs after each step of training, so it is a single collective unless there is work.
        if not ranks.any(bool(due)):
            return None
        with ranks:
            due = ranks.once(lambda: due)
            for step in due:
                self._upload(step, ranks, self._keep)
                if step in saves:
                    self._known[step] = saves[step]
        return due[-1]

    def _local_saves(self, steps: Iterable[int] | None = None) -> dict[int, tuple[int, int]]:
        """Returns the time and the size of each complete checkpoint's last file, by ascending step."""
        saves = {}
        for folder in self._output.glob("checkpoint-*") if steps is None else map(self.folder, steps):
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                if (step := _step_of(folder)) is not None and not (folder / _INCOMPLETE).exists():
                    state = (folder / _STATE).stat()
                    saves[step] = state.st_mtime_ns, state.st_size
        return dict(sorted(saves.items()))

    def _is_of_other_run(self, step: int) -> bool:
        """Returns whether this save has gone to, or come from, another path in a bucket."""
        owner = self.folder(step) / _folder.OWNER
        try:
            is_of_this_save = owner.stat().st_mtime_ns >= (self.folder(step) / _STATE).stat().st_mtime_ns
            return is_of_this_save and owner.read_text() != self._steps.directory
        except FileNotFoundError:
            return False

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
            written = {name: (folder / name).stat().st_mtime_ns for name in names if name not in generators}
            return written[_STATE] == max(written.values())
        except (OSError, ValueError):
            return False

    def _best(self, step: int) -> int | None:
        """Returns the step that Trainer kept as its best when it saved `step`, which need not have the best score."""
        try:
            return _step_of(json.loads((self.folder(step) / _STATE).read_bytes()).get("best_model_checkpoint"))
        except FileNotFoundError:
            return None

    def _upload(self, step: int, ranks: Group, keep: int | None) -> None:
        folder = self.folder(step)
        if ranks.rank == 0:
            save = StepSave(self._steps, step, keep)
            if folder.is_dir():
                self._claim(step)
        _folder.upload(
            self._steps.client,
            folder,
            f"{self._steps.directory}/{step}",
            ranks,
            may_exist=self.newest is not None and step <= self.newest,
            before_commit=lambda: save.record(),
        )
        self.newest = max(step, self.newest or 0)
        ranks.once(lambda: save.rotate(self._best(step)))

    def _download(self, step: int) -> None:
        directory = f"{self._steps.directory}/{step}"
        _folder.download(self._steps.client, directory, self._steps.file_names(step), self.folder(step))
        self._claim(step)

    def _restore(self, step: int) -> None:
        self._download(step)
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
