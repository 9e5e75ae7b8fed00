"""Copies the logs to the output directory, and sorts their warnings and errors."""

import collections
import datetime
import json
import re
import threading
from pathlib import Path

from .faults import Period
from .journal import Journal

# Each of these reports that a promise is broken, even if no client has noticed.
FATAL = {
    "mirror_digest_mismatch",
    "parked_object_lost",
    "recovery_without_quorum",
    "store_log_unusable",
    "write_back_abandoned",
    "write_back_lost",
    "write_back_unnamed_loss",
}
# The configuration causes these: the content exceeds all tiers, clients use no TLS, and an older tmpfs has no
# direct I/O.
ALWAYS_EXPECTED = {
    "backups_too_slow",
    "demotion to the next class of nodes cannot keep up; evicting values",
    "clients_unencrypted",
    "direct_io_refused",
}
# The events that a fault explains, by a word in its name. An event without a name goes by its message, so a reworded
# message is listed as unexpected, which does not fail a run.
LOST_PROCESS = {"aborted a partially sent reply", "transfer failed"}
LOST_NODE = LOST_PROCESS | {
    "cannot wake node",
    "failed to connect to destination node",
    "member lost",
    "object_lost",
    "removing an unresponsive member from the view",
    "write_back_endangered",
}
EXPECTED = {
    "memory": LOST_NODE,
    "disk": LOST_NODE,
    "disk-full": {"disk I/O failed", "disk_margin_reached", "disk_refuses_writes"},
    "leader": LOST_PROCESS
    | {
        "ending the term: another replica is the leader or a newer candidate",
        "failed to connect to proxy; giving up until the next wake",
        "failed to connect to proxy; retrying",
        "leader_fenced",
        "lost connection to proxy",
        "rejected a wake",
        "takeover_losses",
        "term ended",
        "the proxy exited; restarting it",
        "this proxy was paused; extending node timeouts",
    },
    "standby": LOST_PROCESS | {"the proxy exited; restarting it"},
    "front": LOST_PROCESS,
    "client": LOST_PROCESS,
    "origin": {
        "mirror_upstream_failed",
        "origin_check_failed",
        "origin_failed",
        "pin_incomplete",
        "write_back_failing",
    },
}
# Some events are logged at intervals, and so follow the repair.
LATE_SECONDS = 5


class Logs:
    def __init__(self, sources: dict[str, Path], out: Path, journal: Journal, periods: list[Period]) -> None:
        # The number of each unexpected event, and its first line.
        self.unexpected: collections.Counter[str] = collections.Counter()
        self.examples: dict[str, str] = {}
        self._files = [(path.open("rb"), (out / f"{name}.log").open("wb", 0)) for name, path in sources.items()]
        self._journal = journal
        self._periods = periods
        self._lock = threading.Lock()

    def read(self) -> None:
        """Handles the lines that are new since the last call."""
        with self._lock:
            for source, copy in self._files:
                while (line := source.readline()).endswith(b"\n"):
                    copy.write(line)
                    self._classify(line.decode(errors="replace").strip())
                # A line that is still being written is read again.
                source.seek(-len(line), 1)

    def _classify(self, line: str) -> None:
        if "panicked" in line:
            self._journal.violation(f"a process has panicked: {line}")
        try:
            entry = json.loads(line)
        except ValueError:
            # The greeting of `up` is not JSON.
            return
        if not isinstance(entry, dict) or entry.get("level") not in ("WARN", "ERROR"):
            return
        fields = entry | entry.get("fields", {})
        event = fields.get("event") or fields.get("message", "")
        if event in FATAL:
            self._journal.violation(f"the cache has logged {event}: {line}")
        elif event == "object_lost" and (key := self._only_copy_in(line)):
            # A client cannot tell this from an eviction.
            self._journal.violation(f"{key} is lost, although no more nodes have failed than the parity: {line}")
        elif self._is_expected(event, datetime.datetime.fromisoformat(entry["timestamp"]).timestamp()):
            self._journal.count("expected warnings and errors")
        else:
            name = f"{entry['level']} {event}"
            self.unexpected[name] += 1
            self.examples.setdefault(name, line)

    def _only_copy_in(self, line: str) -> str | None:
        found = re.search(r"key_hash\W+([0-9a-f]{16})", line)
        return self._journal.only_copies.get(found[1]) if found else None

    def _is_expected(self, event: str, at: float) -> bool:
        faults = [period.fault for period in self._periods if period.began <= at <= period.ended + LATE_SECONDS]
        explained = (events for word, events in EXPECTED.items() if any(word in fault for fault in faults))
        return event in ALWAYS_EXPECTED or any(event in events for events in explained)
