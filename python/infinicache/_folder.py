"""Copies a directory between the local disks of a job and a bucket, where its files keep their names.

The library's `FolderSave` has the rules of these saves. This module shares their uploads among the ranks.
"""

from __future__ import annotations

import contextlib
import errno
import filecmp
import glob
import itertools
import mmap
import os
import shutil
import stat
import tempfile
import uuid
import warnings
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

from ._changes import apply, random_id
from ._client import Client, run_batch, wait
from ._group import Group
from ._native import GUARD, INDEX, MANIFEST, SPARE, EarlierSave, FolderSave, Operation, recorded_files, trained_weights
from ._replacement import Replacement
from ._source import Source, evicted
from ._steps import Layout
from ._types import WriteOptions

# Trainer writes this last, in its first rank.
TRAINER_STATE = "trainer_state.json"
LAYOUT = Layout(MANIFEST, lambda data: recorded_files(MANIFEST, data), SPARE, TRAINER_STATE, GUARD)
# The files by which the library and the callback for `Trainer` recognize their local directories.
RECORD = ".infinicache.json"
OWNER = ".infinicache-path"
# The prefix of local weights that another save has replaced. Trainer would load an adapter from a subdirectory.
REPLACED = ".infinicache-replaced-"

# The time and the size of each file, by its name.
Stamps = dict[str, tuple[int, int]]

_CONCURRENT_FILES = 4


def stamps_in(folder: Path) -> Stamps:
    """Returns the files below `folder` that belong in a bucket."""
    stamps = {}
    for file in folder.rglob("*"):
        name = file.relative_to(folder).as_posix()
        if name in (MANIFEST, GUARD, RECORD, OWNER) or name.startswith(REPLACED):
            continue
        with contextlib.suppress(FileNotFoundError):
            if stat.S_ISREG((status := file.stat()).st_mode):
                stamps[name] = status.st_mtime_ns, status.st_size
    return stamps


def names_in(folder: Path) -> list[str]:
    return sorted(stamps_in(folder))


def start_put(client: Client, file: Path, path: str, options: WriteOptions) -> Operation[str]:
    """Starts to store a local file, without reading it into memory."""
    with open(file, "rb") as opened:
        data = mmap.mmap(opened.fileno(), 0, prot=mmap.PROT_READ) if os.fstat(opened.fileno()).st_size else b""
    return client._put(path, data, options)


def upload(
    client: Client,
    folder: Path,
    directory: str,
    ranks: Group,
    *,
    may_exist: bool = True,
    before_commit: Callable[[], None] = lambda: None,
    stored: Collection[str] = (),
    variant: str | None = None,
    keeps_files: bool = False,
) -> Stamps:
    """Stores each file that any rank has in `folder`, once, and returns those of this rank.

    Without `may_exist`, the directory has no complete save. If its save has the files `stored`, the others join that.
    With `keeps_files`, the files of the last save become part of this one, other than the weights that it replaces.
    """
    # This is a barrier: other ranks of this host may still be writing.
    ranks.gather(None)
    stamps = stamps_in(folder)
    holders: dict[str, list[int]] = {}
    for rank, names in enumerate(ranks.gather(sorted(stamps))):
        for name in names:
            holders.setdefault(name, []).append(rank)
    if not holders:
        raise FileNotFoundError(errno.ENOENT, "no rank has this checkpoint", str(folder))
    share = [name for at, (name, found) in enumerate(holders.items()) if found[at % len(found)] == ranks.rank]
    skipped = set(stored)
    if stored:
        # An index replaces the earlier shards of its model in the manifest, so it must be committed with its own.
        skipped.difference_update(*ranks.gather(_shards_of(folder, stamps.keys() - stored)))
    share = [name for name in share if name not in skipped]
    sent = [name for name in holders if name not in skipped]
    last = set(filter(FolderSave.is_stored_last, share))

    # Only the first rank has these.
    replacement: Replacement
    earlier: EarlierSave

    def needs_spare() -> bool:
        nonlocal replacement, earlier
        # This must end before the first file is stored, because only the old index knows the old shards.
        replacement = Replacement(client, directory, sent, keeps_files or bool(stored))
        earlier = replacement.earlier(warns=may_exist)
        # Without a manifest, a spare that an interrupted upload has left is the only complete save, and must stay.
        return may_exist and not stored and earlier.may_have_manifest()

    def store(save: FolderSave, before_commit: Callable[[], None]) -> None:
        def put(names: Iterable[str]) -> None:
            def start(name: str) -> Operation[str]:
                return start_put(client, folder / name, save.path(name), WriteOptions(unordered=name not in last))

            run_batch(map(start, names), wait, _CONCURRENT_FILES)
            ranks.gather(None)

        def commit() -> None:
            before_commit()
            # Another program may have replaced some of the `stored` files, and amended the manifest.
            committed = FolderSave(directory, sent) if stored and earlier.has_manifest() else save
            apply(client, committed.commit(earlier, random_id()))

        if not stored:
            ranks.once(lambda: apply(client, save.begin()))
        put(name for name in share if name not in last)
        put(name for name in share if name in last)
        ranks.once(commit)

    save = FolderSave(directory, list(holders))
    if ranks.once(needs_spare):
        store(save.spare(), lambda: None)
    store(save, before_commit)
    if may_exist and not stored:
        ranks.once(lambda: apply(client, save.spare().delete()))
    # Added files are never the weights that a load takes, even if they are another variant's.
    if not stored:
        ranks.once(lambda: replacement.check(variant))
    return stamps


