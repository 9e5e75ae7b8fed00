"""Random histories of sources and of one fetched directory, against plain local files and the standard tools.

DIRECTORY_SEEDS chooses the seeds, as FIRST..END. `scripts/test-python-long directories` runs more of them.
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
from collections.abc import Iterator
from pathlib import Path

import directories
import pytest
import torch
from directories import Files, Site, assert_one_version, killing_at, write
from harness import TIMEOUT, TOOLS, Killed, Mortal
from mirrored import HUB_SETTINGS
from samples import contents

from infinicache import fetch_directory
from infinicache.safetensors import save

SEEDS = range(*map(int, os.environ.get("DIRECTORY_SEEDS", "0..40").split("..")))
STEPS = 16
# A start of `aws` or `hf` takes longer than a whole history, so only every such history has them.
TOOLS_EVERY = 10

SINGLE, INDEX = "model.safetensors", "model.safetensors.index.json"
SAVED = ["config.json", "tokenizer.json", "1_Pooling/config.json"]
# `a` is a file at one time, and a directory at another.
OTHERS = ["notes.txt", "logs/events", "a", "a/b", "é #1.txt"]
PATTERNS = ["*.json", "*.safetensors", "logs/", "*.txt", "a*"]

pytestmark = pytest.mark.usefixtures("patient_saves")


def is_weights(name: str) -> bool:
    return name.startswith("model")


def clashes(name: str, files: Files) -> bool:
    return any(other.startswith(f"{name}/") or name.startswith(f"{other}/") for other in files)


def selects(include: list[str], exclude: list[str], name: str) -> bool:
    def matches(patterns: list[str]) -> bool:
        return any(fnmatch.fnmatchcase(name, re.sub("/$", "/*", pattern)) for pattern in patterns)

    return (not include or matches(include)) and not matches(exclude)


def loaded(files: Files) -> list[bytes | None]:
    """Returns the weights that transformers takes from a directory."""
    if SINGLE in files or INDEX not in files:
        return [files.get(SINGLE)]
    return [files.get(name) for name in json.loads(files[INDEX])["weight_map"].values()]


class History:
    def __init__(self, site: Site, seed: int, root: Path, counts: collections.Counter[str]) -> None:
        self.site = site
        self.random = random.Random(seed)
        self.root = root
        self.folder = root / "model"
        self.counts = counts
        self.has_tools = seed % TOOLS_EVERY == 0
        self.numbers = itertools.count()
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
        # The names that the last save of each source has recorded, and the files that have the mark of a save.
        self.recorded: dict[str, set[str]] = collections.defaultdict(set)
        self.saved: dict[str, set[str]] = collections.defaultdict(set)
        # The source of each fetched file, the files that the user has written, and those of them that were fetched.
        self.fetched: dict[str, str] = {}
        self.own: Files = {}
        self.edited: dict[str, str] = {}
        # The user's files that were found to equal a source's. They may stay when it loses them.
        self.adopted: set[str] = set()
        self.ever_fetched: set[str] = set()
        self.patterns: dict[str, tuple[list[str], list[str]]] = {}

    def run(self) -> None:
        changes = [self.save, self.upload, self.upload, self.change, self.change, self.copy]
        edits = [self.edit, self.edit, self.upload_back]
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

    def set_files(self, source: str, files: Files) -> None:
        """Records the files that a source has after a change by another tool than `save`."""
        old, self.sources[source] = self.sources[source], files
        self.saved[source] = {name for name in self.saved[source] if files.get(name) == old[name]}
        if files.get(INDEX) != old.get(INDEX):
            self.recorded[source] = set()
        if source == self.hub:
            self.repository.commit(files)

    def save(self, source: str) -> None:
        if source == self.hub:
            return
        path = source.removeprefix("infinicache://")
        old = self.sources[source]
        files = {name: self.data() for name in ["config.json", *self.some(SAVED[1:])]}
        weights = {"w": torch.tensor(next(self.numbers))}
        replaced = set(self.saved[source])
        deleted = replaced & self.recorded[source] - files.keys()
        try:
            client = Mortal(self.random.randrange(12), self.site.mirror.cache.url)
            save(path, weights, files=files, client=client)
        except Killed:
            self.counts["killed save"] += 1
            deleted = set()
            self.check_killed_save(path, old, files)
            save(path, weights, files=files, client=self.site.client)
        index = self.site.client.get(f"{path}/{INDEX}")
        [shard] = json.loads(index)["weight_map"].values()
        new = files | {INDEX: index, shard: self.site.client.get(f"{path}/{shard}")}
        # A killed save may leave the plain shards that its first index has replaced. No index names those.
        listed = self.site.names(path)
        # If an upload or a killed save has replaced their index, the files of an earlier save are only left out.
        assert not listed & deleted
        self.site.client.delete_many(f"{path}/{name}" for name in replaced - files.keys())
        stays = {name for name in old if name in listed and re.fullmatch(r"model-\d+-of-.*", name)}
        self.sources[source] = {
            name: data for name, data in old.items() if name in stays or not (is_weights(name) or name in replaced)
        } | new
        self.recorded[source] = set(files)
        self.saved[source] = set(files)

    def check_killed_save(self, path: str, old: Files, files: Files) -> None:
        try:
            with pytest.MonkeyPatch.context() as patch:
                # Its pauses wait for a save that still runs.
                patch.setattr("infinicache._directory.retry_if_replaced", lambda load: load())
                with fetch_directory(path, client=self.site.client) as folder:
                    found = contents(folder)
        except OSError as error:
            assert re.search("another save|interrupted|no such directory", str(error)), error
            return
        is_old = loaded(found) == loaded(old)
        expected = {name: old.get(name) for name in files} if is_old else files
        assert None not in loaded(found) or is_old
        # The save may have overwritten a file that belongs to neither, which is then left out.
        assert all(found.get(name) in (data, None) for name, data in expected.items()), (found, old, files)
        assert is_old or files.items() <= found.items()

    def new_model(self) -> Files:
        count = self.random.randrange(3)
        shards = [f"model-{number:05}-of-{count + 1:05}.safetensors" for number in range(1, count + 2)]
        index = json.dumps({"weight_map": {name: name for name in shards}, "metadata": {"id": next(self.numbers)}})
        weights = {name: self.data() for name in shards} | {INDEX: index.encode()} if count else {SINGLE: self.data()}
        return weights | {name: self.data() for name in ["config.json", *self.some([*SAVED[1:], "notes.txt"])]}

    def upload(self, source: str) -> None:
        """Uploads a new model over whatever is there."""
        files = self.new_model()
        deletes = self.random.random() < 0.4
        exclude = self.some(["logs/", "*.txt"]) if source != self.hub else []
        if source != self.hub:
            write(folder := self.root / f"upload-{next(self.numbers)}", files | {".cache/huggingface/.gitignore": b"*"})
            self.site.check("put", source, folder, *(f"--exclude={it}" for it in exclude), *["--delete"] * deletes)
        old = self.sources[source].items()
        stays = {
            name: data for name, data in old if not selects([], exclude, name) or not (deletes or is_weights(name))
        }
        self.set_files(source, stays | {name: data for name, data in files.items() if selects([], exclude, name)})

    def upload_back(self, source: str) -> None:
        """Uploads the fetched directory with `--delete`, if it has one source and the weights that it was given."""
        disk = self.disk()
        old = self.sources[source]
        weights = {name for name in disk if is_weights(name)}
        if source == self.hub or self.patterns.keys() != {source} or any(clashes(name, old) for name in disk):
            return
        if not disk or any(name.endswith(".json") and disk[name] != old.get(name) for name in weights):
            return
        if not weights <= old.keys() or not self.recorded[source] <= disk.keys():
            return
        self.counts["upload back"] += 1
        self.site.check("put", source, self.folder, "--delete")
        path = source.removeprefix("infinicache://")
        left = self.site.names(path)
        assert {name: self.site.client.get(f"{path}/{name}") for name in disk} == disk
        for name in old.keys() - disk.keys():
            if selects(*self.patterns[source], name):
                assert name not in left
            elif name not in self.ever_fetched:
                assert name in left, "it was left out by the patterns"
        self.set_files(source, {name: data for name, data in old.items() if name in left} | disk)
        # An uploaded file has no mark.
        self.saved[source] -= disk.keys()
        if None in loaded(self.sources[source]):
            self.upload(source)

    def change(self, source: str) -> None:
        """Writes or deletes one file, as any S3 client does."""
        files = dict(self.sources[source])
        name = self.random.choice([*SAVED, *OTHERS, *OTHERS])
        doomed = {other for other in files if clashes(other, {name: b""})}
        if name in files and name not in self.recorded[source] and self.random.random() < 0.5:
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
        """Writes or deletes a file in the fetched directory."""
        disk = self.disk()
        name = self.random.choice([*sorted(disk.keys() - {INDEX}), "mine.txt", "logs/mine", "notes.txt"])
        if name in disk and self.random.random() < 0.3:
            (self.folder / name).unlink()
            self.own.pop(name, None)
            self.fetched.pop(name, None)
            self.edited.pop(name, None)
        elif not clashes(name, disk):
            self.own[name] = self.data()
            write(self.folder, {name: self.own[name]})
            if name in self.fetched:
                self.edited[name] = self.fetched.pop(name)
        self.adopted.discard(name)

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

        for state in [after, *(state for _, state in states)]:
            # The user's files and those of other sources stay. Only a user's copy of a source's file may be updated.
            assert all(state.get(name) == data for name, data in before.items() if name not in held), (before, state)
        if result.returncode:
            self.counts["refusal"] += 1
            assert after == before
            assert not selected or self.is_in_the_way(source, before, result.stderr), result.stderr
            return

        self.counts["get"] += 1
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
        weights = {name for name in held if is_weights(name)}
        if weights and None not in loaded(before) and not any(map(is_weights, self.own)) and may_remove:
            # A model that was complete still is, unless only the number of its shards has grown.
            if weights - files.keys() and None not in loaded(files):
                assert loaded(after) == loaded(files)
        ours = held | added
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

    def is_in_the_way(self, source: str, disk: Files, message: str) -> bool:
        """Returns whether the file that a refusal names is a reason for it."""
        if not (match := re.search(rf'"{re.escape(str(self.folder))}/(.+?)" ', message)):
            return False
        name = match[1]
        files = self.sources[source]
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
        # Only the leftovers of other saves may be missing.
        assert found.items() <= copy.items()
        assert all(name in SAVED or re.match("model-[0-9a-f]{12}-", name) for name in copy.keys() - found.keys())


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with directories.start() as site:
        yield site


def test_random_histories(site: Site, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    counts: collections.Counter[str] = collections.Counter()
    for seed in SEEDS:
        capfd.readouterr()
        print("seed", seed)
        site.hub.limits.reset()
        (root := tmp_path / str(seed)).mkdir()
        History(site, seed, root, counts).run()
        shutil.rmtree(root)
        site.store(f"kept/{seed}", {})
    with capfd.disabled():
        print(dict(counts))
    if len(SEEDS) >= 40:
        assert {"comparison", "kill", "killed save", "refusal", "removal", "retention", "upload back"} <= counts.keys()
