"""Applies the changes that the library's rules of a save return."""

from __future__ import annotations

import uuid
from collections.abc import Iterable

from ._client import Client
from ._native import Delete, Put


def apply(client: Client, changes: Iterable[Put | Delete]) -> None:
    """Completes each change before it starts the next."""
    for change in changes:
        if isinstance(change, Put):
            client.put(change.path, change.contents, metadata=change.metadata)
        else:
            client.delete_many(change.paths, unordered=change.is_unordered)


def random_id() -> int:
    """Returns a number for the ID of a save. It differs even between processes that have forked or set one seed."""
    return uuid.uuid4().int
