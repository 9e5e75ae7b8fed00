"""Clients that load directories from an origin bucket and from a hub, pin them, and upload them."""

import collections
import dataclasses
import http.client
import itertools
import random
import shutil
import time
from typing import Protocol

from mirrors.clients import fetch, take_files
from mirrors.system import LOCAL

from . import stalls
from .content import KIB, MIB, content, random_size
from .journal import Failed, Journal, Violation
from .keys import flush
from .protocols import s3_at
from .site import MEMORY_CONTENT_BYTES, PROXIES, Endpoint, Site

Files = dict[str, bytes]
# The exit statuses of the command.
NOT_FOUND = 3
LOST = 4
LIVE_MODELS = 8
# The default of `revalidate-after`, and a margin.
REVALIDATION_SECONDS = 2.5
BYTES_PER_SECOND = 5 * MIB


@dataclasses.dataclass
class Model:
    name: str
    sizes: dict[str, int]
    revision: int = 0

    @property
    def size(self) -> int:
        return sum(self.sizes.values())

    def file(self, path: str, revision: int) -> bytes:
        return content(f"{self.name} {path} {revision}", self.sizes[path])

    def files(self) -> Files:
        return {path: self.file(path, self.revision) for path in self.sizes}


def random_model(rng: random.Random, name: str, weights_bytes: int) -> Model:
    # The names are none that the command takes for a model's index or configuration, which it would parse.
    sizes = {"notes.txt": random_size(rng, 16 * KIB), "data/words.txt": random_size(rng, MIB)}
    return Model(name, sizes | {"first.bin": weights_bytes, "data/second.bin": 1 + random_size(rng, 2 * MIB)})


class Source(Protocol):
    """An origin of models, which the test changes behind the cache."""

    kind: str

    def url(self, model: Model) -> str: ...

    def publish(self, model: Model) -> None: ...

    def remove(self, model: Model) -> None: ...

    def read_range(self, model: Model, path: str, byte_range: range) -> bytes | None:
        """Reads through a front. Returns None if the file is said not to exist."""


class BucketSource:
    kind = "bucket"

    def __init__(self, site: Site, front: Endpoint) -> None:
        self._origin = site.model_origin
        self._s3 = s3_at(front)

    def url(self, model: Model) -> str:
        return f"s3://models/{model.name}/"

    def publish(self, model: Model) -> None:
        for path, data in model.files().items():
            self._origin.put(f"{model.name}/{path}", data)

    def remove(self, model: Model) -> None:
        for path in model.sizes:
            self._origin.minio.s3.delete_object(Bucket=self._origin.bucket, Key=f"{model.name}/{path}")

    def read_range(self, model: Model, path: str, byte_range: range) -> bytes | None:
        return self._s3.read(f"models/{model.name}/{path}", byte_range).data


class HubSource:
    kind = "hub"

    def __init__(self, site: Site, front: Endpoint) -> None:
        self._hub = site.hub
        self._mirror = f"http://{LOCAL}:{front.mirror_port}"

    def url(self, model: Model) -> str:
        return f"hf://soak/{model.name}"

    def publish(self, model: Model) -> None:
        if repository := self._hub.repositories.get(("model", f"soak/{model.name}")):
            repository.commit(model.files())
        else:
            self._hub.add(f"soak/{model.name}", model.files())

    def remove(self, model: Model) -> None:
        repository = self._hub.repositories.pop(("model", f"soak/{model.name}"))
        # Each download link keeps its file in memory.
        hashes = {file.xet_hash for files in repository.commits.values() for file in files.values()}
        for signature, (_, xet_hash, *_) in list(self._hub.downloads.links.items()):
            if xet_hash in hashes:
                self._hub.downloads.links.pop(signature, None)

    def read_range(self, model: Model, path: str, byte_range: range) -> bytes | None:
        headers = {"Range": f"bytes={byte_range[0]}-{byte_range[-1]}"}
        try:
            response = fetch(self._mirror, f"/soak/{model.name}/resolve/main/{path}", headers)
        except (OSError, http.client.HTTPException) as error:
            raise Failed(repr(error)) from error
        if response.status == 404:
            return None
        if response.status != 206 or not response.is_complete:
            raise Failed(f"status {response.status} with {len(response.body)} bytes")
        return response.body


