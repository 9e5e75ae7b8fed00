"""Injects faults, and excuses the waits that docs/reference/failures.md and consistency.md allow for each."""

import collections
import contextlib
import dataclasses
import math
import os
import random
import select
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

from . import stalls
from .content import MIB, content
from .journal import Journal
from .schedule import ALWAYS_SPARED, LULL_SECONDS, Schedule
from .site import PROXIES, Process, Site, get_page

SIGNALS = {"kill": signal.SIGKILL, "term": signal.SIGTERM, "stop": signal.SIGSTOP}
NODE_ROLES = ("memory", "disk")
# The documented times, in seconds.
SLOW_NODE_WAIT = 1.3
FAILOVER = 1.5 + 2
RECOVERY_DEADLINE = 20
ORIGIN_TIMEOUT = 10
# A killed node is certain to count as dead once its replacement has responded for this long.
NODE_DEATH = 12
# `up` kills a process 30 s after SIGTERM. A signal from here has no such limit, but a node drains for no longer.
EXIT_LIMIT = 45
# The docs give no figure. The whole pool can be rewritten within 2 s, and re-encoding waits for 60 s.
REPAIR_LIMIT = 120


@dataclasses.dataclass
class Period:
    """The time from a fault until its repair, by the clock of the logs."""

    fault: str
    began: float
    ended: float = math.inf


