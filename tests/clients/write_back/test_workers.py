"""Fronts move the bytes of pins, flushes and repair."""

import contextlib
import json
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from mirrors.cache import BINARY
from mirrors.system import LOCAL, MIB, WAIT_TIMEOUT, freeze, until

from .case import VARIABLES, Case
from .origin import client

SHARDS = {f"shard-{number}": os.urandom(2 * MIB) for number in range(6)}
MODEL = os.urandom(9 * MIB)


def with_order(url: str, order: str = "any") -> Any:
    s3 = client(url)
    s3.meta.events.register("before-sign", lambda request, **_: request.headers.add_header("x-infinicache-order", order))
    return s3


class WorkerCase(Case):
    def report(self) -> Any:
        return json.loads(self.page("/report"))

    def counter(self, name: str) -> int:
        return int(re.findall(rf"proxy_{re.escape(name)} (\d+)", self.page("/metrics"))[0])

    def moved_by(self, process: str) -> int:
        return self.counter(f'transfer_bytes_total{{process="{process}"}}')

    def start_front(self, bucket: str = "", **variables: str) -> subprocess.Popen[bytes]:
        before = self.report()["workers"]
        line = f"front --listen {LOCAL}:0 --s3-port 0 --server {LOCAL}:{self.port} --bucket {bucket or self.bucket}"
        front = self.sandbox.start([BINARY, *line.split()], self.log, **VARIABLES | variables)
        until(lambda: self.report()["workers"] > before, "the front offers to work")
        return front

    def save(self) -> None:
        for key, body in SHARDS.items():
            self.put(key, body)
        self.command("flush ckpt")
        self.assertEqual(self.origin.changed, list(SHARDS))
        self.assert_origin_has(SHARDS)

    def write_checkpoint(self) -> None:
        self.origin.fault = "deny"
        s3 = with_order(self.s3.meta.endpoint_url)
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda key: s3.put_object(Bucket="ckpt", Key=key, Body=SHARDS[key]), SHARDS))
        self.put("commit")
        for key in "old-0", "old-1":
            self.origin.put(key, b"old")
            s3.delete_object(Bucket="ckpt", Key=key)

    def assert_checkpoint_arrives(self) -> None:
        self.origin.changed.clear()
        self.origin.fault = ""
        self.command("flush ckpt")
        self.assertEqual([key.split("-")[0] for key in self.origin.changed], ["shard"] * 6 + ["commit", "old", "old"])
        self.assert_origin_has(SHARDS | {"commit": b"small"})


class Workers(WorkerCase):
    def test_leader_moves_no_bytes_beside_four_fronts(self) -> None:
        self.start()
        for _ in range(4):
            self.start_front()
        self.save()
        for key, flags in ("pinned", "--pin"), ("warmed", ""):
            self.origin.put(key, MODEL)
            self.command(f"warm ckpt/{key} {flags}")
        self.assertEqual(self.origin.downloads, 4)
        self.assertEqual([self.moved_by("leader"), self.moved_by("worker")], [0, 30 * MIB])

        # A link that closes within its first second counts as a failed connection. Its front would back off
        # from the new node at the same address, and leave a repair to the leader.
        time.sleep(1)
        self.nodes[0].kill()
        self.nodes[0].wait()
        self.start_nodes(1)
        until(lambda: self.report()["repaired_chunks"] and not self.report()["degraded_objects"], "repair has ended")
        self.assertEqual(self.moved_by("leader"), 0)
        for node in self.nodes[1:3]:
            node.kill()
        self.assertTrue(self.get("pinned") == MODEL)
        self.assertEqual(self.origin.downloads, 4)

    def test_frozen_and_misconfigured_workers_cost_a_retry(self) -> None:
        self.start()
        self.start_front(AWS_SECRET_ACCESS_KEY="wrong")
        self.start_front(self.bucket.replace("s3://origin", "s3://other"))
        frozen = self.start_front()
        freeze(frozen.pid)
        self.addCleanup(frozen.kill)
        self.save()
        self.assertEqual(self.moved_by("worker"), 0)
        self.assertGreater(self.counter("transfer_failures_total"), 0)

    def test_limit_of_the_user_holds_for_the_whole_cache(self) -> None:
        self.start(",survive=nodes,origin-concurrency=2")
        self.start_front()
        self.save()
        self.assertEqual(self.moved_by("worker"), 0)

    def test_warm_shows_its_progress_on_a_terminal(self) -> None:
        self.start()
        self.origin.put("model", MODEL)
        with contextlib.ExitStack() as stack:
            screen, terminal = (stack.enter_context(open(end, "r+b", buffering=0)) for end in os.openpty())
            command = [str(BINARY), "warm", "ckpt/model", "--server", f"{LOCAL}:{self.port}"]
            subprocess.run(command, stderr=terminal, check=True, timeout=WAIT_TIMEOUT)
            os.set_blocking(screen.fileno(), False)
            shown = bytearray()
            until(lambda: shown.extend(screen.read() or b"") or b"(1/1 file): 9.00 MiB" in shown, "the summary appears")

    def test_tasks_require_the_pool_secret(self) -> None:
        self.start()
        self.assertIn("NOPERM", self.redis('IC.TRANSFER {"offer":{"worker":1,"slots":9,"origins":[]}}'))
        self.assertEqual(self.report()["workers"], 0)

    def test_unordered_files_precede_the_commit_after_a_failover(self) -> None:
        self.start()
        with self.fails("InvalidArgument"):
            with_order(self.s3.meta.endpoint_url, "none").put_object(Bucket="ckpt", Key="a", Body=b"")
        self.write_checkpoint()
        until(lambda: "flush ckpt" in self.page("/"), "the status page shows the flush")
        self.restart()
        self.assert_checkpoint_arrives()