def download(site: Site, journal: Journal, kind: str, url: str, size: int, dependency: str) -> Files:
    """Returns the files that `infinicache get` fetches of a directory that must exist."""
    parent = site.sandbox.directory()

    def attempt() -> None:
        # A retry finds the directory as the failed attempt has left it, and must complete it.
        result = site.command("get", "--recursive", "--quiet", url, parent / "copy", accept=(NOT_FOUND, LOST))
        if result.returncode:
            raise Violation(f"missing or lost: {result.stdout.strip()}")

    journal.retry(kind, url, attempt, (*PROXIES, dependency), size=size)
    found = {path.removeprefix("copy/"): data for path, data in take_files(parent).items()}
    return {path: data for path, data in found.items() if not path.startswith(".infinicache")}


def check_files(journal: Journal, where: str, model: Model, found: Files, revisions: list[int]) -> None:
    for path in sorted(found.keys() | model.sizes.keys()):
        if path not in found or path not in model.sizes:
            journal.violation(f"{where}: {path} is {'unexpected' if path in found else 'lost'}")
        elif all(found[path] != model.file(path, revision) for revision in revisions):
            is_stale = found[path] == model.file(path, 0)
            journal.violation(f"{where}: {path} has {'an outdated version' if is_stale else 'wrong bytes'}")
    journal.count("bytes verified", sum(map(len, found.values())))


class Loader:
    """Publishes ever new models, changes some of them once, and loads them as directories and by ranges."""

    def __init__(self, site: Site, journal: Journal, seed: int, source: Source, front: Endpoint) -> None:
        self.name = f"{source.kind}-models-{seed}"
        self._site = site
        self._journal = journal
        self._source = source
        self._front = front
        self._rng = random.Random(self.name)
        self._numbers = itertools.count()
        self._live: list[Model] = []
        # The cache drops older models by itself, after --keep-unread.
        self._recent_urls: collections.deque[str] = collections.deque(maxlen=100)

    def step(self) -> float:
        choice = self._rng.random()
        model = self._publish() if choice < 0.45 or not self._live else self._rng.choice(self._live)
        if choice > 0.85 and model.revision == 0:
            model.revision = 1
            self._source.publish(model)
            self._journal.count("bytes published at origins", model.size)
            self._journal.sleep(REVALIDATION_SECONDS)
        self._read_range(model)
        began = time.monotonic()
        url = self._source.url(model)
        found = download(self._site, self._journal, f"command get {self._source.kind}", url, model.size, stalls.ORIGIN)
        check_files(self._journal, url, model, found, self._revisions(model, began))
        if model.size > MEMORY_CONTENT_BYTES:
            self._remove(model)
        return min(model.size / BYTES_PER_SECOND, 10)

    def finish(self) -> None:
        if self._recent_urls:
            evict(self._site, self._journal, *self._recent_urls)

    def _publish(self) -> Model:
        number = next(self._numbers)
        weights_bytes = self._rng.choice([8, 16, 24]) * MIB + self._rng.choice([-1, 0, 1, 12345])
        if number % 40 == 39:
            weights_bytes += MEMORY_CONTENT_BYTES
        model = random_model(self._rng, f"{self.name}-{number}", weights_bytes)
        self._source.publish(model)
        self._journal.count("bytes published at origins", model.size)
        self._live.append(model)
        self._recent_urls.append(self._source.url(model))
        if len(self._live) > LIVE_MODELS:
            self._remove(self._live[0])
        return model

    def _remove(self, model: Model) -> None:
        self._live.remove(model)
        self._source.remove(model)

    def _read_range(self, model: Model) -> None:
        path = "first.bin"
        length = 1 + random_size(self._rng, 4 * MIB)
        start = self._rng.randrange(model.sizes[path] - length)
        byte_range = range(start, start + length)
        subject = f"{self._source.url(model)} {path} {byte_range}"
        began = time.monotonic()
        found = self._journal.retry(
            f"range of {self._source.kind}",
            subject,
            lambda: self._source.read_range(model, path, byte_range),
            (self._front.name, stalls.ORIGIN),
            size=length,
        )
        if all(found != model.file(path, it)[start : start + length] for it in self._revisions(model, began)):
            self._journal.violation(f"{subject} {'is missing' if found is None else 'has wrong or outdated bytes'}")
        self._journal.count("bytes verified", length)

    def _revisions(self, model: Model, began: float) -> list[int]:
        """Returns the revisions that a read may have got. The old one may be served while the origin fails or lags."""
        may_be_stale = self._journal.excused_since(began - REVALIDATION_SECONDS, [stalls.ORIGIN]) > 0.5
        return [model.revision, 0] if may_be_stale else [model.revision]