class Injector:
    def __init__(self, site: Site, journal: Journal, seed: int, schedule: Schedule) -> None:
        self.periods: list[Period] = []
        # The number of times that each process was made to exit.
        self.exits: collections.Counter[str] = collections.Counter()
        # The clients run only while this is set.
        self.has_load = threading.Event()
        self.has_load.set()
        self._site = site
        self._journal = journal
        self._seed = seed
        self._schedule = schedule
        self._rng = random.Random(seed)
        self._spared = set(ALWAYS_SPARED)
        self._candidates: list[Process] = []

    def run(self) -> None:
        """Injects one fault after another until the schedule ends. Each begins once the previous one is repaired."""
        began = time.monotonic()
        self._journal.sleep(8)
        while fault := self._schedule.next(time.monotonic() - began):
            # With its own random numbers, a fault does not depend on how many the earlier ones have drawn.
            self._rng = random.Random(f"{self._seed} fault {len(self.periods)}")
            self._candidates = self._site.processes(self._wait_until_healthy())
            if self._schedule.spares_processes(time.monotonic() - began) and self._spared == ALWAYS_SPARED:
                standbys = [process.name for process in self._candidates if process.role == "standby"]
                self._spared.update(standbys[:1], (f"{kind}-{n}" for kind in ("node", "disk") for n in (1, 2)))
            self._inject(fault)
            self._journal.sleep(self._rng.uniform(1, 4))
        self._journal.sleep(max(0, began + self._schedule.seconds - time.monotonic()))

    def _inject(self, fault: str) -> None:
        period = Period(fault, time.time())
        self.periods.append(period)
        parts = fault.split("+")
        has_node = any(part.partition("-")[2] in NODE_ROLES for part in parts)
        with contextlib.ExitStack() as stack:
            if "leader" in fault and "origin" in fault:
                # A new leader must reach the origin once before it serves a pinned prefix.
                stack.enter_context(self._journal.excusing(stalls.REVALIDATION, ORIGIN_TIMEOUT))
            for part in parts:
                if "leader" in part:
                    self._journal.excuse(stalls.CACHE, FAILOVER + (RECOVERY_DEADLINE if has_node else 0))
                stack.enter_context(self._part(part))
                self._journal.sleep(LULL_SECONDS if part == "lull" else self._rng.uniform(0, 0.5))
            if any(part.startswith(("stop", "origin", "disk-full")) for part in parts):
                # Short of the 30 s after which a silent proxy makes writes go through to the origin.
                self._journal.sleep(self._rng.uniform(2, 22))
        # Until the leader has noticed the fault, its report would say that nothing needs a repair.
        self._journal.sleep(max(1, period.began + NODE_DEATH + 1 - time.time()) if has_node else 1)
        self._wait_until_healthy()
        period.ended = time.time()
        self._journal.log(f"{fault} is over after {period.ended - period.began:.0f} s", show=True)

    def _part(self, part: str) -> contextlib.AbstractContextManager[None]:
        action, _, target = part.partition("-")
        if action in SIGNALS and target != "client":
            return self._signal(action, target)
        self._journal.log(part, show=True)
        self._journal.count(f"fault {part}")
        if action == "origin":
            return self._disturb_origins(target)
        return {"kill-client": self._kill_client, "disk-full": self._fill_disk, "lull": self._lull}[part]()

    @contextlib.contextmanager
    def _signal(self, action: str, role: str) -> Iterator[None]:
        # A frozen proxy or front lives on, but a frozen node may be declared lost, and replaced.
        is_harmless = action == "stop" and role not in NODE_ROLES
        victims = [
            process
            for process in self._candidates
            if process.role == role
            and (is_harmless or process.name not in self._spared)
            and self._site.is_running(process)
        ]
        if not victims:
            self._journal.log(f"{action}-{role} is skipped, because no such process runs", show=True)
            yield
            return
        victim = self._rng.choice(victims)
        self._candidates.remove(victim)
        self._journal.log(f"{action}-{role}: {victim.name}, PID {victim.pid}", show=True)
        self._journal.count(f"fault {action}-{role}")
        self._journal.excuse(stalls.CACHE, SLOW_NODE_WAIT)
        with self._journal.excusing(victim.name):
            if action != "stop":
                self.exits[victim.name] += 1
            self._send(victim, SIGNALS[action])
            try:
                yield
            finally:
                if action == "stop":
                    self._send(victim, signal.SIGCONT)
            if action != "stop":
                self._replace(victim)

    def _send(self, process: Process, number: signal.Signals) -> None:
        if self._site.is_running(process):
            # An empty node may stop by itself at any time.
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, number)

    def _replace(self, victim: Process) -> None:
        self._journal.wait("an exit", lambda: f"{victim} runs" if self._site.is_running(victim) else None, EXIT_LIMIT)
        if victim.role == "front":
            self._site.start_front(victim.name)
        elif victim.name in PROXIES:
            self._journal.wait("a new proxy", lambda: self._unready_proxy([victim.name]), EXIT_LIMIT)

    @contextlib.contextmanager
    def _disturb_origins(self, how: str) -> Iterator[None]:
        hub = self._site.hub
        origins = [self._site.model_origin, self._site.write_back_origin]
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._journal.excusing(stalls.ORIGIN, ORIGIN_TIMEOUT))
            if how == "slow":
                # A slow response is no outage, so the cache waits for it also before it serves pinned content.
                stack.enter_context(self._journal.excusing(stalls.REVALIDATION, 3))
                hub.intercept = lambda _: time.sleep(3)
            else:
                # The cache retries for a while before it takes the origin to be down.
                self._journal.excuse(stalls.REVALIDATION, ORIGIN_TIMEOUT / 2)
                stack.enter_context(hub.down("refused" if how == "down" else "503"))
            for origin in origins:
                origin.latency = 3 if how == "slow" else 0
                origin.fault = {"down": "down", "throttled": "throttle", "slow": ""}[how]
            yield
            hub.intercept = lambda _: None
            for origin in origins:
                origin.latency = 0
                origin.fault = ""

    @contextlib.contextmanager
    def _fill_disk(self) -> Iterator[None]:
        filler = self._site.disks / "filler"
        # Writes may fail for about a second.
        self._journal.excuse(stalls.CACHE, 1)
        with filler.open("wb", buffering=0) as file:
            # The nodes write meanwhile, so the last free blocks are taken one by one.
            with contextlib.suppress(OSError):
                os.posix_fallocate(file.fileno(), 0, max(1, shutil.disk_usage(filler).free - 8 * MIB))
            file.seek(0, os.SEEK_END)
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(4096))
        yield
        filler.unlink()

    @contextlib.contextmanager
    def _lull(self) -> Iterator[None]:
        self.has_load.clear()
        yield
        self.has_load.set()

    @contextlib.contextmanager
    def _kill_client(self) -> Iterator[None]:
        """Kills uploads before their input ends. `emptying` checks that they have stored nothing."""
        environment = self._site.sandbox.environment(**self._site.client_variables())
        for prefix in ("plain", "s3://plain", "s3://ckpt"):
            words = self._site.command_line("put", f"{prefix}/interrupted/{len(self.periods)}", "-")
            with subprocess.Popen(
                words, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment, bufsize=0
            ) as client:
                # The input never ends, so the client is killed while it uploads or while it waits for more.
                assert client.stdin
                feed(client.stdin.fileno(), content(prefix, 10 * MIB), seconds=self._rng.uniform(0.2, 2))
                client.kill()
                # Otherwise closing its input could overtake the signal, and complete the upload.
                client.wait()
        yield

    def _unready_proxy(self, names: list[str]) -> str | None:
        proxies = self._site.proxies()
        for name in names:
            if (
                name not in proxies
                or not proxies[name]["pid"]
                or get_page(f"http://{proxies[name]['admin']}/readyz") is None
            ):
                return f"{name} is not ready"
        return None

    def _wait_until_healthy(self) -> str:
        """Returns the leader's name once the cache can survive the next fault."""
        leader = ""

        def obstacle() -> str | None:
            nonlocal leader
            found = self._site.leader()
            if not found:
                return "no proxy leads"
            leader, report = found
            return weakness(report) or self._unready_proxy(list(PROXIES))

        self._journal.wait("a repair", obstacle, REPAIR_LIMIT)
        return leader


def feed(pipe: int, data: bytes, seconds: float) -> None:
    """Writes as much of `data` as the pipe's reader takes within `seconds`, and returns only after that time."""
    deadline = time.monotonic() + seconds
    rest = memoryview(data)
    os.set_blocking(pipe, False)
    with contextlib.suppress(BrokenPipeError):
        while (left := deadline - time.monotonic()) > 0:
            if select.select([], [pipe] if rest else [], [], left)[1]:
                rest = rest[os.write(pipe, rest) :]


def weakness(report: Any) -> str | None:
    """Returns why the cache might lose a value if two more nodes failed now."""
    if report["degraded_objects"]:
        return f"{report['degraded_objects']} objects are degraded"
    if any(backlog.get("endangered_objects") for backlog in report.get("write_back", [])):
        return "unflushed writes are endangered"
    late = [node["name"] for node in report["nodes"] if node["chunks"] and node.get("slow")]
    return f"{late} respond late" if late else None
