"""Random histories of sources and of one fetched directory, against plain local files and the standard tools.

The models have real layouts, and the frameworks' own loaders say which weights a directory has. Each tensor has the
number of its version, plus a half once the user has edited it.

`History` follows one fetched directory. `Overwrites` has every kind of writer on one path, and loads after each.

DIRECTORY_SEEDS chooses the seeds, as FIRST..END. If DIRECTORY_DIFFUSERS names a Python that has both diffusers and
transformers, every second history has a model of diffusers. `scripts/test-python-long directories` sets both.
"""

import collections
import fnmatch
import itertools
import json
import os
import random
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import directories
import pytest
import torch
from directories import Files, Site, assert_one_version, killing_at, write
from harness import TIMEOUT, TOOLS, Killed, Mortal
from layouts import SHARD_NAMES, VARIANTS, Family, deserialize, save_pretrained, serialize, shards_of
from loaders import TENSORS, Loaded, Loaders
from mirrored import HUB_SETTINGS
from samples import contents

from infinicache import Client, _folder
from infinicache._group import Group
from infinicache._steps import Steps
from infinicache.safetensors import load, save

SEEDS = range(*map(int, os.environ.get("DIRECTORY_SEEDS", "0..40").split("..")))
DIFFUSERS = os.environ.get("DIRECTORY_DIFFUSERS")
FRAMEWORKS = ["transformers", "diffusers"] if DIFFUSERS else ["transformers"]
STEPS = 16
OVERWRITES = 6
# A start of `aws` or `hf` takes longer than a whole history, so only every such history has them.
TOOLS_EVERY = 10

INDEX = "model.safetensors.index.json"
SAVED = ["config.json", "tokenizer.json", "1_Pooling/config.json"]
# `a` is a file at one time, and a directory at another.
OTHERS = ["notes.txt", "logs/events", "a", "a/b", "é #1.txt"]
PATTERNS = ["*.json", "*.safetensors", "*fp16*", "logs/", "*.txt", "a*", "*-of-*2.*"]

pytestmark = pytest.mark.usefixtures("patient_saves")


def is_weights(name: str) -> bool:
    return name.endswith((".safetensors", ".bin")) or ".index." in name


def is_generated(name: str) -> bool:
    return bool(re.match("model-[0-9a-f]{12}-", name))


def clashes(name: str, files: Files) -> bool:
    return any(other.startswith(f"{name}/") or name.startswith(f"{other}/") for other in files)


def selects(include: list[str], exclude: list[str], name: str) -> bool:
    def matches(patterns: list[str]) -> bool:
        return any(fnmatch.fnmatchcase(name, re.sub("/$", "/*", pattern)) for pattern in patterns)

    return (not include or matches(include)) and not matches(exclude)


