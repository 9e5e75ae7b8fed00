"""Clients that write, overwrite, list and delete keys with ever new names, and read each other's keys."""

import collections
import hashlib
import itertools
import random
import time

from . import stalls
from .content import KIB, MIB, random_size
from .journal import Journal
from .ledger import History, Outcome, Promise
from .protocols import S3, KeyClient, Package, Redis, RequestFailed, Value, s3_at
from .site import PROXIES, Site

PROMISES = {"plain": Promise.EVICTABLE, "kept": Promise.KEPT, "ckpt": Promise.WRITTEN_BACK}
LARGEST_VALUE = 16 * MIB + 1
# After a large value, a client uses only small ones until it is back at this rate.
BYTES_PER_SECOND = MIB
SMALL_BYTES = 64 * KIB + 1
# Both limits keep the content level, so that the cache has no reason to grow.
LIVE_KEYS = 60
REMEMBERED_DELETES = 40
# A flush may wait 30 s for a request whose reply was lost (docs/reference/write-back.md), and then has to catch up.
FLUSH_LIMIT = 60

# The protocol, the process, the bucket and the bytes that each writer keeps. Those of `kept` leave room in its quota
# for each writer's largest value to exist twice, as it does during an overwrite.
WRITERS = [
    ("Redis", "proxy-0", "plain", 64 * MIB),
    ("Redis", "front-0", "plain", 64 * MIB),
    ("S3", "proxy-2", "plain", 64 * MIB),
    ("Python", "proxy-0", "plain", 64 * MIB),
    ("S3", "front-0", "kept", 10 * MIB),
    ("Redis", "proxy-1", "kept", 3 * MIB),
    ("Redis", "front-1", "kept", 3 * MIB),
    ("Python", "proxy-0", "kept", 3 * MIB),
    ("S3", "proxy-1", "ckpt", 32 * MIB),
    ("S3", "front-1", "ckpt", 32 * MIB),
    ("Python", "proxy-0", "ckpt", 10 * MIB),
]


def flush(site: Site, journal: Journal, prefix: str) -> None:
    dependencies = (*PROXIES, stalls.ORIGIN)
    journal.retry("command flush", prefix, lambda: site.command("flush", prefix), dependencies, limit=FLUSH_LIMIT)


