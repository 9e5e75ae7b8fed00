"""Compares the cache's figures with what its clients and its origin have counted, after random loads."""

import collections
import contextlib
import http.client
import json
import os
import random
import re
import shutil
import socket
import sys
import time
from urllib.parse import urlsplit

from .cache import NO_RECHECKS, mirror_of
from .case import Case, together
from .clients import fetch
from .hub import MIB, Hub
from .system import LOCAL, until

SECRET = "the secret of the figures"
# The first seed, and the one after the last.
SEEDS = range(*map(int, os.environ.get("FIGURES_SEEDS", "0..3").split("..")))
STEPS = 24
MODELS = ["first", "second"]
# Both sides of the sizes at which a read is counted in another way.
SIZES = {"a.bin": 33 * MIB + 5, "b.bin": 8 * MIB + 1, "c.bin": 3 * MIB, "d.bin": 200_000}
MODEL_BYTES = sum(SIZES.values())
# What a canceled response may have left in the buffers of its connection.
BUFFERED_BYTES = 8 * MIB


class Loads:
    """Random loads of models through a mirror and through buckets, from a proxy and from a front."""

    def __init__(self, case, seed):
        self.case, self.random, self.sandbox = case, random.Random(seed), case.sandbox
        self.hub = Hub(self.sandbox)
        self.files = []
        for model in MODELS:
            added = self.hub.add(f"acme/{model}", {name: self.random.randbytes(size) for name, size in SIZES.items()})
            self.files += added.commits[added.refs["main"]].values()
        services = mirror_of("huggingface", self.hub, NO_RECHECKS)
        services += [self.hub.bucket(model, f"acme/{model}") + ",ttl=1h" for model in MODELS]
        self.tier = ["small", "disk", "store"][seed % 3]
        tiers = {
            # It holds only a part of one model.
            "small": [],
            "disk": ["--disks", f"400MiB:{self.sandbox.directory()}", "--keep-free-percent=0", "--demote-after=1s"],
            "store": ["--store", self.sandbox.directory(), "--backup-after=1s", "--park-after=2s"],
        }
        pool = f"--nodes 6 --data 4 --parity 2 --memory {'12MiB' if self.tier == 'small' else '96MiB'}"
        self.cache = case.start(*services, *tiers[self.tier], pool=pool, INFINICACHE_SECRET=SECRET).wake()
        self.servers = [(self.cache.url, self.cache.s3), self.start_front(services)]
        self.received = self.cancellations = 0
        # The requests that the download host has received during each step.
        self.fetches = []

    def start_front(self, services):
        mirror, s3, redis = (self.sandbox.port() for _ in range(3))
        words = f"front --server {LOCAL}:{self.cache.port} --listen {LOCAL}:{redis} --mirror-port {mirror} --s3-port {s3}"
        variables = {"INFINICACHE_SECRET": SECRET, "INFINICACHE_MIRROR_CACHE_TIMEOUT": "60s"}
        self.sandbox.start([self.cache.binary, *words.split(), *services], self.cache.log, **variables)
        urls = f"http://{LOCAL}:{mirror}", f"http://{LOCAL}:{s3}"
        until(lambda: fetch(urls[0], "/healthz").status == 200, "the front is running")
        return urls

    def step(self):
        self.model, self.is_mirrored = self.random.choice(MODELS), self.random.random() < 0.5
        self.name = f"hf://acme/{self.model}" if self.is_mirrored else f"s3://{self.model}/"
        actions = [self.get, self.get, self.download, self.read_ranges, self.cancel, self.evict, self.move]
        earlier = len(self.hub.downloads.requests)
        self.random.choice(actions)()
        self.fetches.append(self.hub.downloads.requests[earlier:])

    def refetched(self):
        """Returns the bytes that the origin has sent beyond the size of their file, within one step."""
        sizes = {f"/objects/{file.xet_hash}": len(file.content) for file in self.files}
        excess = 0
        for requests in self.fetches:
            sent = collections.Counter()
            for request in requests:
                sent[request.path] += request.sent
            excess += sum(max(0, count - sizes[path]) for path, count in sent.items())
        return excess

    def choose_file(self, name):
        """Returns the URL of a server, and the path of a file there."""
        mirror, s3 = self.random.choice(self.servers)
        if self.is_mirrored:
            commit = self.hub.repositories["model", f"acme/{self.model}"].refs["main"]
            return mirror, f"/acme/{self.model}/resolve/{commit}/{name}"
        return s3, f"/{self.model}/{name}"

    def get(self):
        """Loads a model on up to three hosts at once, which read from the nodes where they can."""
        servers = self.random.choices(self.servers, k=self.random.randint(1, 3))

        def load(number):
            directory, (mirror, s3) = self.sandbox.directory(), servers[number]
            variables = {"INFINICACHE_SERVERS": s3, "INFINICACHE_MIRROR_URL": mirror}
            line = self.cache.command("get", "-r", self.name, directory / "copy", **variables).stderr
            shutil.rmtree(directory)
            self.case.assertIn(f": {MODEL_BYTES / MIB:.1f} MiB in ", line)

        together(len(servers), load)
        self.received += len(servers) * MODEL_BYTES

    def download(self, name=None):
        name = name or self.random.choice(list(SIZES))
        places = [self.choose_file(name) for _ in range(self.random.randint(1, 4))]
        self.received += sum(together(len(places), lambda number: len(fetch(*places[number]).body)))

    def read_ranges(self):
        """Reads a file in concurrent ranges, as `aws s3 cp` does."""
        place, length = self.choose_file("a.bin"), self.random.choice([3 * MIB, 8 * MIB])
        ranges = [f"bytes={start}-{start + length - 1}" for start in range(0, SIZES["a.bin"], length)]
        read = together(len(ranges), lambda number: len(fetch(*place, {"Range": ranges[number]}).body))
        self.received += sum(read)

    def cancel(self):
        """Gives up a download, and starts it again."""
        url, path = self.choose_file("a.bin")
        with contextlib.closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=90)) as connection:
            connection.connect()
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
            connection.request("GET", path)
            with connection.getresponse() as response:
                self.received += len(response.read(self.random.randint(1, 10 * MIB)))
        self.cancellations += 1
        self.download("a.bin")

    def evict(self):
        """Leaves a model partly cached."""
        self.cache.command("evict", f"{self.name.rstrip('/')}/{self.random.choice(list(SIZES))}", check=False)

    def move(self):
        """Gives the content time to move to its slower tier."""
        if self.tier != "small":
            time.sleep(3)

    def report(self):
        return json.loads(fetch(self.cache.admin, "/report").body)

    def cached(self, name):
        return json.loads(self.cache.command("cached", name, "--json").stdout)["total"]

    def until_moved(self, name, size):
        field = "disk_bytes" if self.tier == "disk" else "parked_bytes"
        until(lambda: self.cached(name)[field] == size, f"the model has moved to the {self.tier}")


