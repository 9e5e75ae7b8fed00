"""A temporary directory of links to files in memory, which need neither a disk nor `/dev/shm`."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import tempfile
import weakref
from pathlib import Path

from . import _native


class MemoryDirectory:
    """It lasts until `close`, its own collection or the end of the process. A mapped file stays until it is unmapped.

    On other systems than Linux, the files are ordinary temporary ones.
    """

    def __init__(self) -> None:
        self.root = Path(tempfile.mkdtemp(prefix="infinicache-"))
        self.path = self.root / "files"
        self.path.mkdir()
        self._descriptors: dict[str, int] = {}
        self.close = weakref.finalize(self, _remove, os.getpid(), self.root, self._descriptors)

    def create(self, name: str) -> str:
        """Makes `name` an empty file, and returns the path at which the user's other processes can open it."""
        if hasattr(_native, "memory_file"):
            _allow_descriptors(len(self._descriptors))
            return self._hold(name, _native.memory_file("infinicache"))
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


def _allow_descriptors(held: int) -> None:
    """Raises the soft limit on open files, which is often 1,024, once they take a quarter of it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 4 * held >= soft > 0:
        with contextlib.suppress(ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (min(2 * soft, hard), hard))


def _remove(owner: int, root: Path, descriptors: dict[str, int]) -> None:
    # A forked child leaves the directory to its parent. The links go first, because the numbers will be reused.
    if os.getpid() == owner:
        # Unlike `rmtree`, this works when no descriptor is left.
        while descriptors:
            name, descriptor = descriptors.popitem()
            with contextlib.suppress(OSError):
                os.unlink(root / "files" / name)
            os.close(descriptor)
        shutil.rmtree(root, ignore_errors=True)
    while descriptors:
        os.close(descriptors.popitem()[1])
