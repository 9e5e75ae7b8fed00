"""Turns a model into a directory, for programs that know nothing of the cache."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterable
from typing import Any

from ._client import Client, or_default
from ._load_log import logged_load
from ._memory_directory import MemoryDirectory
from ._source import Progress, Source, retry_if_replaced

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
    delete: bool = False,
    progress: Progress = True,
    client: Client | None = None,
) -> Directory:
    """Returns a directory with one version of a model, which any program can load.

    Args:
        source: `hf://OWNER/NAME[@REVISION][/PATH]` behind the mirror, or `BUCKET[/PREFIX]`.
        path: Any directory. It gets only the files that it lacks, never has files of two versions, and keeps those that
            others have added or edited. Without it, the files are in memory until the directory is closed or the
            process ends.
        include: Patterns such as `*.safetensors`, as in `hf download`. Defaults to all files.
        exclude: Patterns of files to leave out.
        delete: Whether to remove fetched files that a bucket no longer lists, even if it may only have evicted them.
        progress: Whether a long fetch shows its progress on standard error, or a function that gets the bytes that
            are done and their total.
    """
    files = Source(or_default(client), source, _patterns(include), _patterns(exclude), progress=progress, delete=delete)
    if path is not None:
        if not os.fspath(path):
            raise ValueError("path is empty: name a directory, such as '.', or pass None")
        path = os.path.abspath(os.path.expanduser(path))
        with logged_load(source):
            files.fetch(path)
        return Directory(path)
    with logged_load(source):
        directory = retry_if_replaced(lambda: _fill_memory(files))
    _in_memory[str(directory.path)] = directory
    return Directory(directory.path)


def _patterns(given: str | Iterable[str] | None) -> list[str]:
    """Returns the patterns. A single text is also split at its commas outside brackets, as in the command."""
    if not isinstance(given, str | os.PathLike):
        return [os.fspath(pattern) for pattern in given or ()]
    text = os.fspath(given)
    pieces = [piece.strip() for piece in re.split(r",(?![^\[]*\])", text) if piece != text]
    return [*filter(None, pieces), text]


def _fill_memory(source: Source) -> MemoryDirectory:
    manifest = source.resolve(whole=True)
    directory = MemoryDirectory(manifest)
    try:
        for file in manifest.files:
            directory.create(file["name"])
        source.fill(manifest.files, str(directory.path), latest=True)
    except BaseException as error:
        directory.close()
        if isinstance(error, OSError) and error.errno == errno.EMFILE:
            text = f"{len(manifest.files)} files in memory exceed the limit on open files: name a path"
            raise OSError(errno.EMFILE, text, manifest.url) from None
        raise
    return directory