class Figures(Case):
    def test_figures_agree_with_the_clients_and_the_origin(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.setUp()
                loads = Loads(self, seed)
                for _ in range(STEPS):
                    loads.step()
                self.check_totals(loads, seed)
                if loads.tier != "small":
                    self.check_next_load(loads)
                self.doCleanups()

    def test_read_of_a_moved_object_counts_once(self):
        """The front remembers where the object was, so it has to look it up twice."""
        loads = Loads(self, seed=0)
        _, front = loads.servers[1]
        for _ in range(3):
            for _ in range(4):
                loads.received += len(fetch(front, "/first/d.bin").body)
                until(lambda: loads.cached("s3://first/")["cached_bytes"], "the object is cached")
            self.cache.command("evict", "s3://first/d.bin")
        self.assertEqual(sum(self.settled_sources(loads).values()), loads.received)

    def settled_sources(self, loads):
        """Waits for the reports of all reads, and returns their bytes by source."""
        until(lambda: sum(loads.report()["read_bytes"].values()) >= loads.received, "all reads are counted")
        # Waiting longer cannot fail this. It lets bytes show that are counted twice.
        time.sleep(0.5)
        return loads.report()["read_bytes"]

    def check_totals(self, loads, seed):
        sources = self.settled_sources(loads)
        total, sent = sum(sources.values()), loads.hub.network.sent
        self.assertLessEqual(total, loads.received + loads.cancellations * BUFFERED_BYTES)
        collections = loads.report()["collections"]
        self.assertAlmostEqual(sum(it["fetched_bytes"] for it in collections), sent, delta=sent / 50)
        self.assertEqual(sum(it["miss_bytes"] for it in collections), sources["origin"])
        self.assertEqual(sum(it["hit_bytes"] for it in collections), total - sources["origin"])

        metrics = fetch(loads.cache.admin, "/metrics").body.decode()
        counters = re.findall(r'^infinicache_proxy_read_source_bytes_total\{source="(\w+)"\} (\d+)', metrics, re.M)
        self.assertEqual({source: int(value) for source, value in counters}, sources)
        page = re.sub(r"(<[^>]*>|\s)+", " ", fetch(loads.cache.admin, "/").body.decode())
        shown = float(re.search(r"hit ratio ([\d.]+) %", page)[1])
        self.assertAlmostEqual(shown, 100 * (1 - sources["origin"] / total), delta=0.1)

        # A cache that is too small may evict a page that it has fetched ahead, and fetch it again. No client has read
        # the first copy, so that is no miss. But a second fetch for another client is one.
        fewest, most = sent - loads.refetched(), sent
        print(f"seed {seed}: {sources['origin']} bytes missed, of {fewest} to {most}", file=sys.stderr)
        self.assertGreaterEqual(sources["origin"], fewest - loads.received / 50)
        self.assertLessEqual(sources["origin"], most + loads.received / 50)

    def check_next_load(self, loads):
        """Checks that `cached` and `stat` tell where the bytes of a load will come from, and that it says so too."""
        for name, loads.is_mirrored in ("hf://acme/first", True), ("s3://first/", False):
            loads.name = name
            loads.get()
            self.cache.command("evict", f"{name.rstrip('/')}/b.bin")
            rest = MODEL_BYTES - SIZES["b.bin"]
            loads.until_moved(name, rest)
            stat = json.loads(self.cache.command("stat", name, "--json").stdout)
            for totals in loads.cached(name), stat:
                self.assertEqual(totals["cached_bytes"] + totals["parked_bytes"], rest, totals)

            before = self.settled_sources(loads)
            line = self.cache.command("get", "-r", name, self.sandbox.directory() / "copy").stderr
            loads.received = sum(before.values()) + MODEL_BYTES
            added = {source: count - before[source] for source, count in self.settled_sources(loads).items()}
            self.assertEqual(sum(added.values()), MODEL_BYTES, added)
            # The file's last byte is a short read, which hits if it has been fetched ahead.
            self.assertAlmostEqual(added["origin"], SIZES["b.bin"], delta=1)
            self.assertGreater(added[loads.tier], SIZES["a.bin"] / 2, added)
            self.assertIn(f"{SIZES['b.bin'] / MODEL_BYTES:.0%} from the origin", line)
            self.assertIn("from disks" if loads.tier == "disk" else "from the backing store", line)
