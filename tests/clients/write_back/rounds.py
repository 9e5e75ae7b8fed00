"""Kills a worker, two nodes and the leader at random times after a checkpoint, which must arrive intact and in order.

Run it in tests/clients as `python -m write_back.rounds`. INFINICACHE_TEST_BINARY selects the build.
"""

import argparse
import io
import itertools
import json
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from mirrors.cache import BINARY, Cache
from mirrors.clients import fetch
from mirrors.system import LOCAL, MIB, Sandbox, kill, until

from .case import VARIABLES
from .origin import Minio, Origin, client


class Stage:
    """One cache with two proxies, and its origin."""

    def __init__(self, sandbox: Sandbox, minio: Minio) -> None:
        self.origin = Origin(sandbox, minio, latency=0.15)
        # After a failover, the second change of a key can wait for three timeouts.
        bucket = f"ckpt={self.origin.url},write=back,survive=nodes,origin-timeout=2s"
        self.cache = Cache(sandbox, ["--proxies", "2", "--bucket", bucket], **VARIABLES)
        self.front = f"front --listen {LOCAL}:0 --s3-port 0 --server {LOCAL}:{self.cache.port} --bucket {bucket}"
        self.s3 = client(self.cache.s3, attempts=5)

    def is_healthy(self, admin: str) -> bool:
        self.cache.wake()
        report = json.loads(fetch(f"http://{admin}", "/report").body)
        is_repaired = not report["degraded_objects"] and all(node["state"] == "active" for node in report["nodes"])
        return is_repaired and report["workers"] >= 2

    def play(self, seed: int) -> bool:
        """Runs one round. Returns whether the leader died before the flush had finished."""
        draw = random.Random(seed)
        worker = self.cache.sandbox.start([BINARY, *self.front.split()], self.cache.log.with_name("front"), **VARIABLES)
        until(lambda: self.is_healthy(self.cache.roles()[0]["admin"]), "the cache has recovered")
        nodes = json.loads(fetch(self.cache.activator, "/").body)["nodes"]
        leader = self.cache.roles()[0]["pid"]
        victims = [leader, worker.pid, *(it["processes"][-1]["pid"] for it in draw.sample(nodes, 2))]
        sizes = {"parts": 8 * MIB + 1, "whole": 2 * MIB, "small": 1000, "empty": 0, "more": 100_000, "commit": 10}
        objects = {f"{seed}/{name}": draw.randbytes(size) for name, size in sizes.items()}
        self.origin.changed.clear()
        for key, body in objects.items():
            self.s3.upload_fileobj(io.BytesIO(body), "ckpt", key)

        was_unflushed = False
        for victim in draw.sample(victims, 4):
            time.sleep(draw.uniform(0, 0.4))
            was_unflushed |= victim == leader and f"{seed}/commit" not in self.origin.changed
            kill(victim)
        until(lambda: self.cache.roles()[0]["pid"] != leader, "another proxy leads")
        self.cache.sandbox.run([BINARY, "flush", "ckpt", "--server", f"{LOCAL}:{self.cache.port}"])
        # The next leader may repeat the last write.
        order = [key for key, _ in itertools.groupby(self.origin.changed)]
        assert order == list(objects), f"seed {seed}: {order}"
        assert self.origin.objects(f"{seed}/") == objects, f"seed {seed}: the bytes differ"
        for key in objects:
            self.origin.minio.s3.delete_object(Bucket=self.origin.bucket, Key=key)
        self.cache.redis(b"FLUSHALL")
        return was_unflushed


def play(minio: Minio, seeds: Iterator[int]) -> list[bool]:
    with Sandbox() as sandbox:
        stage = Stage(sandbox, minio)
        try:
            return [stage.play(it) for it in seeds]
        except Exception:
            print(stage.cache.logged()[-10_000:], f"{len(list(seeds))} rounds are skipped")
            raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=100, help="number of rounds (default: 100)")
    parser.add_argument("--caches", type=int, default=6, help="caches that run concurrently (default: 6)")
    parser.add_argument("--seed", type=int, default=0, help="random seed of the first round")
    options = parser.parse_args()
    seeds = iter(range(options.seed, options.seed + options.rounds))
    with Sandbox() as sandbox, ThreadPoolExecutor(options.caches) as pool:
        minio = Minio(sandbox)
        results = list(itertools.chain(*pool.map(lambda _: play(minio, seeds), range(options.caches))))
    print(f"{len(results)} rounds arrived identical and in order; in {sum(results)}, the leader died with a backlog")


if __name__ == "__main__":
    main()
