"""Turns a model into a directory, for programs that know nothing of the cache."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable
from typing import Any

from ._client import Client, or_default
from ._memory_directory import MemoryDirectory
from ._source import Manifest, Progress, Source, evicted, is_safe, retry_if_replaced

# Programs keep only the text of a path, so a directory must outlive its `Directory`.
_in_memory: dict[str, MemoryDirectory] = {}


class Directory(str):
    """The path of a fetched directory, as a `str`. At the end of a `with` block, it is closed."""

    def close(self) -> None:
        """Removes a directory in memory. Files that a program has mapped stay valid. Does nothing to one on disk."""
        if directory := _in_memory.pop(self, None):
            directory.close()

    def __enter__(self) -> Directory:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[Any, ...]:
        # Models keep their path, and their pickles must not need this package.
        return str, (str(self),)


def fetch_directory(
    source: str,
    path: str | os.PathLike[str] | None = None,
    *,
    include: str | Iterable[str] = (),
    exclude: str | Iterable[str] = (),
    progress: Progress = True,
    client: Client | None = None,
) -> Directory:
    """Returns a directory with one version of a model, which any program can load.

    Args:
        source: `hf://OWNER/NAME[@REVISION][/PATH]` behind the mirror, or `BUCKET[/PREFIX]`.
        path: A new or empty directory, or the result of an earlier call. It changes in one step, gets only the files
            that it lacks, and keeps those that others have added. Without it, the files are in memory until the
            directory is closed or the process ends.
        include: Patterns such as `*.safetensors`, as in `hf download`. Defaults to all files.
        exclude: Patterns of files to leave out.
        progress: Whether a long fetch shows its progress on standard error, or a function that gets the bytes that
            are done and their total.
    """
    files = Source(or_default(client), source, _patterns(include), _patterns(exclude), progress=progress)
    if path is not None:
        path = os.path.abspath(os.path.expanduser(path))
        files.fetch(path)
        return Directory(path)
    directory = retry_if_replaced(lambda: _fill_memory(files))
    _in_memory[str(directory.path)] = directory
    return Directory(directory.path)


def _patterns(given: str | Iterable[str] | None) -> list[str]:
    return [os.fspath(pattern) for pattern in ([given] if isinstance(given, str | os.PathLike) else given or ())]


def _fill_memory(source: Source) -> MemoryDirectory:
    manifest = source.resolve()
    if manifest.missing:
        raise evicted(manifest.url, manifest.missing[0])
    directory = MemoryDirectory()
    try:
        for file in manifest.files:
            _create(directory, file["name"], manifest)
        source.fill(manifest.files, str(directory.path))
    except BaseException:
        directory.close()
        raise
    return directory


def _create(directory: MemoryDirectory, name: str, manifest: Manifest) -> None:
    if not is_safe(name):
        raise ValueError(f"{manifest.url}: {name!r} is not a valid file name: exclude it")
    try:
        directory.create(name)
    except (FileExistsError, NotADirectoryError):
        raise ValueError(f"{manifest.url}: the source has both {name!r} and a file above it: exclude one") from None
    except OSError as error:
        if error.errno != errno.EMFILE:
            raise
        text = f"{len(manifest.files)} files in memory exceed the limit on open files: name a path"
        raise OSError(errno.EMFILE, text, manifest.url) from None
