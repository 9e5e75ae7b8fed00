"""Throughput on the loopback interface, relative to Valkey."""

import collections
import dataclasses
import functools

from .load import GIB, KIB, MIB, Bench, alternate, fill, ratio, size_name
from .processes import Processes, output, progress
from .servers import Cache, Valkey, hot_cache

WORKING_SETS = {"hot": 64 * MIB, "uniform": GIB, "zipf": GIB, "medium": 256 * MIB}
MOST_KEYS = {KIB: 10_000}


@dataclasses.dataclass(frozen=True)
class Row:
    group: str
    operation: str
    size: int
    connections: int = 1
    # The least acceptable ratio to Valkey.
    bar: float | None = None
    data: str = "medium"
    # leader, follower or front for the Redis protocol, or library.
    way: str = "leader"
    pipeline: int = 1
    batch: int = 1
    replicas: int = 0
    read: str = "stream"

    @property
    def name(self):
        extras = [f"-{letter}{count}" for letter, count in (("p", self.pipeline), ("b", self.batch)) if count > 1]
        return f"{self.group}/{self.operation}-{size_name(self.size)}-c{self.connections}{''.join(extras)}"

    @property
    def servers(self):
        """Rows that agree in this share servers and data."""
        return self.size, WORKING_SETS[self.data], 2 if self.way == "follower" else 1


HOT = ((100 * KIB, 0.9), (MIB, 1.0), (10 * MIB, 1.0))
LIBRARY = {"data": "uniform", "way": "library"}
ROWS = [
    *(Row("hot", "get", size, 8, bar, "hot") for size, bar in HOT),
    *(Row(way, "get", size, 8, None, "hot", way) for way in ("follower", "front") for size, _ in HOT),
    Row("zipf", "get", MIB, 8, 0.75, "zipf"),
    Row("library", "get", MIB, 8, 1.0, **LIBRARY),
    Row("library", "get", 10 * MIB, 1, 1.25, **LIBRARY),
    Row("library", "get", 100 * MIB, 1, 1.45, **LIBRARY),
    Row("library", "get", 100 * KIB, 1, 0.7, batch=64, read="buffer", **LIBRARY),
    # Both clients keep the whole value here, which costs the library one more copy.
    *(
        Row("buffer", "get", size, count, read="buffer", **LIBRARY)
        for size, count in ((MIB, 8), (10 * MIB, 1), (100 * MIB, 1))
    ),
    *(
        Row("replicated", "set", size, 1, bar, replicas=2)
        for size, bar in ((KIB, 1.0), (100 * KIB, 1.1), (MIB, 1.8), (10 * MIB, 3.6))
    ),
    Row("pipeline", "set", KIB, 50, 0.3, pipeline=16),
    *(
        Row("resp", operation, size, connections)
        for operation in ("get", "set")
        for size, connections in [(KIB, 50), *((size, count) for size, _ in HOT for count in (1, 8))]
    ),
    *(
        Row("stream", operation, size, way="library")
        for operation in ("get", "set")
        for size in (MIB, 10 * MIB, 100 * MIB)
    ),
]


@functools.cache
def has_current_flags(binary):
    return "--no-fill" in output([binary, "bench", "--help"])


@dataclasses.dataclass
class Side:
    name: str
    server: Cache | Valkey
    client: str
    target: str
    admin: str | None = None

    def run(self, row, keys, read, flags):
        flags += f" --size {row.size} --keys {keys} --mix {row.operation} -c {row.connections} -P {row.pipeline}"
        if row.data == "zipf":
            flags += " --popularity zipf:0.99"
        # An older `bench` sets the keys in every round, and always streams.
        if has_current_flags(self.client):
            flags += f" --no-fill --batch {row.batch} --read {read}"
        return Bench(self.client, self.target, flags).result()


