"""Runs the operations of the library's directory source, and serves their progress, warnings and fallback."""

from __future__ import annotations

import dataclasses
import errno
import json
import os
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias, TypeVar

from . import _fallback
from ._bucket_origin import _BucketOrigin
from ._client import Client
from ._native import Operation, OriginRequest
from ._settings import HUB, hub_token, is_hub_url, mirror_url
from ._types import ObjectInfo, SourceOptions

T = TypeVar("T")
Progress: TypeAlias = bool | Callable[[int, int], object]
# A `FileEntry` of the library, with a `name`, a `path`, a `size` and an `etag`.
Entry: TypeAlias = dict[str, Any]

# Milliseconds between looks at the mailbox. A request to a bucket's fallback waits for the next one.
_POLL_MS = 50
_FALLBACK_POLL_MS = 2


@dataclasses.dataclass(frozen=True)
class Manifest:
    """The library's `Manifest`."""

    url: str
    is_from_fallback: bool
    files: list[Entry]
    missing: list[str]
    directories: list[str]


class Source:
    """A hub's repository or a bucket's prefix, for one load."""

    def __init__(
        self,
        client: Client,
        name: str,
        include: Iterable[str] = (),
        exclude: Iterable[str] = (),
        *,
        progress: Progress = False,
        may_fall_back: bool = True,
        delete: bool = False,
    ) -> None:
        if not isinstance(name, str):
            raise TypeError(f"a source must be a str, not {type(name).__name__}")
        self._name = name
        is_hub = is_hub_url(name)
        place = HUB if is_hub else name.split("://", 1)[-1].partition("/")[0]
        self._fallback_url = client._sources.fallback.get(place) if may_fall_back else None
        self._origin = _BucketOrigin(self._fallback_url) if self._fallback_url and not is_hub else None
        self._origin_error: Exception | None = None
        self._poll_ms = _POLL_MS
        self._progress = progress
        options = SourceOptions(list(include), list(exclude), has_bucket_fallback=bool(self._origin), delete=delete)
        if is_hub:
            settings = {"mirror_url": mirror_url(client._sources), "hub_token": hub_token(client._sources)}
            options = dataclasses.replace(options, hub_fallback=self._fallback_url, **settings)  # type: ignore[arg-type]
        self._native = client._connection.source(name, options)

    def use_fallback(self) -> None:
        """Stops asking the cache, without a warning."""
        self._native.use_fallback()

    def commit(self) -> dict[str, Any]:
        """Returns the library's `Commit`."""
        return json.loads(self._run(self._native.commit()))

    def resolve(self, *, whole: bool = False) -> Manifest:
        """With `whole`, it refuses files that cannot become a complete directory."""
        return Manifest(**json.loads(self._run(self._native.resolve(whole))))

    def fetch(self, path: str) -> None:
        self._run(self._native.fetch(path))

    def fill(self, files: list[Entry], folder: str, *, latest: bool = False) -> None:
        """Writes each file to its name in `folder`, where it must exist and be empty.

        With `latest`, a file that belongs to no save may get a later version.
        """
        self._run(self._native.fill(json.dumps(files), folder, latest))

    def read(self, file: Entry, start: int, end: int) -> bytes:
        return self._run(self._native.read(json.dumps(file), start, end))

    def _run(self, operation: Operation[T]) -> T:
        line = _ProgressLine(self._name)
        show = self._progress if callable(self._progress) else line.show if self._progress else None
        try:
            has_ended = False
            while not has_ended:
                has_ended = operation.poll(self._poll_ms)
                self._empty_mailbox(show)
            return operation.wait()
        except OSError as error:
            # The fallback's own exception says more than its error number.
            cause, self._origin_error = self._origin_error, None
            if cause and error.errno == errno.EIO:
                raise cause from None
            raise
        finally:
            operation.cancel()
            line.end()

    def _empty_mailbox(self, show: Callable[[int, int], object] | None) -> None:
        for kind, error in self._native.take_warnings():
            if kind == "fallback":
                _fallback.warn(str(self._fallback_url), error)
            elif kind == "unlisted":
                text = f"cannot list {self._name}; using the files that were saved with it: {error}"
                warnings.warn(text, stacklevel=2)
            elif kind == "kept":
                warnings.warn(f"{self._name}: {error}", stacklevel=2)
            elif self._progress is True:
                print(f"{self._name}: {error}", file=sys.stderr)
        for request in self._native.take_requests():
            self._poll_ms = _FALLBACK_POLL_MS
            threading.Thread(target=self._serve, args=(request,), daemon=True).start()
        if (progress := self._native.take_progress()) and show:
            show(*progress)

    def _serve(self, request: OriginRequest) -> None:
        assert self._origin
        try:
            if request.range:
                file = ObjectInfo(request.path, request.range[1], request.etag, 0, None, {}, None)
                request.succeed(self._origin.read(file, [request.range])[0])
            else:
                files = self._origin.list_all(request.path)
                request.succeed(json.dumps([(it.path, it.size, it.etag, int(it.modified)) for it in files]).encode())
        except FileNotFoundError:
            request.fail(errno.ENOENT)
        except Exception as error:
            self._origin_error = error
            request.fail(errno.ESTALE if getattr(error, "errno", None) == errno.ESTALE else errno.EIO)


class _ProgressLine:
    """Progress on standard error. A terminal gets one line from the first second on, and a log one every 10 s."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._is_terminal = bool(sys.stderr and sys.stderr.isatty())
        self._due = time.monotonic() + (1 if self._is_terminal else 10)
        self._is_open = False

    def show(self, done: int, total: int) -> None:
        if not total or (time.monotonic() < self._due and not self._is_open):
            return
        text = f"{self._name}: {done / 2**20:,.1f} of {total / 2**20:,.1f} MiB ({100 * done // total}%)"
        if self._is_terminal:
            print(f"\r{text}", end="", file=sys.stderr, flush=True)
            self._is_open = True
        else:
            print(text, file=sys.stderr, flush=True)
            self._due = time.monotonic() + 10

    def end(self) -> None:
        if self._is_open:
            print(file=sys.stderr)


def is_safe(name: str) -> bool:
    """Returns whether a file's name stays within its directory."""
    return "\0" not in name and not {"", os.curdir, os.pardir} & set(name.split("/"))


def evicted(url: str, name: str) -> FileNotFoundError:
    """Returns the error for one of a manifest's `missing` files."""
    return FileNotFoundError(errno.ENOENT, f"{name!r} belongs to the save, but has been deleted or evicted", url)


def retry_if_replaced(load: Callable[[], T]) -> T:
    """Calls `load` again if its source changes under it, as the library's `fetch` does."""
    for delay in 0.1, 0.4, 1.6:
        try:
            return load()
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
        time.sleep(delay)
    return load()
