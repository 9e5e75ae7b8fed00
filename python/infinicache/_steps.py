"""Finds and deletes the checkpoints of a directory that has one subdirectory for each step.

A listing is the authority. The object `.latest` names the newest step for when the origin is down, because a write-back
bucket then still serves what was written through it, but cannot list.
"""

from __future__ import annotations

import dataclasses
import pickle
import re
import warnings

from ._client import Client, directory_pages

METADATA = ".metadata"
_LATEST = ".latest"
_MAX_DIGITS = 30


class LatestUnknownError(OSError):
    """The newest complete checkpoint cannot be determined. That does not mean that there is none."""


def parse_step(name: str) -> int | None:
    """Returns the step that a directory's name stands for, if any."""
    return int(name) if len(name) < _MAX_DIGITS and re.fullmatch("0|[1-9][0-9]*", name) else None


def _descending(names: list[str]) -> list[int]:
    return sorted((step for step in map(parse_step, names) if step is not None), reverse=True)


@dataclasses.dataclass(frozen=True)
class Steps:
    """The checkpoints in `directory`, which is `BUCKET` or `BUCKET/PREFIX`."""

    client: Client
    directory: str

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
        for step in _descending(names):
            if self._is_complete(step):
                return step
            if self._has(step, f"__0{METADATA}"):
                raise OSError(f"step {step} was saved without collectives, so nothing shows that all ranks finished")
        for name in names:
            if name and parse_step(name) is None and self._has(name, METADATA):
                raise OSError(f"the name of the checkpoint {name!r} is not a step such as 10")
        return None

    def _has(self, step: int | str, name: str) -> bool:
        return all(self.client.stat_many([f"{self.directory}/{step}/{name}"]))

    def _is_complete(self, step: int) -> bool:
        [metadata] = self.client.get_many([f"{self.directory}/{step}/{METADATA}"])
        if metadata is None:
            return False
        try:
            names = {place.relative_path for place in pickle.loads(metadata).storage_data.values()}
        except Exception as error:
            # It may be a good checkpoint of another PyTorch, so an older one is no substitute.
            raise OSError(f"cannot parse the metadata of step {step}: {error!r}") from error
        # A write that was lost or given up, or an interrupted deletion, leaves metadata without its data.
        is_complete = all(self.client.stat_many(f"{self.directory}/{step}/{name}" for name in names))
        if not is_complete:
            warnings.warn(f"ignoring {self.directory}/{step}, because some of its files are missing", stacklevel=5)
        return is_complete

    def _recorded(self) -> int | None:
        try:
            text = self.client.get(f"{self.directory}/{_LATEST}", 0, _MAX_DIGITS)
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

    def rotate(self, names: list[str], saved: int, keep: int) -> None:
        """Deletes those of the subdirectories `names` that precede the last `keep` checkpoints up to step `saved`."""
        kept = 1
        for step in _descending(names):
            if step >= saved:
                continue
            if kept < keep:
                kept += self._has(step, METADATA)
                continue
            paths = [file.path for file in self.client.list(f"{self.directory}/{step}/")]
            # The metadata goes first, so that a partly deleted checkpoint never looks complete.
            self.client.delete_many(path for path in paths if path.endswith(METADATA))
            self.client.delete_many((path for path in paths if not path.endswith(METADATA)), unordered=True)
