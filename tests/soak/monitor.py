"""Samples the resources of each process, and the leader's report."""

import collections
import dataclasses
import json
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from mirrors.system import LOCAL

from . import stalls, trends, usage
from .journal import Journal
from .keys import LARGEST_VALUE
from .site import DISK_NODE_BYTES, MEMORY_NODE_BYTES, PROXIES, STORE_BYTES, Process, Site, get_page
from .trends import DESCRIPTORS, DISK, MEMORY, THREADS, Resource, Trend

# The backing store outlives all processes, and is judged like one.
STORE = Process("store", "store", 0)
RESOURCES = {"memory": MEMORY, "descriptors": DESCRIPTORS, "threads": THREADS, "disk": DISK}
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


def measure(store: Path, processes: list[Process]) -> dict[Process, dict[Resource, int]]:
    """Returns the size of the store, and what each process uses, unless it has exited."""
    pids = [str(process.pid) for process in processes]
    found = json.loads(subprocess.check_output([sys.executable, "-I", "-S", usage.__file__, str(store), *pids]))
    usages = {STORE: {DISK: found["directory"]}}
    for process in processes:
        if values := found["processes"].get(str(process.pid)):
            usages[process] = {resource: values[name] for name, resource in RESOURCES.items()}
    return usages


def sum_of(metrics: str, name: str) -> int:
    """Returns the sum of a proxy's metric over all its labels, or 0 if the page lacks it."""
    values = re.findall(rf"^infinicache_proxy_{name}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)
    return round(sum(map(float, values)))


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
        pages = {name: page for name in PROXIES if (page := self._metrics(name))}
        if leader in pages:
            self._read_counters(pages[leader], report)
        usages = measure(self._site.store, self._site.processes(leader))
        now = time.monotonic()
        rows = []
        for process, values in usages.items():
            life = Life(process, report["epoch"] if process.role == "leader" else 0)
            for resource, value in values.items():
                self._series[life, resource].append((now, value))
            rows.append(dataclasses.asdict(process) | {it.name: round(values[it] / it.unit, 1) for it in values})
        # These two repeat the last minutes in each report.
        state = {name: value for name, value in report.items() if name not in ("throughput", "slow_commands")}
        sample = {"time": time.time(), "processes": rows, "report": state}
        # A hot cache that still fills explains a part of its proxy's memory.
        sample["hot cache bytes"] = {name: sum_of(page, "hot_cache_bytes") for name, page in pages.items()}
        print(json.dumps(sample), file=self._file)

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

    def _read_counters(self, metrics: str, report: Any) -> None:
        counters = {name: sum_of(metrics, f"{name}_total") for name in COUNTERS}
        self._counters_by_epoch[report["epoch"]] = counters | {"evicted_objects": report["evicted_objects"]}

    def _metrics(self, proxy: str) -> str:
        """Returns a proxy's page of metrics, which is empty if it does not respond."""
        admin_port = self._site.endpoints[proxy].redis_port + 1
        return (get_page(f"http://{LOCAL}:{admin_port}/metrics") or b"").decode()