def _shards_of(folder: Path, names: Iterable[str]) -> list[str]:
    """Returns the files that the indexes among `names` refer to."""
    shards: list[str] = []
    for name in names:
        if FolderSave.is_stored_last(name) and ".index." in name:
            # A callback may still be writing it. That changes it, so the whole step is then uploaded again.
            with contextlib.suppress(OSError, ValueError):
                named = recorded_files(INDEX, (folder / name).read_bytes())
                shards += (os.path.join(os.path.dirname(name), shard) for shard in named)
    return shards


def download(
    client: Client, directory: str, names: Collection[str], folder: Path, *, keeps_others: bool = False
) -> None:
    """Replaces `folder` with these files of one save. After a failure, it is unchanged.

    With `keeps_others`, the folder is a copy of that save, and its further files stay.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".download-", dir=folder.parent) as temporary:
        new = Path(temporary, "new")
        # The origin of a write-back bucket may have an older save.
        Source(client, directory, map(glob.escape, names), may_fall_back=False).fetch(str(new))
        (new / RECORD).unlink()
        # A fetch takes a copy of a save as it is, but training needs all of it.
        for name in sorted(names):
            if not (new / name).is_file():
                raise evicted(directory, name)
        if keeps_others:
            _link_others(folder, new)
        # Deleting it in place could leave something that looks complete.
        if folder.exists():
            folder.rename(Path(temporary, "old"))
        new.rename(folder)


def _link_others(old: Path, new: Path) -> None:
    """Adds the files to `new` that only `old` has. Replaced weights get another name, or Trainer might prefer them."""
    stored = stamps_in(new).keys()
    others = stamps_in(old).keys() - stored
    replaced: set[str] = set()
    for kind in set(filter(None, map(trained_weights, others))):
        # Only the bytes tell whether another save has replaced the weights, because it may have kept their names.
        weights = [name for name in stored if trained_weights(name) == kind]
        if not all((old / name).is_file() and filecmp.cmp(old / name, new / name, shallow=False) for name in weights):
            replaced.update(name for name in others if trained_weights(name) == kind)
    sources = {file.name: file.name for file in old.glob(f"{REPLACED}*")}
    sources |= {name: name for name in others - replaced}
    for name in replaced:
        # An earlier restart may have set other weights aside under the same name.
        targets = (f"{REPLACED}{f'{number}-' if number else ''}{name}" for number in itertools.count())
        sources[next(target for target in targets if target not in sources)] = name
    for target, source in sources.items():
        (new / target).parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(old / source, new / target)
        except OSError:
            shutil.copy2(old / source, new / target)
    if replaced:
        # The last job may have died before it sent them, so they are not deleted.
        text = f"another save has replaced the weights in {old}: the earlier ones now have the prefix {REPLACED}"
        warnings.warn(text, stacklevel=2)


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
