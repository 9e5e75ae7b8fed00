"""Reads one commit of a hub's model through the cache's mirror.

Its files have the paths of their URLs, `OWNER/NAME/resolve/COMMIT/FILE`, so the native client reads them like objects.
"""

from __future__ import annotations

import builtins
import contextlib
import dataclasses
import errno
import json
import os
import re
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import quote, unquote

from . import _fallback, _http
from ._client import Client
from ._native import Connection
from ._settings import HUB, variable
from ._types import ObjectInfo, Page

SCHEME = "hf://"

_URL = re.compile(r"hf://(\w[\w.-]*(?:/\w[\w.-]*|(?!/)))(?:@([^/]+))?(/.+)?", re.I | re.A)
# A description takes about 60 bytes for each of a repository's 100,000 files at most.
_MAX_DESCRIPTION_BYTES = 64 << 20


def is_url(path: object) -> bool:
    """Returns whether `path` has the hub's scheme."""
    return isinstance(path, str) and path.lower().startswith(SCHEME)


@dataclasses.dataclass(frozen=True)
class Commit:
    """One version of a repository, and the names of its files."""

    repository: str
    hash: str
    names: frozenset[str]
    is_from_fallback: bool

    @property
    def root(self) -> str:
        return f"{self.repository}/resolve/{self.hash}"

    def url(self, path: str) -> str:
        """Returns the `hf://` URL of a path below `root`."""
        return f"{SCHEME}{self.repository}@{self.hash}{path.removeprefix(self.root)}"


def resolve(client: Client, url: str) -> tuple[Commit, str]:
    """Returns the commit that `url` names now, and the path of its file or directory."""
    if not (match := _URL.fullmatch(url)):
        raise ValueError(f"{url!r}: expected {SCHEME}OWNER/NAME[@REVISION][/PATH]")
    repository, revision, rest = match.groups("")
    target = f"api/models/{repository}/revision/{quote(unquote(revision) or 'main', safe='')}"
    hub = None
    try:
        mirror = _http.Server(_mirror_url(client), _token(client), client._timeout, client._ca_file)
        _, body = mirror.request("GET", target, _MAX_DESCRIPTION_BYTES)
    except _fallback.UNREACHABLE as error:
        if not (hub := _hub_server(client)):
            raise
        _fallback.warn(hub.url, error)
        _, body = hub.request("GET", target, _MAX_DESCRIPTION_BYTES)
    with contextlib.suppress(ValueError, LookupError, TypeError):
        description = json.loads(body)
        names = frozenset(str(file["rfilename"]) for file in description["siblings"])
        if re.fullmatch("[0-9a-f]{40}", description["sha"]):
            commit = Commit(repository, description["sha"], names, hub is not None)
            return commit, commit.root + rest
    raise OSError(errno.EPROTO, "the response describes no commit: check the mirror's URL", url)


def _mirror_url(client: Client) -> str:
    url = client._sources.mirror_url or variable("INFINICACHE_MIRROR_URL") or variable("HF_ENDPOINT")
    return url or "http://127.0.0.1:9001"


def _hub_server(client: Client) -> _http.Server | None:
    url = client._sources.fallback.get(HUB)
    return _http.Server(url, _token(client), client._timeout) if url else None


def _token(client: Client) -> str | None:
    """Returns the token that huggingface_hub would use."""
    if client._sources.hf_token is not None:
        return client._sources.hf_token or None
    if token := variable("HF_TOKEN") or variable("HUGGING_FACE_HUB_TOKEN"):
        return token
    home = variable("HF_HOME") or f"{variable('XDG_CACHE_HOME') or '~/.cache'}/huggingface"
    try:
        return Path(os.path.expanduser(variable("HF_TOKEN_PATH") or f"{home}/token")).read_text("utf-8-sig").strip()
    except OSError:
        return None


class CommitClient(Client):
    """A read-only client for the files of one commit. It asks about no other, because hubs limit their requests."""

    def __init__(self, client: Client, commit: Commit) -> None:
        self._paths = {f"{commit.root}/{name}" for name in commit.names}
        timeout_ms = round(client._timeout * 1000)
        self._connection = Connection([_mirror_url(client)], None, client._ca_file, timeout_ms, _token(client) or None)
        if hub := _hub_server(client):
            self._connection = _fallback.FailoverClient(self, _HubOrigin(hub), commit.is_from_fallback)._connection

    def stat_many(self, paths: Iterable[str]) -> builtins.list[ObjectInfo | None]:
        paths = list(paths)
        found = iter(super().stat_many(path for path in paths if path in self._paths))
        return [next(found) if path in self._paths else None for path in paths]

    def list_page(self, prefix: str, **_: object) -> Page:
        """Lists one directory. Its files have neither a size nor an ETag."""
        entries = sorted({path[len(prefix) :].partition("/")[:2] for path in self._paths if path.startswith(prefix)})
        files = [ObjectInfo(prefix + name, 0, "", 0, None, {}, None) for name, slash in entries if not slash]
        return Page(files, [prefix + name + slash for name, slash in entries if slash], None)


class _HubOrigin:
    def __init__(self, hub: _http.Server) -> None:
        self.url = hub.url
        self._hub = hub
        self._files: dict[str, ObjectInfo] = {}

    def stat(self, path: str) -> ObjectInfo:
        if path not in self._files:
            headers, _ = self._hub.request("HEAD", quote(path), 0)
            etag = (headers["x-linked-etag"] or headers["etag"] or "").removeprefix("W/").strip('"')
            size = int(headers["x-linked-size"] or headers["content-length"])
            self._files[path] = ObjectInfo(path, size, f'"{etag}"', 0, None, {}, None)
        return self._files[path]

    def read(self, file: ObjectInfo, ranges: list[tuple[int, int]]) -> list[bytes]:
        pieces = []
        for start, end in ranges:
            headers, piece = self._hub.request("GET", quote(file.path), end - start, Range=f"bytes={start}-{end - 1}")
            if len(piece) != end - start or not headers.get("content-range", "bytes 0-").startswith(f"bytes {start}-"):
                raise OSError(errno.EPROTO, "the hub did not send the requested range", file.path)
            pieces.append(piece)
        return pieces

    def list_directory(self, directory: str) -> Page:
        raise OSError(errno.ENOTSUP, "only the commit lists its files", directory)