class History:
    def __init__(self, site: Site, loaders: Loaders, seed: int, root: Path, counts: collections.Counter[str]) -> None:
        self.site = site
        self.loaders = loaders
        self.random = random.Random(seed)
        self.root = root
        self.folder = root / "model"
        self.counts = counts
        self.has_tools = seed % TOOLS_EVERY == 0
        self.numbers = itertools.count()
        self.framework = self.random.choice(FRAMEWORKS)
        self.families = list(Family.all_of(self.framework))
        # Most versions of a model come from the same program, and so have the same names.
        self.family = self.random.choices(self.families, [6, 2, 1, 1])[0]
        self.naming = self.random.choice(list(SHARD_NAMES))
        self.buckets = [
            f"infinicache://kept/{seed}/one",
            f"infinicache://kept/{seed}/two",
            f"infinicache://scratch/{seed}",
        ]
        self.hub = f"hf://acme/history-{seed}"
        self.repository = site.hub.add(self.hub.removeprefix("hf://"), {})
        # What a local directory would have after the same changes as each source.
        self.sources: dict[str, Files] = {name: {} for name in [*self.buckets, self.hub]}
        self.main = self.random.choice(list(self.sources))
        # The `files` of each source's model, if `save` has written that, and those of them that nobody has replaced.
        self.recorded: dict[str, set[str]] = collections.defaultdict(set)
        self.saved: dict[str, set[str]] = collections.defaultdict(set)
        # Those that have come back with an upload of the fetched directory. The next save may keep them.
        self.returned: dict[str, set[str]] = collections.defaultdict(set)
        # The source of each fetched file, the files that the user has written, and those of them that were fetched.
        self.fetched: dict[str, str] = {}
        self.own: Files = {}
        self.edited: dict[str, str] = {}
        # The fetched bytes of each edited file.
        self.originals: Files = {}
        # The fetched bytes of the files that the user has deleted: ever, and since the last `get`.
        self.deleted: Files = {}
        self.just_deleted: Files = {}
        # The source of each file that the user has deleted.
        self.deleted_from: dict[str, str] = {}
        # The sources that have not changed since they were last fetched.
        self.unchanged: set[str] = set()
        # The user's files that were found to equal a source's. They may stay when it loses them.
        self.adopted: set[str] = set()
        self.ever_fetched: set[str] = set()
        self.patterns: dict[str, tuple[list[str], list[str]]] = {}

    def run(self) -> None:
        changes = [self.save, self.upload, self.upload, self.change, self.change, self.copy]
        edits = [self.edit, self.edit, self.touch, self.upload_back]
        self.upload(self.main)
        if self.has_tools and self.main == self.hub:
            self.adopt()
        for _ in range(STEPS):
            source = self.main if self.random.random() < 0.8 else self.random.choice(list(self.sources))
            step = self.random.choice([*changes, *edits, *[self.get] * 7])
            print(step.__name__, source)
            step(source)
        for source in filter(self.sources.get, self.sources):
            self.compare(source)

    def data(self) -> bytes:
        """Returns new contents. Most have one size, so that sizes cannot tell versions apart."""
        return b"%05d" % next(self.numbers) + b"." * self.random.choice([0, 0, 0, 1])

    def some(self, names: list[str]) -> list[str]:
        return [name for name in names if self.random.random() < 0.5]

    def some_patterns(self) -> tuple[list[str], list[str], list[str]]:
        include, exclude = (self.random.sample(PATTERNS, self.random.choice([0, 0, 0, 1, 2])) for _ in range(2))
        return include, exclude, [f"--include={it}" for it in include] + [f"--exclude={it}" for it in exclude]

    def disk(self) -> Files:
        return contents(self.folder)

    def load(self, files: Files, variant: str | None = None, framework: str | None = None) -> Loaded:
        """Returns the tensors that a loader takes from a directory."""
        weights = {name: data for name, data in files.items() if is_weights(name)}
        return self.loaders.load(weights, framework or self.framework, variant)

    def load_family(self, files: Files, family: Family) -> Loaded:
        weights = {name: data for name, data in files.items() if family.has(name)}
        return self.load(weights, family.variant, family.framework)

    def set_files(self, source: str, files: Files) -> None:
        """Records the files that a source has after a change by another tool than `save`."""
        old, self.sources[source] = self.sources[source], files
        self.unchanged.discard(source)
        self.saved[source] = {name for name in self.saved[source] if files.get(name) == old[name]}
        if files.get(INDEX) != old.get(INDEX):
            self.recorded[source] = set()
            self.saved[source] = set()
        if source == self.hub:
            self.repository.commit(files)

    def save(self, source: str) -> None:
        if source == self.hub:
            return
        path = source.removeprefix("infinicache://")
        old = self.sources[source]
        files = {name: self.data() for name in ["config.json", *self.some(SAVED[1:])]}
        version = next(self.numbers)
        weights = {name: torch.tensor([float(version)]) for name in TENSORS}
        self.unchanged.discard(source)
        replaced = set(self.saved[source])
        try:
            client = Mortal(self.random.randrange(12), self.site.mirror.cache.url)
            save(path, weights, files=files, client=client)
        except Killed:
            self.counts["killed save"] += 1
            self.check_killed_save(path, old, files)
            # A kill after the commit leaves these, and the next index does not know them. `Overwrites` keeps them.
            self.site.client.delete_many(f"{path}/{name}" for name in replaced - files.keys())
            save(path, weights, files=files, client=self.site.client)
        index = self.site.client.get(f"{path}/{INDEX}")
        [shard] = shards_of({INDEX: index}, INDEX)
        new = files | {INDEX: index, shard: self.site.client.get(f"{path}/{shard}")}
        # A killed save may leave the plain shards that its first index has replaced. No index names those.
        listed = self.site.names(path)
        assert not listed & replaced - files.keys()
        shards = {name for name in shards_of(old, INDEX) if name not in listed or is_generated(name)}
        gone = {Family().single, *shards, *replaced, *(self.returned.pop(source, set()) - listed)}
        self.sources[source] = {name: data for name, data in old.items() if name not in gone} | new
        self.recorded[source] = set(files)
        self.saved[source] = set(files)

    def check_killed_save(self, path: str, old: Files, files: Files) -> None:
        try:
            found = self.site.fetch(path)
        except OSError as error:
            assert re.search("another save|interrupted|no such directory", str(error)), error
            return
        loaded = self.load(found, framework="transformers")
        is_old = loaded == self.load(old, framework="transformers")
        expected = {name: old.get(name) for name in files} if is_old else files
        assert loaded or is_old
        assert {name: found.get(name) for name in files} == expected, (found, old, files)

    def upload(self, source: str, deletes: bool = False) -> None:
        """Uploads a new model over whatever is there."""
        family = self.family if self.random.random() < 0.7 else self.random.choice(self.families)
        naming = self.naming if self.random.random() < 0.7 else self.random.choice(list(SHARD_NAMES))
        version = next(self.numbers)
        files = family.random_files(version, self.random, naming)
        files |= {name: self.data() for name in ["config.json", *self.some([*SAVED[1:], "notes.txt"])]}
        deletes = deletes or self.random.random() < 0.3
        exclude = self.some(["logs/", "*.txt"]) if source != self.hub else []
        print(sorted(files), deletes, exclude)

        old = self.sources[source]
        # The loaders take safetensors first, so those would hide a model in the other format.
        forms = [family, Family(family.framework, "safetensors", family.variant)]
        replaced = {name for form in forms for name in [form.single, *form.indexes]}
        replaced |= {shard for name in replaced for shard in shards_of(old, name)}
        gone = {name for name in old if selects([], exclude, name) and (deletes or name in replaced)}
        new = {name: data for name, data in old.items() if name not in gone}
        new |= {name: data for name, data in files.items() if selects([], exclude, name)}
        self.set_files(source, new)
        if source == self.hub:
            return

        write(folder := self.root / f"upload-{next(self.numbers)}", files | {".cache/huggingface/.gitignore": b"*"})
        self.site.check("put", source, folder, *(f"--exclude={it}" for it in exclude), *["--delete"] * deletes)
        stored = self.site.files(source.removeprefix("infinicache://"))
        assert self.load(stored, family.variant) == [version] * len(TENSORS), "old weights hide the uploaded ones"
        for variant in VARIANTS:
            if variant != family.variant and not deletes:
                assert self.load(stored, variant) == self.load(old, variant), "the upload has damaged another variant"
        self.counts["replaced weights"] += not deletes and bool(gone - files.keys())

    def upload_back(self, source: str) -> None:
        """Uploads the fetched directory with `--delete`, if it has one source and the weights that it was given."""
        disk = self.disk()
        old = self.sources[source]
        weights = {name for name in disk if is_weights(name)}
        if source == self.hub or self.patterns.keys() != {source} or any(clashes(name, old) for name in disk):
            return
        if not disk or any(name.endswith(".json") and disk[name] != old.get(name) for name in weights):
            return
        if not weights <= old.keys():
            return
        self.counts["upload back"] += 1
        self.site.check("put", source, self.folder, "--delete")
        path = source.removeprefix("infinicache://")
        left = self.site.names(path)
        assert {name: self.site.client.get(f"{path}/{name}") for name in disk} == disk
        for name in old.keys() - disk.keys():
            if selects(*self.patterns[source], name):
                assert name not in left
            elif name not in self.ever_fetched and not (is_weights(name) and weights - self.fetched.keys()):
                assert name in left, "it was left out by the patterns"
        self.set_files(source, {name: data for name, data in old.items() if name in left} | disk)
        self.returned[source] |= self.recorded[source] & disk.keys()
        self.saved[source] -= disk.keys()
        if INDEX in disk:
            self.recorded[source] = set()
        # Shards of an earlier version, or without the others, would make the source itself wrong.
        is_stale = any(self.originals.get(name, disk[name]) != old[name] for name in weights)
        new = self.sources[source]
        families = [it for it in {*self.families, Family()} if any(map(it.has, new))]
        if is_stale or not families or not all(self.load_family(new, family) for family in families):
            self.upload(source, deletes=True)

    def change(self, source: str) -> None:
        """Writes or deletes one file, as any S3 client does."""
        files = dict(self.sources[source])
        name = self.random.choice([*SAVED, *OTHERS, *OTHERS])
        doomed = {other for other in files if clashes(other, {name: b""})}
        deletes = name in files and self.random.random() < 0.5
        if deletes and name in self.recorded[source]:
            # Nothing tells this from an eviction, so a fetch fails until the file is back.
            self.site.client.delete(f"{source}/{name}")
            with pytest.raises(FileNotFoundError, match="deleted or evicted"):
                self.site.fetch(source)
            deletes = False
        if deletes:
            doomed.add(name)
        else:
            files[name] = self.data()
        if source != self.hub:
            self.site.client.delete_many(f"{source}/{it}" for it in doomed)
            self.site.client.put_many({f"{source}/{it}": files[it] for it in {name} - doomed})
        self.set_files(source, {name: data for name, data in files.items() if name not in doomed})

    def copy(self, source: str) -> None:
        """Copies a file within S3, which keeps its metadata."""
        other = self.random.choice(self.buckets)
        names = sorted(name for name in self.sources[other] if name in SAVED)
        if source not in (self.hub, other) and names:
            name = self.random.choice(names)
            self.site.client.copy(f"{other}/{name}", f"{source}/{name}")
            self.set_files(source, self.sources[source] | {name: self.sources[other][name]})
            self.saved[source].discard(name)

    def edit(self, _: str) -> None:
        """Writes, truncates or deletes a file in the fetched directory."""
        disk = self.disk()
        name = self.random.choice([*sorted(disk), "mine.txt", "logs/mine", "notes.txt"])
        print(name)
        if name in disk and self.random.random() < 0.3:
            (self.folder / name).unlink()
            if name in self.fetched or name in self.edited:
                self.deleted[name] = self.just_deleted[name] = self.originals.get(name, disk[name])
                self.deleted_from[name] = (self.fetched | self.edited)[name]
            for known in self.own, self.fetched, self.edited, self.originals:
                known.pop(name, None)
        elif not clashes(name, disk):
            self.own[name] = self.edit_weights(name, disk[name]) if is_weights(name) else self.data()
            write(self.folder, {name: self.own[name]})
            if name in self.fetched:
                self.edited[name] = self.fetched.pop(name)
                self.originals[name] = disk[name]
            elif name in self.just_deleted:
                # No call has seen the deletion, so this cannot be told from an edit.
                self.edited[name] = self.deleted_from[name]
                self.originals[name] = self.just_deleted.pop(name)
        self.adopted.discard(name)

    def edit_weights(self, name: str, data: bytes) -> bytes:
        if name.endswith(".json") or name in self.own or self.random.random() < 0.4:
            self.counts["truncation"] += 1
            return data[: len(data) // 2]
        # Another edit of the same tensors gives other bytes.
        mark = 0.5 + next(self.numbers) / 1024
        return serialize(name, {key: int(value) + mark for key, value in deserialize(name, data).items()})

    def touch(self, _: str) -> None:
        """Gives some files a new time."""
        for name in self.some(sorted(self.disk())):
            (self.folder / name).touch()
            self.counts["touch"] += 1

    def get(self, source: str) -> None:
        include, exclude, flags = self.some_patterns()
        deletes = self.random.random() < 0.3
        command = ["get", "--recursive", source, self.folder, *flags, *["--delete"] * deletes]
        before = self.disk()
        states = []
        while self.random.random() < 0.35:
            # A new directory appears in one step.
            is_new = not self.folder.exists()
            self.site.run(*command, on_call=killing_at(self.random.randrange(70)))
            states.append((is_new and self.folder.exists(), self.disk()))
            self.counts["kill"] += 1
        result = self.site.run(*command)
        print(command, len(states), result.stderr)
        after = self.disk()
        files = self.sources[source]
        selected = {name for name in files if selects(include, exclude, name)}
        held = {name for name, other in self.fetched.items() if other == source}
        just_deleted, self.just_deleted = self.just_deleted, {}

        for state in [after, *(state for _, state in states)]:
            # The user's files and those of other sources stay. Only a user's copy of a source's file may be updated.
            assert all(state.get(name) == data for name, data in before.items() if name not in held), (before, state)
        if result.returncode:
            self.counts["refusal"] += 1
            assert after == before
            assert not selected or self.is_in_the_way(source, before, result.stderr), result.stderr
            return

        self.counts["get"] += 1
        self.unchanged.add(source)
        self.check_models(source, just_deleted | before, after)
        for line in result.stderr.splitlines():
            assert "edited" not in line or not any(json.dumps(name, ensure_ascii=False) in line for name in held), line
        for name in selected | held & files.keys():
            assert after.get(name) == files[name] or name in self.edited, name
        may_remove = deletes or "scratch" not in source
        for name in held - files.keys():
            if name not in self.adopted or not may_remove:
                assert after.get(name) == (None if may_remove else before[name]), name
            self.counts["removal" if name not in after else "retention"] += 1
            assert states or json.dumps(name, ensure_ascii=False) in result.stderr or " more" in result.stderr
        added = after.keys() - before.keys()
        assert all(after[name] == files.get(name) for name in added)
        assert all(is_weights(name) for name in added - selected), "only new weights come without a pattern"
        ours = held | added
        for family in {*self.families, Family()}:
            # Other sources or the user may have a part of the model.
            is_ours = all(name in held for name in before if family.has(name))
            if is_ours and may_remove and self.load_family(before, family) and self.load_family(files, family):
                assert self.load_family(after, family) == self.load_family(files, family), "no longer complete"
        if not (include or exclude) and after.keys() <= ours and may_remove and not self.adopted:
            for variant in VARIANTS:
                assert self.load(after, variant) == self.load(files, variant)
        for has_appeared, state in states:
            old, now, new = ({name: it[name] for name in ours if name in it} for it in (before, state, after))
            assert_one_version(now, old, new)
            assert not has_appeared or state == after
        if after != before and not states:
            assert not (self.folder / ".infinicache").exists()

        if after != before or include or exclude or source not in self.patterns:
            self.patterns[source] = include, exclude
        self.ever_fetched |= selected | added
        self.fetched = {name: other for name, other in self.fetched.items() if name in after}
        self.fetched |= dict.fromkeys(added, source)
        self.adopted = {name for name in self.adopted if after.get(name) == before[name]}
        for name in [name for name, data in self.own.items() if files.get(name) == data]:
            if name in selected or self.edited.get(name) == source:
                self.counts["adoption"] += 1
                self.adopted.add(name)
                self.fetched[name] = source
                del self.own[name]
                self.edited.pop(name, None)
                self.originals.pop(name, None)

    def check_models(self, source: str, before: Files, after: Files) -> None:
        """Checks that a successful update has left no model with parts of two versions.

        `before` includes the files that the user has just deleted.
        """
        files = self.sources[source]
        edited = {name for name, other in self.edited.items() if other == source and after[name] != files.get(name)}
        config = after.get("config.json")
        is_reconfigured = "config.json" in before and config != before["config.json"]
        is_source_config = self.fetched.get("config.json") == source
        # A configuration that the source does not list may have been evicted, and then replaced.
        is_retained = is_source_config and config and "config.json" not in files
        for family in self.families:
            tensors = self.load_family(after, family) or []
            assert len(set(map(int, tensors))) <= 1, f"shards of two versions: {tensors}"
            if is_retained:
                added = after.keys() - before.keys() - self.deleted.keys()
                assert not added & {family.single, *family.indexes}, "new weights have got an old configuration"
            if is_reconfigured and (is_source_config or config and "config.json" in self.deleted):
                parts = {family.single, *(shard for index in family.indexes for shard in shards_of(files, index))}
                assert not parts & edited, "edited weights have got a new configuration"
        for name in filter(is_weights, edited & files.keys()):
            is_stray = not any(name in (it.single, *it.indexes) for it in self.families) and not any(
                name in shards_of(files, index) for index in filter(is_weights, files)
            )
            assert is_stray or self.originals[name] == files[name], f"{name} is an edit of an earlier version"

    def is_in_the_way(self, source: str, disk: Files, message: str) -> bool:
        """Returns whether the file that a refusal names is a reason for it."""
        if not (match := re.search(rf'"{re.escape(str(self.folder))}/(.+?)" ', message)):
            return False
        name = match[1]
        files = self.sources[source]
        if "has been edited" in message:
            self.counts["refusal for edited weights"] += 1
            returns_changed = any(files.get(it) != data for it, data in self.deleted.items() if it not in disk)
            may_differ = source not in self.unchanged or name not in files or returns_changed
            return is_weights(name) and name in self.edited and may_differ
        if "could be loaded" in message:
            is_retained = name not in files and ("scratch" in source or name in self.adopted)
            return name in disk and (self.fetched.get(name) != source or is_retained)
        if name not in disk:
            return name in files and (clashes(name, disk) or (self.folder / name).is_dir())
        is_foreign = name in self.own and name not in self.edited and disk[name] != files[name]
        return is_foreign or (self.fetched | self.edited).get(name, source) != source

    def tool(self, *command: object) -> None:
        environment = (
            self.site.environment | HUB_SETTINGS | {"HF_ENDPOINT": self.site.mirror.url, "HF_HUB_OFFLINE": "0"}
        )
        environment["HF_HOME"] = str(self.root / "home")
        subprocess.run(list(map(str, command)), env=environment, check=True, timeout=TIMEOUT)

    def adopt(self) -> None:
        self.tool(TOOLS / "venv/bin/hf", "download", self.repository.name, "--local-dir", self.folder)
        self.fetched = dict.fromkeys(self.disk(), self.hub)
        self.counts["hf download"] += 1

    def compare(self, source: str) -> None:
        """Compares a new copy with the local directory, and with that of the standard tool."""
        self.site.check("get", "--recursive", source, ours := self.root / "ours")
        found = contents(ours)
        assert found == self.sources[source], source
        shutil.rmtree(ours)
        if not self.has_tools or source != self.main:
            return
        theirs = self.root / "theirs"
        if source == self.hub:
            self.tool(TOOLS / "venv/bin/hf", "download", self.repository.name, "--local-dir", theirs)
        else:
            self.tool(TOOLS / "s3/bin/aws", "s3", "sync", "--quiet", source.replace("infinicache:", "s3:"), theirs)
        self.counts["comparison"] += 1
        copy = contents(theirs)
        # Only the shards of other saves may be missing.
        assert found.items() <= copy.items()
        assert all(map(is_generated, copy.keys() - found.keys()))


class Overwrites:
    """Writers of every kind take turns on one step of a run. It must then load as a local directory would."""

    def __init__(self, site: Site, loaders: Loaders, seed: int, root: Path, counts: collections.Counter[str]) -> None:
        self.site = site
        self.loaders = loaders
        self.random = random.Random(seed)
        self.root = root
        self.counts = counts
        self.run_path = f"{self.random.choice(['kept', 'disk'])}/overwrites-{seed}"
        self.framework = self.random.choice(FRAMEWORKS)
        self.version = 0
        # The version of each variant, if that is certain.
        self.weights: dict[str | None, int] = {}
        # The contents that each other file may have, with None for its absence. A kill leaves several.
        self.others: dict[str, set[bytes | None]] = collections.defaultdict(lambda: {None})
        # The files that have come with a saved model, which a `save` with files may delete.
        self.saved: set[str] = set()
        self.is_checkpoint = False

    @property
    def path(self) -> str:
        return f"{self.run_path}/1"

    def run(self) -> None:
        savers = [self.save_pretrained, self.save_pretrained, self.save_step]
        savers += [self.save] * (self.framework == "transformers")
        for _ in range(OVERWRITES):
            variant = self.random.choice([None, None, "fp16"])
            writers = [*savers, self.put]
            if self.random.random() < 0.25:
                variant = self.kill(self.random.choice(savers), variant)
            elif self.weights:
                writers += [self.tune_and_put, self.put_elsewhere, self.copy_in]
                # A lookup fails while an origin is down, which a directory never is.
                if self.framework == "transformers" and self.path.startswith("kept"):
                    writers.append(self.save_without_lookup)
            writer = self.random.choice(writers)
            self.version += 1
            print(writer.__name__, self.path, variant, self.version)
            self.counts[writer.__name__] += 1
            writer(Family(self.framework, variant=variant), self.site.client)
            self.check()

    def model(self, family: Family, count: int | None = None) -> Files:
        weights = family.files(self.version, self.random.choice([0, 2, 3]) if count is None else count)
        return weights | {"config.json": self.data()}

    def data(self) -> bytes:
        return b'{"version": %d}' % self.version

    def tokenizer(self) -> Files:
        names = self.random.choice([[], [], ["tokenizer.json"], ["tokenizer.json", "chat_template.jinja"]])
        return dict.fromkeys(names, self.data())

    def record(self, family: Family, files: Files, call: Callable[[], object], *, is_model_save: bool = False) -> None:
        """Makes the `call` that writes `files` and the weights of `family`."""
        others = {name: data for name, data in files.items() if not is_weights(name)}
        self.weights.pop(family.variant, None)
        for name, data in others.items():
            self.others[name].add(data)
        if is_model_save:
            self.saved |= others.keys()
        call()
        self.weights[family.variant] = self.version
        self.others |= {name: {data} for name, data in others.items()}
        if not is_model_save:
            self.saved -= others.keys()

    def new_folder(self, files: Files) -> Path:
        write(folder := self.root / str(self.version), files)
        return folder

    def put(self, family: Family, _: Client) -> None:
        folder = self.new_folder(files := self.model(family) | self.tokenizer())
        self.record(family, files, lambda: self.site.check("put", f"s3://{self.path}", folder))

    def tune_and_put(self, family: Family, _: Client) -> None:
        """Runs the framework's own save in a fetched directory, which leaves the index of deleted shards."""
        self.site.check("get", "--recursive", f"s3://{self.path}", folder := self.new_folder({}))
        self.loaders.save(folder, self.framework, family.variant, self.version)
        self.counts["stale index"] += (folder / family.indexes[0]).exists()
        config = {"config.json": (folder / "config.json").read_bytes()}
        self.record(family, config, lambda: self.site.check("put", f"s3://{self.path}", folder))

    def put_elsewhere(self, *_: object) -> None:
        """Moves to a copy that has only some of the files."""
        folder = self.new_folder({})
        self.site.check("get", "--recursive", f"s3://{self.path}", folder, "--include=*.json,*.safetensors")
        self.run_path += "-copy"
        self.site.check("put", f"s3://{self.path}", folder)
        self.others |= {name: {None} for name in self.others if not name.endswith(".json")}
        self.is_checkpoint = False

    def copy_in(self, family: Family, client: Client) -> None:
        """Does what any S3 client does. That deletes nothing, so it writes the form of the weights that is there."""
        files = self.model(family, 0 if family.single in self.site.names(self.path) else 2)
        self.record(family, files, lambda: client.put_many({f"{self.path}/{name}": files[name] for name in files}))

    def save(self, _: Family, client: Client) -> None:
        files = (
            self.tokenizer() | {"config.json": self.data()} if not self.weights or self.random.random() < 0.5 else {}
        )
        for name in self.saved if files else ():
            self.others[name].add(None)
        tensors = {name: torch.tensor([float(self.version)]) for name in TENSORS}
        self.record(Family(), files, lambda: save(self.path, tensors, files=files, client=client), is_model_save=True)

    def save_pretrained(self, family: Family, client: Client) -> None:
        model = self.model(family)
        tokenizer = self.tokenizer()

        def call() -> None:
            save_pretrained(self.path, model, tokenizer, variant=family.variant, client=client)

        self.record(family, model | tokenizer, call, is_model_save=family == Family())

    def save_without_lookup(self, _: Family, client: Client) -> None:
        def fail(_: object) -> None:
            raise TimeoutError("the origin is down")

        with pytest.MonkeyPatch.context() as patch, pytest.warns(UserWarning, match="may remain"):
            patch.setattr("infinicache._background.Lookup.result", fail)
            self.save_pretrained(Family(), client)
        # It has deleted the manifest, which it could not amend.
        self.is_checkpoint = False

    def save_step(self, _: Family, client: Client) -> None:
        """Does what the callback for `Trainer` does."""
        family = Family(self.framework)
        state = dict.fromkeys(["optimizer.pt", "trainer_state.json"], self.data())
        folder = self.new_folder(files := self.model(family) | self.tokenizer() | state)
        self.record(family, files, lambda: _folder.upload(client, folder, self.path, Group(None)))
        self.is_checkpoint = True

    def kill(self, saver: Callable[[Family, Client], None], variant: str | None) -> str | None:
        """Interrupts a save at a random request. Returns the variant that it was writing."""
        variant = variant if saver == self.save_pretrained else None
        self.version += 1
        print("killing", saver.__name__, variant, self.version)
        try:
            saver(
                Family(self.framework, variant=variant), Mortal(self.random.randrange(10), self.site.mirror.cache.url)
            )
            return variant
        except Killed:
            self.counts["killed overwrite"] += 1
        self.is_checkpoint = False
        for from_fallback in self.ways():
            try:
                found = self.site.fetch(self.path, from_fallback=from_fallback)
            except OSError as error:
                assert re.search("another save|interrupted|no such directory", str(error)), error
                continue
            if found.get("config.json") == self.data():
                assert self.load(found, variant) in (None, [self.version] * len(TENSORS)), "a mixture of two saves"
        return variant

    def ways(self) -> list[bool]:
        return [False, True] if self.path.startswith("disk") else [False]

    def load(self, files: Files, variant: str | None) -> Loaded:
        family = Family(self.framework, variant=variant)
        return self.loaders.load({name: files[name] for name in filter(family.has, files)}, self.framework, variant)

    def check(self) -> None:
        for from_fallback in self.ways():
            found = self.site.fetch(self.path, from_fallback=from_fallback)
            for name in {*self.others, *itertools.filterfalse(is_weights, found)}:
                assert found.get(name) in self.others[name], f"a local directory has another {name}"
            for variant, version in self.weights.items():
                expected = dict.fromkeys(TENSORS, version)
                assert self.load(found, variant) == list(expected.values()), "the framework loads other weights"
                # vLLM follows an index wherever there is one.
                for index in found.keys() & Family(self.framework, variant=variant).indexes:
                    shards = [deserialize(name, found[name]) for name in shards_of(found, index)]
                    assert dict(collections.ChainMap(*shards)) == expected, "an index leads to other weights"
        for variant, version in self.weights.items():
            tensors = load(self.path, variant=variant, client=self.site.client)
            assert {name: tensor.item() for name, tensor in tensors.items()} == dict.fromkeys(TENSORS, version)
        if self.is_checkpoint:
            steps = Steps(self.site.client, self.run_path, _folder.LAYOUT)
            assert steps.latest() == 1 and "optimizer.pt" in steps.file_names(1), "the run has lost its step"


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with directories.start() as site:
        yield site


@pytest.fixture(scope="module")
def loaders() -> Iterator[Loaders]:
    with closing(Loaders(DIFFUSERS or TOOLS / "transformers/bin/python")) as loaders:
        yield loaders


def test_random_histories(site: Site, loaders: Loaders, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    counts: collections.Counter[str] = collections.Counter()
    for seed in SEEDS:
        capfd.readouterr()
        print("seed", seed)
        site.hub.limits.reset()
        (root := tmp_path / str(seed)).mkdir()
        History(site, loaders, seed, root, counts).run()
        shutil.rmtree(root)
        site.store(f"kept/{seed}", {})
    with capfd.disabled():
        print(dict(counts))
    if len(SEEDS) >= 40:
        assert {"comparison", "kill", "killed save", "refusal", "removal", "retention", "upload back"} <= counts.keys()
        assert all(counts[it] for it in ["refusal for edited weights", "replaced weights", "touch", "truncation"])


@pytest.mark.filterwarnings("ignore:saved .*, but a loader may take")
def test_random_overwrites(site: Site, loaders: Loaders, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    counts: collections.Counter[str] = collections.Counter()
    # Each step has several loads, so these get a third of the seeds.
    for seed in range(SEEDS.start // 3, SEEDS.stop // 3):
        capfd.readouterr()
        print("seed", seed)
        (root := tmp_path / str(seed)).mkdir()
        Overwrites(site, loaders, seed, root, counts).run()
        shutil.rmtree(root)
    with capfd.disabled():
        print(dict(counts))
    if len(SEEDS) >= 40:
        assert all(counts[it] for it in ["killed overwrite", "put_elsewhere", "save_without_lookup", "stale index"])
