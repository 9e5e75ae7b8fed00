"""A directory in memory that gets the files that a program opens, and no others.

Every file of the snapshot is there by name, so the program makes the same choices as in a full copy. One that has not
been fetched is an empty stand-in, and the kernel reports when it is opened. The program's result is then discarded, the
file is fetched, and the program runs again. So a result always comes from real files alone, and a guess at what will be
needed affects only the time.
"""

from __future__ import annotations

import contextlib
import json
import os
import uuid
import warnings
from collections.abc import Callable, Iterable
from typing import TypeVar

from . import _native
from ._group import Group
from ._memory_directory import MemoryDirectory
from ._snapshot import Snapshot

T = TypeVar("T")


class LazyDirectory:
    """All ranks must make the same calls. Those on one host share the work, and then the memory."""

    def __init__(self, snapshot: Snapshot, ranks: Group) -> None:
        self.fetched: set[str] = set()
        self.memory = MemoryDirectory(snapshot.manifest)
        self.path = str(self.memory.path)
        self._snapshot = snapshot
        self._ranks = ranks
        self._neighbours = _neighbours(ranks)
        self._stand_ins = {name: self.memory.root / "stand-ins" / str(at) for at, name in enumerate(snapshot.files)}
        (self.memory.root / "stand-ins").mkdir()
        for name, stand_in in self._stand_ins.items():
            stand_in.touch()
            self.memory.link(name, stand_in)
        try:
            self._watch: _native.OpenWatch | None = _native.OpenWatch(self.memory.root / "stand-ins")
        except (AttributeError, OSError) as error:
            warnings.warn(f"fetching all of {snapshot.manifest.url}, because inotify fails: {error}", stacklevel=2)
            self._watch = None

    @property
    def is_watched(self) -> bool:
        """False if the first run fetches every file, because nothing shows which are opened."""
        return self._watch is not None

    def fetch(self, names: Iterable[str]) -> None:
        """Fetches those of the files that exist and that any rank names. An index brings no shard."""
        wanted = {name for own in self._ranks.gather(list(names)) for name in own if name in self._stand_ins}
        entries = self._snapshot.entries(sorted(wanted - self.fetched))
        entries.sort(key=lambda entry: entry["size"])
        own = entries[self._neighbours.index(self._ranks.rank) :: len(self._neighbours)]
        outcome: dict[str, str] | OSError
        try:
            outcome = {entry["name"]: self.memory.create(entry["name"]) for entry in own}
            self._snapshot.source.fill(own, self.path)
        except OSError as error:
            outcome = error
        # Every rank gets the error, so that they agree on whether to start again.
        for rank, paths in enumerate(self._ranks.gather(outcome)):
            if isinstance(paths, OSError):
                raise paths
            if rank in self._neighbours and rank != self._ranks.rank:
                for name, path in paths.items():
                    self.memory.share(name, path)
        # This is a barrier: a rank must keep its files until the others have opened them.
        self._ranks.gather(None)
        self.fetched |= wanted

    def run(self, program: Callable[[], T]) -> T:
        """Returns the result of the first call in which no rank has opened a stand-in, or raises its exception."""
        # Each round fetches at least one more file.
        while True:
            outcome: tuple[T] | Exception
            try:
                outcome = (program(),)
            except Exception as error:
                outcome = error
            opened = {name for names in self._ranks.gather(self._take_opened()) for name in names}
            if not opened:
                if isinstance(outcome, Exception):
                    raise outcome
                return outcome[0]
            del outcome
            self.fetch(opened | self._fellow_shards(opened))

    def free(self, names: Iterable[str]) -> None:
        """Turns files back into stand-ins. Their memory is freed with their last mapping."""
        for name in list(names):
            self.memory.link(name, self._stand_ins[name])
            self.fetched.discard(name)

    def shards_of(self, index: str) -> set[str]:
        """Returns the files that a fetched index names, or none if it is invalid."""
        with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError):
            shards = json.loads((self.memory.path / index).read_bytes())["weight_map"].values()
            return {os.path.normpath(os.path.join(os.path.dirname(index), shard)) for shard in set(shards)}
        return set()

    def _fellow_shards(self, opened: set[str]) -> set[str]:
        """A program stops at its first empty shard, and would otherwise take a round for each."""
        indexes = (name for name in self.fetched if ".index." in name)
        return {shard for shards in map(self.shards_of, indexes) if shards & opened for shard in shards}

    def _take_opened(self) -> list[str]:
        numbers = self._watch.take() if self._watch else None
        opened = None if numbers is None else set(numbers)
        unfetched = ((name, path) for name, path in self._stand_ins.items() if name not in self.fetched)
        return [name for name, path in unfetched if opened is None or path.name in opened]


def _neighbours(ranks: Group) -> list[int]:
    """Returns the ranks that can open each other's files in memory, including this one."""
    if ranks.size == 1 or not hasattr(_native, "memory_file"):
        return [ranks.rank]
    token = uuid.uuid4().hex
    descriptor = _native.memory_file(token)
    try:
        probes = ranks.gather((f"/proc/{os.readlink('/proc/self')}/fd/{descriptor}", token))
        visible = [rank for rank, probe in enumerate(probes) if _is_visible(*probe)]
        views = ranks.gather(visible)
    finally:
        os.close(descriptor)
    # A privileged rank may see others that cannot see it.
    return [rank for rank in visible if views[rank] == visible]


def _is_visible(path: str, token: str) -> bool:
    try:
        return token in os.readlink(path)
    except OSError:
        return False
