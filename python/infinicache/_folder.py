"""Copies a checkpoint between the local disks of a job and a bucket. Its manifest is written last."""

from __future__ import annotations

import errno
import json
import mmap
import os
import shutil
import tempfile
import uuid
from collections.abc import Callable, Iterable
from pathlib import Path

from ._client import Client, run_batch, wait
from ._group import Group
from ._native import REQUEST_BYTES, Operation
from ._safetensors_header import sibling
from ._steps import Layout
from ._types import WriteOptions

MANIFEST = ".manifest.json"
LAYOUT = Layout(MANIFEST, lambda data: set(json.loads(data)["files"]))

_CONCURRENT_FILES = 4
# The ends of the names by which a loader takes a directory for a whole model.
_MODEL_ENDS = "model.safetensors", ".index.json"


def upload(client: Client, folder: Path, directory: str, ranks: Group, before_commit: Callable[[], None]) -> None:
    """Stores each file that any rank has in `folder`, once."""
    # This is a barrier: other ranks of this host may still be writing.
    ranks.gather(None)
    own = [file.relative_to(folder).as_posix() for file in folder.rglob("*") if file.is_file()]
    holders: dict[str, list[int]] = {}
    for rank, names in enumerate(ranks.gather(own)):
        for name in names:
            holders.setdefault(name, []).append(rank)
    holders.pop(MANIFEST, None)
    if not holders:
        raise FileNotFoundError(errno.ENOENT, "no rank has this checkpoint", str(folder))
    share = [name for at, (name, found) in enumerate(holders.items()) if found[at % len(found)] == ranks.rank]
    last = {name for name in holders if name.endswith(_MODEL_ENDS)}

    def start(name: str) -> Operation[str]:
        with open(folder / name, "rb") as file:
            data = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) if os.fstat(file.fileno()).st_size else b""
        return client._put(f"{directory}/{name}", data, WriteOptions(unordered=name not in last))

    def put(names: Iterable[str]) -> None:
        run_batch(map(start, names), wait, _CONCURRENT_FILES)
        ranks.gather(None)

    def commit() -> None:
        before_commit()
        client.put(f"{directory}/{MANIFEST}", json.dumps({"id": uuid.uuid4().hex, "files": sorted(holders)}).encode())

    # An earlier save of this step must not look complete while its files are replaced.
    ranks.once(lambda: client.delete_many(f"{directory}/{name}" for name in (MANIFEST, *last)))
    put(name for name in share if name not in last)
    put(name for name in share if name in last)
    ranks.once(commit)


def download(client: Client, directory: str, folder: Path) -> None:
    """Replaces `folder` with one save of a checkpoint. After a failure, it is unchanged."""
    path = f"{directory}/{MANIFEST}"
    manifest = client.get(path)
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".download-", dir=folder.parent) as temporary:
        new = Path(temporary, "new")
        for name in LAYOUT.files(manifest):
            _download_file(client, sibling(path, name), new / name)
        if client.get(path) != manifest:
            raise OSError(errno.ESTALE, "the checkpoint was replaced during its download", directory)
        shutil.rmtree(folder, ignore_errors=True)
        new.rename(folder)


def _download_file(client: Client, path: str, target: Path) -> None:
    info = client.stat(path)
    reader = client._connection.reader(path, info.etag, [(0, info.size)])
    buffer = memoryview(bytearray(min(info.size, REQUEST_BYTES)))
    target.parent.mkdir(parents=True, exist_ok=True)
    with open(target, "wb") as file:
        for offset in range(0, info.size, REQUEST_BYTES):
            piece = buffer[: info.size - offset]
            client._read_ranges_into(path, [(offset, piece)], reader).wait()
            file.write(piece)


def writes_for_disk(folder: Path, ranks: Group) -> bool:
    """Returns True in the first of the ranks that see the same `folder`, whether on one host or on a shared volume."""
    claim = folder / f".claim-{ranks.once(lambda: uuid.uuid4().hex)}"
    try:
        claim.mkdir(parents=True)
        is_first = True
    except FileExistsError:
        is_first = False
    ranks.gather(None)
    if is_first:
        claim.rmdir()
    return is_first
