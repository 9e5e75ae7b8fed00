"""Finds and deletes the checkpoints of a directory that has one subdirectory for each step.

A listing is the authority. The object `.latest` names the newest step for when the origin is down, because a write-back
bucket then still serves what was written through it, but cannot list. The object `.published` names the model that was
saved last, for the replicas that follow a run.
"""

from __future__ import annotations

import dataclasses
import errno
import pickle
import time
import warnings
from collections.abc import Callable

from ._background import Lookup
from ._changes import apply, random_id
from ._client import Client, directory_pages
from ._native import MANIFEST, delete_step, kept_files, parse_step, publish_step
from ._types import ObjectInfo

METADATA = ".metadata"
_LATEST = ".latest"
# More than any step and its newline.
_MAX_RECORD_BYTES = 64
# Seconds after its last write from which an incomplete save counts as abandoned.
ABANDONED_AFTER = 3600


@dataclasses.dataclass(frozen=True)
class Layout:
    """A format of checkpoints: the file that is written last, and a function from it to the names of the others.

    The subdirectory `spare`, which ends with a slash, may have a whole checkpoint while the step's own has no commit
    file. Each checkpoint has the file `sign`, and `guard` from before that until after its deletion.
    """

    commit_file: str
    files: Callable[[bytes], set[str]]
    spare: str | None = None
    sign: str | None = None
    guard: str | None = None


def _pytorch_files(metadata: bytes) -> set[str]:
    return {place.relative_path for place in pickle.loads(metadata).storage_data.values()}


class LatestUnknownError(OSError):
    """The newest complete checkpoint cannot be determined. That does not mean that there is none."""


def check_keep(keep: int | None) -> None:
    """Raises ValueError if no checkpoint would be kept."""
    if keep is not None and keep < 1:
        raise ValueError(f"invalid keep {keep}: expected at least 1")


def _descending(names: list[str]) -> list[int]:
    return sorted((step for step in map(parse_step, names) if step is not None), reverse=True)


