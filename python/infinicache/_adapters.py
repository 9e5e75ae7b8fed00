"""Helps with adapters whose base is in the cache. PEFT and transformers can find only a directory or a hub's model."""

from __future__ import annotations

import dataclasses
import json
import re
from typing import Any

from ._base import SCHEME
from ._client import Client
from ._directory import fetch_directory
from ._group import Group
from ._snapshot import ADAPTER_CONFIG, TOKENIZER_FILES, Snapshot, Snapshots

# The configurations, the code, the weights and their indexes.
_MODEL_FILE = re.compile(r"(generation_)?config\.json|.*\.(py|safetensors|bin|gguf|pt|pth|index(\.\w+)?\.json)")


def with_base(snapshot: Snapshot, ranks: Group) -> Snapshot:
    """Adds the files of an adapter's base if both are in buckets. transformers loads them from one directory."""
    if snapshot.commit or "config.json" in snapshot.files or ADAPTER_CONFIG not in snapshot.files:
        return snapshot
    [file] = snapshot.entries([ADAPTER_CONFIG])
    name = ranks.once(lambda: json.loads(snapshot.source.read(file, 0, file["size"])).get("base_model_name_or_path"))
    if not str(name).startswith(SCHEME):
        return snapshot
    base = Snapshots(snapshot.client, name, ranks).take()
    files = base.files
    # An adapter's own tokenizer must not get parts of another, such as its chat template.
    if TOKENIZER_FILES & snapshot.files.keys():
        files = {name: file for name, file in files.items() if _MODEL_FILE.fullmatch(name)}
    return dataclasses.replace(base, files=files | snapshot.files)


def expose_resized_base(model: Any, client: Client) -> None:
    """Makes an adapter name a directory as its base, if its vocabulary differs from that of the stored one.

    PEFT saves the embeddings only if it can read there that they were resized. Otherwise it would lose them.
    """
    for adapter in getattr(model, "peft_config", {}).values():
        if not str(adapter.base_model_name_or_path).startswith(SCHEME):
            continue
        try:
            # The name may be that of a file of weights.
            base = Snapshots(client, adapter.base_model_name_or_path, Group(None)).take()
            folder = fetch_directory(base.manifest.url, include="config.json", client=client)
        except OSError:
            # The base may have been evicted, which must not stop a save. PEFT then warns.
            continue
        stored = type(model.config).from_pretrained(folder)
        if getattr(stored, "vocab_size", None) == getattr(model.config, "vocab_size", None):
            folder.close()
        else:
            adapter.base_model_name_or_path = str(folder)
