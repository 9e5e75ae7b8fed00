"""A temporary directory of links to files in memory, which need neither a disk nor `/dev/shm`."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import re
import resource
import shutil
import tempfile
import weakref
from pathlib import Path

from . import _native
from ._source import Manifest


class MemoryDirectory:
    """It lasts until `close`, its own collection or the end of the process. A mapped file stays until it is unmapped.

    On other systems than Linux, the files are ordinary temporary ones.
    """

    def __init__(self, manifest: Manifest) -> None:
        self.root = Path(tempfile.mkdtemp(prefix="infinicache-"))
        self.path = self.root / "files" / _name_of(manifest)
        self._descriptors: dict[str, int] = {}
        self._aliases = (f"{self.root}/{number}" for number in itertools.count())
        self.close = weakref.finalize(self, _remove, os.getpid(), self.root, self.path, self._descriptors)
        for directory in "", *manifest.directories:
            (self.path / directory).mkdir(parents=True, exist_ok=True)

    def create(self, name: str) -> str:
        """Makes `name` an empty file, and returns the path at which the user's other processes can open it."""
        if hasattr(_native, "memory_file"):
            _allow_descriptors(len(self._descriptors))
            # The kernel shows the file as `/memfd:NAME (deleted)`, and `os.path.realpath` takes that for its path. With
            # this name, it arrives at a link to the same file. Otherwise datasets would skip the file as a broken link.
            alias = next(self._aliases)
            path = self._hold(
                name, _native.memory_file(f"/..{alias}" if len(os.fsencode(alias)) < 240 else "infinicache")
            )
            os.symlink(path, f"{alias} (deleted)")
            return path
        descriptor, path = tempfile.mkstemp(dir=self.root)
        os.close(descriptor)
        self.link(name, path)
        return path

    def share(self, name: str, path: str) -> None:
        """Makes `name` the file that another process has created, also beyond the end of that process."""
        _allow_descriptors(len(self._descriptors))
        self._hold(name, os.open(path, os.O_RDONLY))

    def link(self, name: str, target: str | Path) -> None:
        """Makes `name` a link, and frees the file that it was."""
        path = self.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        path.symlink_to(target)
        if name in self._descriptors:
            os.close(self._descriptors.pop(name))

    def _hold(self, name: str, descriptor: int) -> str:
        # Unlike /proc/self, this also works in child processes.
        path = f"/proc/{os.readlink('/proc/self')}/fd/{descriptor}"
        try:
            self.link(name, path)
        except BaseException:
            os.close(descriptor)
            raise
        self._descriptors[name] = descriptor
        return path


def _name_of(manifest: Manifest) -> str:
    """Returns the name of a local copy, by which programs identify a model."""
    name = (
        re.sub(r"@[0-9a-f]{40}$|[^\w.-]", "", manifest.url.rpartition("/")[2], flags=re.ASCII)[:100].strip(".")
        or "model"
    )
    code = [(file["name"], file["etag"]) for file in manifest.files if file["name"].endswith(".py")]
    # transformers names a model's modules after its directory, so other code needs another name.
    return f"{name}-{hashlib.sha256(repr(code).encode()).hexdigest()[:8]}" if code else name


def _allow_descriptors(held: int) -> None:
    """Raises the soft limit on open files, which is often 1,024, once they take a quarter of it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 4 * held >= soft > 0:
        with contextlib.suppress(ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (min(2 * soft, hard), hard))


def _remove(owner: int, root: Path, path: Path, descriptors: dict[str, int]) -> None:
    # A forked child leaves the directory to its parent. The links go first, because the numbers will be reused.
    if os.getpid() == owner:
        # Unlike `rmtree`, this works when no descriptor is left.
        while descriptors:
            name, descriptor = descriptors.popitem()
            with contextlib.suppress(OSError):
                os.unlink(path / name)
            os.close(descriptor)
        shutil.rmtree(root, ignore_errors=True)
    while descriptors:
        os.close(descriptors.popitem()[1])
