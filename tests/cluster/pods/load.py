"""Usage: load.py [--probe] [--light] [--models BYTES [--read-only]]

Writes and checks objects in the bucket `data` with boto3's default settings, until /files/stop exists.
One more client has shorter timeouts. --models also reads the models of upstream.py, which have that size.
--light writes a tenth as much and less often, for a long run whose writes all stay in a backlog.
Prints `started`, and at the end a line with a name and a number for each result.
"""

import argparse
import http.client
import itertools
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ReadTimeoutError
from content import content, model
from s3 import connect, download, read

BUCKET = "data"
STOP = Path("/files/stop")
TIMEOUT_SECONDS = 2400
SLOW_SECONDS = 2
SIZES = (1_000, 10_000, 100_000, 1_000_000)
COUNTERS = ("requests", "slow", "failed", "connection_errors", "missing", "wrong")
DURATIONS = ("longest", "longest_without_timeout", "longest_after_timeout")
# The settings that docs/guide/s3.md advises.
ADVISED = Config(connect_timeout=2, read_timeout=30, retries={"mode": "standard", "max_attempts": 10})
DEFAULT_TIMEOUT_SECONDS = 60


class Worker:
    """A client that overwrites its own keys, one of each size, and reads each before it does."""

    def __init__(self, name: str, reconnects: bool, is_light: bool, config: Config | None = None) -> None:
        self.client = connect(config)
        self.client.meta.events.register("response-received.s3", self.record_attempt)
        self.reconnects = reconnects
        self.sizes = {f"load/{name}/{size}": size for size in (SIZES[:-1] if is_light else SIZES)}
        self.pause = 1 if is_light else 0.25
        self.versions = itertools.count()
        self.acknowledged: dict[str, int] = {}
        # A write that has failed may still take effect.
        self.in_doubt: dict[str, set[int]] = {key: set() for key in self.sizes}
        self.counts = dict.fromkeys(COUNTERS, 0)
        self.longest = dict.fromkeys(DURATIONS, 0.0)
        self.attempt_began = time.monotonic()
        # When the current request first had a timeout.
        self.timed_out_at: float | None = None
        for key in self.sizes:
            self.write(key)

    def record(self, counter: str, detail: object) -> None:
        self.counts[counter] += 1
        print(f"{time.strftime('%T')} {counter}: {detail}", file=sys.stderr)

    def record_attempt(self, exception: Exception | None, **_: object) -> None:
        now = time.monotonic()
        if exception:
            self.record("connection_errors", exception)
            # botocore reports a timeout while it sends as a closed connection.
            if now - self.attempt_began >= DEFAULT_TIMEOUT_SECONDS:
                self.timed_out_at = self.timed_out_at or now
        self.attempt_began = now

    def value(self, key: str, version: int) -> bytes:
        return content(f"{key}@{version}", self.sizes[key])

    def write(self, key: str) -> None:
        version = next(self.versions)
        self.in_doubt[key].add(version)
        self.client.put_object(Bucket=BUCKET, Key=key, Body=self.value(key, version))
        self.in_doubt[key].remove(version)
        self.acknowledged[key] = version

    def check(self, key: str) -> None:
        found = read(self.client, BUCKET, key)
        if found is None:
            self.record("missing", key)
        elif all(found != self.value(key, it) for it in (self.acknowledged[key], *self.in_doubt[key])):
            self.record("wrong", key)

    def measure(self, request: Callable[[str], None], key: str) -> None:
        begin = self.attempt_began = time.monotonic()
        self.timed_out_at = None
        try:
            request(key)
        except (BotoCoreError, ClientError) as error:
            self.record("failed", error)
            # A timeout within the body of a response ends no attempt, and is not retried.
            if isinstance(error, ReadTimeoutError):
                self.timed_out_at = self.timed_out_at or time.monotonic()
        self.counts["requests"] += 1
        if (elapsed := time.monotonic() - begin) > SLOW_SECONDS:
            self.record("slow", f"{request.__name__} of {key} took {elapsed:.1f} s")
        kind = "longest_after_timeout" if self.timed_out_at else "longest_without_timeout"
        for name, since in (("longest", begin), (kind, self.timed_out_at or begin)):
            self.longest[name] = max(self.longest[name], time.monotonic() - since)

    def run(self) -> None:
        keys = itertools.cycle(self.sizes)
        while not STOP.exists():
            key = next(keys)
            self.measure(self.check, key)
            self.measure(self.write, key)
            if self.reconnects:
                self.client.close()
            time.sleep(self.pause)
        for key in self.sizes:
            self.check(key)


