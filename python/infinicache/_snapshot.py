"""One version of a model's directory, on which the ranks of a group agree. No file has been read yet."""

from __future__ import annotations

import dataclasses
import errno
import functools
import re
from collections.abc import Iterable
from pathlib import PurePosixPath

from ._bucket_origin import for_load
from ._client import Client
from ._group import Group
from ._hub import Commit, CommitClient
from ._model import agree
from ._native import INDEX, SINGLE_FILE
from ._settings import is_hub_url
from ._source import Entry, Manifest, Source, evicted, is_safe

ADAPTER_CONFIG = "adapter_config.json"
# Either of these shows that there is a tokenizer.
TOKENIZER_FILES = {"tokenizer.json", "tokenizer_config.json"}


class Snapshots:
    """Takes snapshots of the directory that `name` is, or of the one around it if it is a file of weights."""

    def __init__(self, client: Client, name: str, ranks: Group, variant: str | None = None) -> None:
        self._client = client
        self._name = agree(name, variant, ranks)
        self._ranks = ranks
        # A source remembers that it has found a listing to be stale, or the cache to be unreachable.
        self._sources: dict[str, Source] = {}

    def _source(self, name: str) -> Source:
        if name not in self._sources:
            self._sources[name] = Source(self._client, name)
        return self._sources[name]

    def take(self) -> Snapshot:
        name, manifest, weights = self._ranks.once(self._resolve)
        source = self._source(name)
        if manifest.is_from_fallback:
            source.use_fallback()
        snapshot = Snapshot(self._client, source, manifest, _usable(manifest))
        if not weights:
            return snapshot
        return dataclasses.replace(snapshot.with_weights(weights), named_file=weights)

    def _resolve(self) -> tuple[str, Manifest, str | None]:
        parent, _, last = self._name.rpartition("/")
        may_be_file = self._name.split("://")[-1].count("/") >= (2 if is_hub_url(self._name) else 1)
        if not may_be_file or not last.lower().endswith((".safetensors", ".json")):
            try:
                return self._name, self._source(self._name).resolve(), None
            except FileNotFoundError:
                # Only a bucket is asked, because for a hub the parent may be another repository's name.
                if not may_be_file or is_hub_url(self._name) or not any(self._client.stat_many([self._name])):
                    raise
        return parent, self._source(parent).resolve(), last


def _usable(manifest: Manifest) -> dict[str, Entry | None]:
    """Leaves out the keys that a directory cannot have, and which no program can therefore need."""
    files: dict[str, Entry | None] = dict.fromkeys(manifest.missing) | {file["name"]: file for file in manifest.files}
    files = {name: file for name, file in files.items() if is_safe(name)}
    directories = {str(parent) for name in files if "/" in name for parent in PurePosixPath(name).parents}
    return {name: file for name, file in files.items() if name not in directories}


@dataclasses.dataclass(frozen=True)
class Snapshot:
    """`files` has None for each file that belongs to the save but is gone."""

    client: Client
    source: Source
    manifest: Manifest
    files: dict[str, Entry | None]
    # The file that is presented as the model's weights, although it has another name or is not the only candidate.
    weights: str | None = None
    # The same, if the caller has named it, so that the directory alone may stand for another model.
    named_file: str | None = None

    def with_weights(self, name: str) -> Snapshot:
        """Returns a view in which the file or index `name` is what a framework finds first."""
        if name.startswith("adapter_"):
            raise ValueError(f"{self.manifest.url}/{name} is an adapter, not a model: name its directory")
        is_index = name.lower().endswith(".json")
        entry = self.entries([name])[0]

        def is_rival(other: str) -> bool:
            if other in (SINGLE_FILE, INDEX, ADAPTER_CONFIG) or other.startswith("consolidated"):
                return True
            return not is_index and "/" not in other and other.endswith(".safetensors")

        files = {other: file for other, file in self.files.items() if not is_rival(other)}
        if is_index:
            text = self.source.read(entry, 0, entry["size"])
            if b'"weight_map"' not in text:
                raise ValueError(f"{self.manifest.url}/{name} is not an index of weights: name its directory")
            # Its own shards stay, whatever their names.
            files |= {other: self.files[other] for other in self.files.keys() - files if f'"{other}"'.encode() in text}
        return dataclasses.replace(self, files=files | {INDEX if is_index else SINGLE_FILE: entry}, weights=name)

    def entries(self, names: Iterable[str]) -> list[Entry]:
        """Returns the entries with which `Source.fill` writes these files under these names."""
        entries = []
        for name in names:
            if name not in self.files:
                raise FileNotFoundError(errno.ENOENT, f"the model has no {name}", self.manifest.url)
            if (file := self.files[name]) is None:
                raise evicted(self.manifest.url, name)
            entries.append(file | {"name": name})
        return entries

    @property
    def commit(self) -> Commit | None:
        if not (match := re.fullmatch("hf://(.+?)@([0-9a-f]{40})/?(.*)", self.manifest.url, re.S)):
            return None
        repository, hash, path = match.groups()
        return Commit(repository, hash, path, [], self.manifest.is_from_fallback)

    @functools.cached_property
    def reader(self) -> Client:
        """A client that reads ranges of the files, by their paths."""
        if commit := self.commit:
            return CommitClient(self.client, commit)
        return for_load(self.client, self.manifest.files[0]["path"], self.manifest.is_from_fallback)