def evict(site: Site, journal: Journal, *urls: str) -> None:
    dependencies = (*PROXIES, stalls.ORIGIN)
    journal.retry("command evict", urls[0], lambda: site.command("evict", *urls, accept=(NOT_FOUND,)), dependencies)


class PinnedLoader:
    """Pins a new model from time to time, and loads it also while its origin is down."""

    LOADS_PER_PIN = 12

    def __init__(self, site: Site, journal: Journal, seed: int, source: Source) -> None:
        self.name = f"{source.kind}-pins-{seed}"
        self._site = site
        self._journal = journal
        self._source = source
        self._rng = random.Random(self.name)
        self._loads = itertools.count()
        self._model: Model | None = None

    def step(self) -> float:
        number = next(self._loads)
        if not self._model or number % self.LOADS_PER_PIN == 0:
            self.finish()
            self._model = self._pin(random_model(self._rng, f"{self.name}-{number}", 8 * MIB + 1))
        url = self._source.url(self._model)
        kind = f"command get pinned {self._source.kind}"
        found = download(self._site, self._journal, kind, url, self._model.size, stalls.REVALIDATION)
        check_files(self._journal, url, self._model, found, [0])
        return 4

    def finish(self) -> None:
        if self._model:
            url = self._source.url(self._model)
            # An attempt that failed may have removed the pin.
            arguments = ("pin", "rm", url)
            self._journal.retry(
                "command pin rm", url, lambda: self._site.command(*arguments, accept=(NOT_FOUND,)), PROXIES
            )
            evict(self._site, self._journal, url)
            self._source.remove(self._model)

    def _pin(self, model: Model) -> Model:
        self._source.publish(model)
        self._journal.count("bytes published at origins", model.size)
        url = self._source.url(model)
        # A pin may have to wait for room until --protect-recent has passed, and then for the next --pin-interval.
        self._journal.retry(
            "command warm --pin",
            url,
            lambda: self._site.command("warm", "--pin", "--quiet", url),
            (*PROXIES, stalls.ORIGIN),
            size=model.size,
            limit=stalls.LIMIT + 25,
        )
        return model


class Uploader:
    """Puts directories into the write-back bucket, gets them back, and compares them with the origin."""

    def __init__(self, site: Site, journal: Journal, seed: int) -> None:
        self.name = f"directories-{seed}"
        self._site = site
        self._journal = journal
        self._rng = random.Random(self.name)
        self._numbers = itertools.count()

    def step(self) -> float:
        site = self._site
        journal = self._journal
        model = random_model(self._rng, f"{self.name}/{next(self._numbers)}", random_size(self._rng, 9 * MIB))
        url = f"s3://ckpt/{model.name}/"
        directory = site.sandbox.directory()
        for path, data in model.files().items():
            (directory / path).parent.mkdir(exist_ok=True)
            (directory / path).write_bytes(data)
        dependencies = (*PROXIES, stalls.ORIGIN, stalls.BACKLOG_ROOM)
        journal.retry("command put", url, lambda: site.command("put", url, directory), dependencies, size=model.size)
        journal.count("bytes written", model.size)
        shutil.rmtree(directory)

        check_files(
            journal, url, model, download(site, journal, "command get ckpt", url, model.size, stalls.ORIGIN), [0]
        )
        flush(site, journal, url)
        prefix = f"{model.name}/"
        stored = {key.removeprefix(prefix): data for key, data in site.write_back_origin.objects(prefix).items()}
        check_files(journal, f"at the origin, after its flush: {url}", model, stored, [0])
        arguments = ("del", "--origin", "--prefix", url)
        journal.retry("command del", url, lambda: site.command(*arguments, accept=(NOT_FOUND,)), dependencies)
        return 4

    def finish(self) -> None:
        """Does nothing, because each step deletes its directory."""