class Servers:
    """The servers for one data set. Each is started and filled when a row first needs it."""

    def __init__(self, options, processes, size, working_set, proxies):
        self.options, self.processes, self.size, self.proxies = options, processes, size, proxies
        self.keys = max(1, min(working_set // size, MOST_KEYS.get(size, working_set)) // options.shrink)
        self.running = {}

    def cache_side(self, name, binary, row):
        if name not in self.running:
            self.running[name] = Cache(self.processes, binary, self.proxies)
            fill(self.options.client, self.running[name].entries["leader"][0], self.size, self.keys)
        cache = self.running[name]
        if row.way == "library":
            address, admin = cache.entries["leader"]
            client = binary if name == "before" else self.options.client
            return Side(name, cache, client, f"infinicache://{address}", admin)
        if row.way == "front" and "front" not in cache.entries:
            cache.start_front()
        return Side(name, cache, self.options.client, *cache.entries[row.way])

    def valkey_side(self, row):
        is_new = row.replicas not in self.running
        if is_new:
            self.running[row.replicas] = Valkey(self.processes, self.options.valkey, row.replicas)
        valkey = self.running[row.replicas]
        target = f"redis://{valkey.address}" + (f"?wait={row.replicas}" if row.replicas else "")
        if is_new:
            fill(self.options.client, target, self.size, self.keys)
        return Side("valkey", valkey, self.options.client, target)

    def sides(self, row):
        before = self.options.before
        sides = [self.cache_side("infinicache", self.options.binary, row), self.valkey_side(row)]
        # With us in the middle, both of our ratios compare neighboring rounds.
        if before and (row.read == "stream" or has_current_flags(before)):
            sides.insert(0, self.cache_side("before", before, row))
        return sides


def measure_row(options, servers, row):
    sides, keys, read = servers.sides(row), servers.keys, options.read or row.read
    ours = next(side for side in sides if side.name == "infinicache")
    if row.operation == "get" and row.way != "library":
        # The hot cache admits a value on its second read. Under Zipf, it must also find the popular ones.
        reads = f"--requests {4 * keys} -d 60s" if row.data == "zipf" else "--warm-up-reads 3 --requests 1"
        for side in sides:
            side.run(row, keys, read, f"{reads} --warm-up 0s --seed 0")
    # A new library client has yet to connect to the nodes, and to learn where the values are.
    warm_up = options.seconds * (1 if row.way == "library" and row.operation == "get" else 0.25)
    seconds = options.seconds * (2 if row.size >= 100 * MIB else 1)
    times = f"--warm-up {warm_up * 1000:.0f}ms -d {max(1, seconds * 1000):.0f}ms"
    rates, before = collections.defaultdict(list), hot_cache(ours.admin)
    for number, side in alternate(sides, options.rounds):
        rates[side.name].append(side.run(row, keys, read, f"{times} --seed {number + 1}")["requests_per_second"])
    after = hot_cache(ours.admin)
    hits, misses = (after[name] - before[name] for name in ("hit_bytes_total", "miss_bytes_total"))
    return {
        **dataclasses.asdict(row),
        "name": row.name,
        "read": read,
        "working_set": keys * row.size,
        "requests_per_second": rates,
        "ratios": {name: ratio(rates[ours.name], rates[name]) for name in rates if name != ours.name},
        "hot_cache": {
            "bytes": after.get("bytes"),
            "capacity": after.get("capacity_bytes"),
            "hit_ratio": hits / (hits + misses) if hits + misses else None,
        },
        "resident": {side.name: side.server.memory() for side in sides},
    }


def measure(options, rows):
    # New servers for each data set keep what earlier rows left out of the memory figures.
    for shared in dict.fromkeys(row.servers for row in rows):
        with Processes() as processes:
            servers = Servers(options, processes, *shared)
            for row in sorted((row for row in rows if row.servers == shared), key=lambda row: row.operation):
                result = measure_row(options, servers, row)
                ratios = (f"{it['median']:.2f} of {name}" for name, it in result["ratios"].items())
                progress(f"{row.name}: {', '.join(ratios)}")
                yield {**result, "position": ROWS.index(row)}