class ModelReader:
    """Reads acme/model from the mirror and acme/weights from the bucket `weights`, without retries."""

    def __init__(self, size: int) -> None:
        self.client = connect(Config(retries={"total_max_attempts": 1}))
        sources = {"acme/model": self.from_mirror, "acme/weights": self.from_bucket}
        self.files = [(source, *file) for name, source in sources.items() for file in model(name, size).items()]
        self.counts = dict.fromkeys(("model_reads", "failed", "wrong"), 0)
        self.longest = 0.0

    def from_mirror(self, path: str) -> bytes | None:
        return download(f"{os.environ['HF_ENDPOINT']}/acme/model/resolve/main/{path}")

    def from_bucket(self, path: str) -> bytes | None:
        return read(self.client, "weights", path)

    def record(self, counter: str, detail: str) -> None:
        self.counts[counter] += 1
        print(f"{time.strftime('%T')} {counter}: {detail}", file=sys.stderr)

    def run(self) -> None:
        files = itertools.cycle(self.files)
        while not STOP.exists():
            source, path, expected = next(files)
            begin = time.monotonic()
            try:
                if source(path) != expected:
                    self.record("wrong", f"{path} {source.__name__}")
            except (BotoCoreError, ClientError, OSError, http.client.HTTPException) as error:
                self.record("failed", f"{path} {source.__name__}: {error!r}")
            self.counts["model_reads"] += 1
            self.longest = max(self.longest, time.monotonic() - begin)
            time.sleep(0.1)


class Probe:
    """Measures availability with small writes on new connections, which neither retry nor wait for each other."""

    def __init__(self) -> None:
        self.client = connect(Config(connect_timeout=3, read_timeout=3, retries={"total_max_attempts": 1}))
        self.successes: list[float] = []
        self.failures: list[float] = []

    def attempt(self, number: int) -> None:
        begin = time.monotonic()
        try:
            self.client.put_object(Bucket=BUCKET, Key=f"probe/{number % 16}", Body=b"probe")
            self.successes.append(time.monotonic())
        except (BotoCoreError, ClientError):
            self.failures.append(begin)
        self.client.close()

    def run(self) -> dict[str, int]:
        """Returns the longest time without a success, and the time from the first failure to the last."""
        begin = time.monotonic()
        numbers = itertools.count()
        with ThreadPoolExecutor(16) as pool:
            while not STOP.exists():
                pool.submit(self.attempt, next(numbers))
                time.sleep(0.3)
        assert self.successes, "no probe succeeded"
        times = sorted([begin, *self.successes, time.monotonic()])
        unavailable = max(later - earlier for earlier, later in itertools.pairwise(times))
        disrupted = max(unavailable, max(self.failures, default=0) - min(self.failures, default=0))
        return {"unavailable_ms": round(1000 * unavailable), "disrupted_ms": round(1000 * disrupted)}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--probe", action="store_true")
    parser.add_argument("--light", action="store_true")
    parser.add_argument("--models", type=int)
    parser.add_argument("--read-only", action="store_true")
    options = parser.parse_args()
    signal.alarm(TIMEOUT_SECONDS)
    STOP.unlink(missing_ok=True)
    workers = []
    if not options.read_only:
        # Only new connections notice an endpoint that refuses them.
        workers = [Worker(str(it), reconnects=it == 0, is_light=options.light) for it in range(4)]
        workers.append(Worker("advised", reconnects=False, is_light=options.light, config=ADVISED))
    readers = [ModelReader(options.models)] if options.models else []
    clients: list[Worker | ModelReader] = [*workers, *readers]
    probe = Probe() if options.probe else None
    with ThreadPoolExecutor(len(clients)) as pool:
        runs = [pool.submit(it.run) for it in clients]
        print("started", flush=True)
        results = probe.run() if probe else {}
        for run in runs:
            run.result()
    counts = Counter(dict.fromkeys(COUNTERS, 0))
    for client in clients:
        counts.update(client.counts)
    results |= counts
    if workers:
        *defaults, advised = workers
        results |= {f"{name}_ms": round(1000 * max(it.longest[name] for it in defaults)) for name in DURATIONS}
        results["longest_advised_ms"] = round(1000 * advised.longest["longest"])
    if readers:
        results["longest_model_read_ms"] = round(1000 * readers[0].longest)
    for name, value in results.items():
        print(name, value)


if __name__ == "__main__":
    main()