@dataclasses.dataclass(frozen=True)
class Steps:
    """The checkpoints in `directory`, which is `BUCKET` or `BUCKET/PREFIX`."""

    client: Client
    directory: str
    layout: Layout = Layout(METADATA, _pytorch_files)

    def names(self) -> list[str]:
        """Returns the names of all subdirectories. Fails if any page of the listing does."""
        pages = directory_pages(self.client, self.directory)
        return [prefix.split("/")[-2] for page in pages for prefix in page.prefixes]

    def latest(self) -> int | None:
        """Returns the highest complete step, or None if a whole listing shows that there is none."""
        try:
            return self._latest()
        except (FileNotFoundError, PermissionError):
            raise
        except OSError as error:
            raise LatestUnknownError(f"{self.directory}: cannot determine the newest checkpoint: {error}") from error

    def _latest(self) -> int | None:
        try:
            names = self.names()
        except (FileNotFoundError, PermissionError):
            raise
        except OSError as error:
            recorded = self._recorded()
            if recorded is None or not self._is_complete(recorded):
                raise
            warnings.warn(
                f"cannot list {self.directory}; step {recorded} is the newest that this package saved: {error}",
                stacklevel=4,
            )
            return recorded
        problem = None
        for step in _descending(names):
            if self._is_complete(step):
                if problem:
                    # Release 0.3 writes no guard, so that step may just be an interrupted save.
                    warnings.warn(f"{self.directory}: using step {step}, because {problem}", stacklevel=4)
                return step
            if not problem and self._is_plain_copy(step):
                problem = (
                    f"step {step} has no {self.layout.commit_file}, which a download leaves out, and which a model's "
                    "save to the step can delete while the origin is down: copy a run from bucket to bucket, or resume "
                    "from a local copy of the step with a new path"
                )
            if self._has(step, f"__0{METADATA}"):
                raise OSError(f"step {step} was saved without collectives, so nothing shows that all ranks finished")
        if problem:
            raise OSError(problem)
        for name in names:
            if name and parse_step(name) is None and self._has(name, self.layout.commit_file):
                raise OSError(f"the name of the checkpoint {name!r} is not a step such as 10")
            if name.startswith("checkpoint-") and self.layout.sign and self._has(name, self.layout.sign):
                raise OSError(f"{name!r} is a plain copy of a checkpoint: resume from a local copy, with a new path")
        for step in _descending(names):
            if file := self._foreign_commit(step):
                raise OSError(f"no step is complete, but {file} belongs to a checkpoint in another layout")
        return None

    def _foreign_commit(self, step: int) -> str | None:
        """Returns a commit file that is of another format or in a subdirectory, unless the step has a guard."""
        own = f"{self.directory}/{step}/"
        if self.layout.guard and self._has(step, self.layout.guard):
            return None
        paths = (file.path for file in self.client.list(own) if file.path != own + self.layout.commit_file)
        return next((path for path in paths if path.endswith((f"/{METADATA}", f"/{MANIFEST}"))), None)

    def _has(self, step: int | str, name: str) -> bool:
        return all(self.client.stat_many([f"{self.directory}/{step}/{name}"]))

    def _is_plain_copy(self, step: int) -> bool:
        """Returns whether a step has a checkpoint, but nothing that tells whether it is whole."""
        layout = self.layout
        if not layout.sign or not layout.guard or not self._has(step, layout.sign):
            return False
        return not self._has(step, layout.guard) and not self._has(step, layout.commit_file)

    def _paths(self, step: int) -> dict[str, str] | None:
        """Returns the path of each file that the step's commit file names, if there is one."""
        own = f"{self.directory}/{step}/"
        for directory in [own, own + self.layout.spare] if self.layout.spare else [own]:
            [data] = self.client.get_many([directory + self.layout.commit_file])
            try:
                if data is not None:
                    kept = {name: own + name for name in kept_files(data)} if directory != own else {}
                    return kept | {name: directory + name for name in self.layout.files(data)}
            except Exception as error:
                # It may be a good checkpoint of another PyTorch, so an older one is no substitute.
                raise OSError(f"cannot parse the metadata of step {step}: {error!r}") from error
        return None

    def file_names(self, step: int) -> set[str]:
        """Returns the names that the step's commit file has."""
        if (paths := self._paths(step)) is None:
            raise FileNotFoundError(errno.ENOENT, "no such checkpoint", f"{self.directory}/{step}")
        return set(paths)

    def _required_files(self, step: int) -> set[str] | None:
        """Returns the paths that the step's commit file names, if it has one."""
        paths = self._paths(step)
        return None if paths is None else set(paths.values())

    def _is_complete(self, step: int) -> bool:
        if (paths := self._required_files(step)) is None:
            return False
        # A write that was lost or given up, or an interrupted deletion, leaves metadata without its data.
        is_complete = all(self.client.stat_many(paths))
        if not is_complete:
            warnings.warn(f"ignoring {self.directory}/{step}, because some of its files are missing", stacklevel=5)
        return is_complete

    def _recorded(self) -> int | None:
        try:
            text = self.client.get(f"{self.directory}/{_LATEST}", 0, _MAX_RECORD_BYTES)
        except FileNotFoundError:
            return None
        return parse_step(text.decode(errors="replace").strip())

    def next_record(self, step: int) -> int | None:
        """Returns what `.latest` must say after a save of `step`, or None if the directory has no such object."""
        if (recorded := self._recorded()) is None:
            return None
        return recorded if recorded > step and self._is_complete(recorded) else step

    def record(self, step: int) -> None:
        """Writes `.latest`."""
        self.client.put(f"{self.directory}/{_LATEST}", f"{step}\n".encode())

    def rotate(self, names: list[str], saved: int, keep: int, spared: int | None) -> None:
        """Deletes those of the subdirectories `names` that precede the last `keep` checkpoints up to step `saved`."""
        kept = 1
        for step in _descending(names):
            if step >= saved:
                continue
            files = {file.path: file for file in self.client.list(f"{self.directory}/{step}/")}
            if kept < keep:
                required = self._required_files(step)
                kept += required is not None and required <= files.keys()
            elif step != spared and not self._is_in_progress(step, list(files.values())):
                apply(self.client, delete_step(list(files), self.layout.commit_file))

    def _is_in_progress(self, step: int, files: list[ObjectInfo]) -> bool:
        """Returns whether a step has recent files that no commit covers, as during an asynchronous save."""
        since = time.time() - ABANDONED_AFTER
        if commits := [file.modified for file in files if file.path.endswith(f"/{self.layout.commit_file}")]:
            since = max(since, *commits)
            # Jobs add logs and the like afterwards.
            files = [file for file in files if file.path.endswith((".distcp", ".safetensors"))]
        recent = {file.path for file in files if file.modified > since}
        if recent and commits:
            # A write-back bucket lists a cached file with the time of its write, and an evicted one with that of
            # its flush. So a commit's own files may look newer than the commit.
            recent -= self._required_files(step) or set()
        return bool(recent)


class StepSave:
    """The work around the commit of one step. Create it at the start, so that its lookups run during the save."""

    def __init__(self, steps: Steps, step: int, keep: int | None) -> None:
        self._steps = steps
        self._step = step
        self._keep = keep
        self._next_record = Lookup(lambda: steps.next_record(step))
        if keep:
            self._names = Lookup(steps.names)

    def record(self, may_create: bool = True) -> None:
        """Updates `.latest` before the commit. Readers check the step that it names, but not whether it is behind."""
        try:
            newest = self._next_record.result()
        except OSError:
            newest = None
        if newest is not None or may_create:
            self._steps.record(newest or self._step)

    def publish(self) -> None:
        """Tells followers about the step. Call it after the commit, and before deleting what they may be reading."""
        directory = self._steps.directory
        try:
            apply(self._steps.client, publish_step(directory, self._step, random_id()))
        except OSError as error:
            text = f"the step is stored, but publishing it failed, so repeat the save: {error.strerror or error}"
            raise type(error)(error.errno or errno.EIO, text, f"{directory}/{self._step}") from error

    def rotate(self, spared: int | None = None) -> None:
        """Deletes old steps other than `spared` after the commit, or warns."""
        try:
            if self._keep:
                self._steps.rotate(self._names.result(), self._step, self._keep, spared)
        except OSError as error:
            directory = f"{self._steps.directory}/{self._step}"
            warnings.warn(f"saved {directory}, but older files may remain: {error}", stacklevel=2)


def rotation_for(client: Client, directory: str, keep: int | None, layout: Layout) -> StepSave | None:
    """Starts the rotation for a save to `PARENT/STEP`, if `keep` asks for one."""
    parent, _, step = directory.rpartition("/")
    return StepSave(Steps(client, parent, layout), int(step), keep) if keep else None