class Writer:
    """The only writer of the keys under one prefix. It reads each version back before it replaces or deletes that."""

    def __init__(
        self, site: Site, journal: Journal, seed: int, prefix: str, client: KeyClient, lister: S3, budget: int
    ) -> None:
        self.name = prefix
        # The writers of the same bucket, including this one.
        self.peers: list[Writer] = []
        self._site = site
        self._journal = journal
        self._client = client
        self._lister = lister
        self._budget = budget
        self._rng = random.Random(f"{seed} {prefix}")
        self._bucket = prefix.partition("/")[0]
        self._promise = PROMISES[self._bucket]
        self._origin = S3(site.addresses()["minio"]) if self._promise is Promise.WRITTEN_BACK else None
        # A flushed object may have been evicted, and then only the origin has it.
        self._read_dependencies = [stalls.ORIGIN] if self._origin else []
        self._numbers = itertools.count()
        self._large_allowed_at = 0.0
        # All peers read this key often enough to lease it, while it is being overwritten.
        self._hot = History(f"{prefix}hot", self._promise)
        self._live: list[History] = []
        self._deleted: collections.deque[History] = collections.deque(maxlen=REMEMBERED_DELETES)
        # Deleted keys that may reappear, because a write to them was never answered.
        self._unsettled: list[History] = []

    def step(self) -> float:
        largest = min(LARGEST_VALUE, self._budget) if time.monotonic() > self._large_allowed_at else SMALL_BYTES
        choice = self._rng.random()
        if choice < 0.25 or not self._live:
            size = random_size(self._rng, largest)
            self._make_room(size)
            key = History(f"{self.name}{next(self._numbers)}", self._promise)
            self._change(key, size)
            self._live.append(key)
        elif choice < 0.33:
            key = self._rng.choice(self._live)
            if key.size <= largest:
                self._verify(key)
                # A value that grew could exceed the budget.
                self._change(key, min(key.size, random_size(self._rng, largest)))
        elif choice < 0.38:
            self._verify(self._hot)
            self._change(self._hot, self._rng.choice([100, 20 * KIB]))
        elif choice < 0.39:
            self._check_listing()
        else:
            self._read(self._rng.choice(self._readable(choice, largest)))
        return 0.12

    def finish(self) -> None:
        """Verifies and deletes all keys."""
        if self._origin:
            flush(self._site, self._journal, self.name)
        self._check_listing()
        for key in [self._hot, *self._live]:
            if not self._verify(key) and not key.may_change_later:
                self._journal.violation(f"{key.name} is still unflushed after a flush")
            self._change(key, None)
        if self._origin:
            flush(self._site, self._journal, self.name)
            origin = self._origin
            prefix = self._at_origin(self.name)
            listed = self._journal.retry("MinIO list", prefix, lambda: origin.sizes(prefix))
            self._check_sizes({f"ckpt/{name.partition('/')[2]}": size for name, size in listed.items()}, "the origin")
        self._check_listing()

    def _readable(self, choice: float, largest: int) -> list[History]:
        if choice < 0.65:
            return [self.peers[0]._hot]
        peer = self._rng.choice(self.peers)
        # Most reads are of recent keys, so that the older ones move to the disks and the backing store.
        keys = list(peer._deleted) if choice < 0.72 else peer._live[:] if choice < 0.76 else peer._live[-8:]
        return [key for key in keys if key.size <= largest] or [peer._hot]

    def _make_room(self, size: int) -> None:
        while len(self._live) >= LIVE_KEYS or self._live and sum(key.size for key in self._live) + size > self._budget:
            large = [key for key in self._live if key.size > SMALL_BYTES]
            key = large[0] if large and len(self._live) < LIVE_KEYS else self._live[0]
            # Deleting an unflushed object would hide whether the origin ever gets it.
            if not self._verify(key):
                return
            self._change(key, None)
            self._live.remove(key)
            self._deleted.append(key)
            if key.may_change_later:
                self._unsettled.append(key)

    def _change(self, key: History, size: int | None) -> None:
        if not self._origin:
            self._journal.only_copies[hashlib.sha256(key.name.encode()).hexdigest()[:16]] = key.name

        def attempt() -> None:
            change = key.begin(size)
            data = key.data(change)
            try:
                if data is None:
                    self._client.delete(key.name)
                else:
                    self._client.write(key.name, data)
            except RequestFailed as error:
                key.end(change, error.outcome)
                raise
            key.end(change, Outcome.ACKNOWLEDGED)

        kind = f"{self._client.protocol} {'delete' if size is None else 'write'} {self._bucket}"
        dependencies = [*self._client.servers, *([stalls.BACKLOG_ROOM] if self._origin else [])]
        self._journal.retry(kind, f"{key.name} ({size} bytes)", attempt, dependencies, size=size or 0)
        self._journal.count("bytes written", size or 0)
        self._pace(size or 0)

    def _read(self, key: History, client: KeyClient | None = None) -> Value:
        reader = client or self._client

        def attempt() -> tuple[int, Value]:
            return key.floor, reader.read(key.name)

        kind = f"{reader.protocol} read {self._bucket}"
        subject = f"{key.name} by the writer of {self.name}"
        dependencies = [*reader.servers, *self._read_dependencies]
        floor, value = self._journal.retry(kind, subject, attempt, dependencies, size=key.size)
        if problem := key.check_read(floor, value.data):
            self._journal.violation(f"{kind} by the writer of {self.name}: {problem}")
        if value.data is not None:
            self._journal.count(f"hits in {self._bucket}")
            self._journal.count("bytes verified", len(value.data))
            self._pace(len(value.data) // 2)
        elif key.size and key.floor == floor:
            self._journal.count(f"misses of written keys in {self._bucket}")
        return value

    def _verify(self, key: History) -> bool:
        """Reads one of this writer's keys, also at the origin. Returns False if the origin need not have it yet."""
        value = self._read(key)
        if not self._origin or value.data is None:
            return True
        if value.is_flushed is None:
            value = self._read(key, self._lister)
        if not value.is_flushed:
            return False
        origin = self._origin
        name = self._at_origin(key.name)
        stored = self._journal.retry("MinIO read", name, lambda: origin.read(name), size=key.size)
        if problem := key.check_read(key.floor, stored.data):
            self._journal.violation(f"at the origin, after its flush: {problem}")
        self._journal.count("objects verified at the origin")
        return True

    def _check_listing(self) -> None:
        dependencies = [*self._lister.servers, *self._read_dependencies]
        kind = f"S3 list {self._bucket}"
        self._check_sizes(self._journal.retry(kind, self.name, self._list, dependencies), "the cache")

    def _list(self) -> dict[str, int]:
        return self._lister.sizes(self.name)

    def _check_sizes(self, listed: dict[str, int], where: str) -> None:
        known = {key.name: key for key in [self._hot, *self._live, *self._deleted, *self._unsettled]}
        problems = [key.check_listing(key.floor, listed.get(name)) for name, key in known.items()]
        problems += [f"{name} has reappeared after its deletion" for name in listed.keys() - known.keys()]
        for problem in filter(None, problems):
            self._journal.violation(f"in a listing of {where}: {problem}")

    def _at_origin(self, name: str) -> str:
        return f"{self._site.write_back_origin.bucket}/{name.partition('/')[2]}"

    def _pace(self, size: int) -> None:
        self._large_allowed_at = max(self._large_allowed_at, time.monotonic()) + size / BYTES_PER_SECOND


def writers(site: Site, journal: Journal, seed: int) -> list[Writer]:
    by_bucket: dict[str, list[Writer]] = collections.defaultdict(list)
    for protocol, process, bucket, budget in WRITERS:
        endpoint = site.endpoints[process]
        s3 = s3_at(endpoint)
        client: KeyClient = Redis(endpoint) if protocol == "Redis" else s3 if protocol == "S3" else Package(site)
        writer = Writer(site, journal, seed, f"{bucket}/keys/{protocol}-{process}-{seed}/", client, s3, budget)
        writer.peers = by_bucket[bucket]
        writer.peers.append(writer)
    return [writer for peers in by_bucket.values() for writer in peers]
