"""Samples the resources of each process, and the leader's report."""

import collections
import contextlib
import dataclasses
import json
import os
import re
import stat
import time
from pathlib import Path
from typing import Any

from . import stalls, trends
from .journal import Journal
from .keys import LARGEST_VALUE
from .site import DISK_NODE_BYTES, MEMORY_NODE_BYTES, STORE_BYTES, Process, Site, get_page
from .trends import DESCRIPTORS, DISK, MEMORY, THREADS, Resource, Trend

# The backing store outlives all processes, and is judged like one.
STORE = Process("store", "store", 0)
# What a role may fill with content. A node also keeps the memory of deleted values (docs/reference/limits.md).
CAPACITIES = {("memory", MEMORY): MEMORY_NODE_BYTES, ("disk", DISK): DISK_NODE_BYTES, ("store", DISK): STORE_BYTES}
# The leader's counters that show which paths a run has taken.
COUNTERS = (
    "demoted_objects",
    "promoted_objects",
    "restored_objects",
    "repaired_chunks",
    "evacuated_chunks",
    "reencoded_objects",
    "leased_reads",
    "members_scaled_down",
    "objects_lost",
)


def usage(pid: int) -> dict[Resource, int]:
    """Returns what a process uses. Raises OSError or KeyError if it has exited."""
    status = dict(line.partition(":")[::2] for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    descriptors = list(Path(f"/proc/{pid}/fd").iterdir())
    unlinked = {}
    for descriptor in descriptors:
        with contextlib.suppress(OSError):
            file = descriptor.stat()
            # A disk node's file has no name, so no directory shows its size.
            if stat.S_ISREG(file.st_mode) and file.st_nlink == 0 and "memfd:" not in os.readlink(descriptor):
                unlinked[file.st_dev, file.st_ino] = file.st_blocks * 512
    return {
        # Without the program's own pages, which the kernel loads and drops as it likes.
        MEMORY: sum(int(status[field].split()[0]) for field in ("RssAnon", "RssShmem", "VmSwap")) << 10,
        DESCRIPTORS: len(descriptors),
        THREADS: int(status["Threads"]),
        DISK: sum(unlinked.values()),
    }


def directory_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(os.path.join(parent, name)).st_size
    return total


@dataclasses.dataclass(frozen=True)
class Life:
    """A process in one role. A standby proxy that becomes the leader needs more memory, and so begins a new life."""

    process: Process
    # The leader's epoch, because a proxy may lead several times.
    term: int = 0


class Monitor:
    def __init__(self, site: Site, journal: Journal, out: Path, interval: float) -> None:
        self.interval = interval
        self._site = site
        self._journal = journal
        self._file = (out / "samples.jsonl").open("w", buffering=1)
        self._series: dict[tuple[Life, Resource], list[tuple[float, float]]] = collections.defaultdict(list)
        # Each leader counts from zero.
        self._counters_by_epoch: dict[int, dict[str, int]] = {}

    def sample(self) -> None:
        self._site.forget_requests()
        found = self._site.leader()
        # Without a leader, the roles of the proxies are unknown.
        if not found:
            return
        leader, report = found
        self._excuse_full_backlog(report)
        self._read_counters(leader, report)
        usages = {STORE: {DISK: directory_bytes(self._site.store)}}
        for process in self._site.processes(leader):
            with contextlib.suppress(OSError, KeyError):
                usages[process] = usage(process.pid)
        now = time.monotonic()
        rows = []
        for process, values in usages.items():
            life = Life(process, report["epoch"] if process.role == "leader" else 0)
            for resource, value in values.items():
                self._series[life, resource].append((now, value))
            rows.append(dataclasses.asdict(process) | {it.name: round(values[it] / it.unit, 1) for it in values})
        # These two repeat the last minutes in each report.
        state = {name: value for name, value in report.items() if name not in ("throughput", "slow_commands")}
        print(json.dumps({"time": time.time(), "processes": rows, "report": state}), file=self._file)

    def judge(self) -> dict[tuple[Life, Resource], Trend]:
        return {
            (life, resource): trends.judge(resource, samples[:], CAPACITIES.get((life.process.role, resource), 0))
            for (life, resource), samples in list(self._series.items())
        }

    def counters(self) -> collections.Counter[str]:
        total: collections.Counter[str] = collections.Counter()
        for counters in list(self._counters_by_epoch.values()):
            total.update(counters)
        return total

    def _excuse_full_backlog(self, report: Any) -> None:
        for backlog in report.get("write_back", []):
            # Writers wait for room only while the flush lags. If that never ends, the next `flush` stalls.
            if backlog["objects"] and backlog["bytes"] + LARGEST_VALUE > backlog["limit_bytes"]:
                self._journal.excuse(stalls.BACKLOG_ROOM, 2 * self.interval)

    def _read_counters(self, leader: str, report: Any) -> None:
        admin_port = self._site.endpoints[leader].redis_port + 1
        if page := get_page(f"http://127.0.0.1:{admin_port}/metrics"):
            counters = {"evicted_objects": report["evicted_objects"]}
            for name in COUNTERS:
                values = re.findall(rf"^infinicache_proxy_{name}_total(?:{{.*}})? (\S+)$", page.decode(), re.MULTILINE)
                counters[name] = round(sum(map(float, values)))
            self._counters_by_epoch[report["epoch"]] = counters
