"""Runs all features of one small cache together under random faults, and checks what the docs promise."""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from mirrors.system import Sandbox

from . import emptying, keys, models, summary
from .checkpoints import Trainer
from .faults import Injector
from .journal import Aborted, Journal
from .logs import Logs
from .monitor import Monitor
from .schedule import FAULTS, Schedule
from .site import FRONTS, Site
from .trends import Verdict


class Client(Protocol):
    name: str

    def step(self) -> float:
        """Makes some requests, and returns the seconds to pause."""

    def finish(self) -> None:
        """Checks the client's content for the last time."""


def fault_list(text: str) -> list[str]:
    faults = [] if text == "none" else text.split(",")
    if unknown := [fault for fault in faults if fault not in FAULTS]:
        raise argparse.ArgumentTypeError(f"unknown fault {unknown[0]}: expected none, or some of {', '.join(FAULTS)}")
    return faults


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/soak/run", description=__doc__)
    parser.add_argument("binary", type=Path, help="The command infinicache, as a release build")
    parser.add_argument("--minutes", type=float, default=1, help="Duration of the load (default: 1)")
    parser.add_argument("--seed", type=int, default=1, help="Random seed; an odd one encrypts the links (default: 1)")
    parser.add_argument("--out", type=Path, help="Directory for the logs (default: a new temporary one)")
    parser.add_argument("--faults", type=fault_list, default=FAULTS, help="Faults, with commas, or none (default: all)")
    parser.add_argument("--private-mounts", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not os.access(options.binary, os.X_OK):
        parser.error(f"{options.binary} is not an executable file")
    return options


def mount_tmpfs(stack: contextlib.ExitStack, directory: Path, size: str) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "soak", directory], check=True)
    stack.callback(lambda: subprocess.run(["umount", "--lazy", directory], check=False))


def start_site(stack: contextlib.ExitStack, options: argparse.Namespace) -> Site:
    work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="soak-work-")))
    disks = work / "disks"
    if options.private_mounts:
        # In memory, the origin and the store do not stall while other programs keep the machine's disk busy.
        mount_tmpfs(stack, work, "4g")
    disks.mkdir()
    if options.private_mounts:
        mount_tmpfs(stack, disks, "400m")
    sandbox = stack.enter_context(Sandbox(work))
    if not options.private_mounts:
        # The machine's file system may be over 80% full.
        sandbox.variables["INFINICACHE_KEEP_FREE_PERCENT"] = "0"
    return Site(sandbox, options.binary.resolve(), disks, encrypts=options.seed % 2 == 1)


class Soak:
    def __init__(self, site: Site, options: argparse.Namespace) -> None:
        self._site = site
        self._seed = options.seed
        self._journal = Journal(options.out)
        self._omissions = []
        faults = options.faults
        if not options.private_mounts:
            faults = [fault for fault in faults if "disk-full" not in fault]
            self._omissions.append("Not run: a full disk, which needs a mount namespace.")
        self._schedule = Schedule(options.seed, faults, 60 * options.minutes)
        self._injector = Injector(site, self._journal, options.seed, self._schedule)
        self._monitor = Monitor(site, self._journal, options.out, interval=4 if self._schedule.is_long else 1)
        self._logs = Logs(site.logs, options.out, self._journal, self._injector.periods)
        self._load_ends = threading.Event()
        self._trends: summary.Trends = {}
        self._is_emptied = False

    def run(self) -> bool:
        """Returns whether the run has passed. It ends at the first violation, whose cause is then last in the logs."""
        self._start_thread("the judge of stalls", self._journal.watch)
        self._start_thread("the monitor", self._observe)
        try:
            self._guard("the main thread", self._run_phases)
        except KeyboardInterrupt:
            self._journal.violation("the run was interrupted")
        self._logs.read()
        self._journal.judge(time.monotonic())
        has_passed = not self._journal.violations
        # Ends the threads, which would take the shutdown for a failure.
        self._journal.has_failed.set()
        return has_passed

    def summary(self) -> str:
        violations = [f"VIOLATION {text}" for text in self._journal.violations[:20]]
        omissions = self._omissions + ([] if self._is_emptied else ["Not shown: the emptied cache returns to zero."])
        result = f"{'FAILED' if violations else 'PASSED'} with seed {self._seed}, {len(self._injector.periods)} faults"
        sections = [
            summary.operations(self._journal),
            summary.counts(self._journal, self._monitor.counters()),
            summary.trends(self._trends or self._monitor.judge()),
            summary.events(self._logs),
            "\n".join([*omissions, *violations, result]),
        ]
        return "\n\n".join(sections)

    def _run_phases(self) -> None:
        threads = [self._start_client(client) for client in self._clients()]
        self._injector.run()
        # Before the clients delete their content, which would hide a rise.
        self._check_trends()
        self._check_exits()
        self._journal.sleep(0)
        self._journal.log("verifying and deleting all content", show=True)
        self._load_ends.set()
        while any(thread.is_alive() for thread in threads):
            self._journal.sleep(0.2)
        for bucket in keys.PROMISES:
            # A cache that evicts everything at once would pass every other check of `plain`.
            if self._journal.counts[f"hits in {bucket}"] <= self._journal.counts[f"misses of written keys in {bucket}"]:
                self._journal.violation(f"most reads of written keys in {bucket} have missed")
        emptying.empty(self._site, self._journal)
        self._is_emptied = True
        self._journal.log("the cache has no nodes and no bytes", show=True)
        self._check_exits()

    def _clients(self) -> list[Client]:
        common = (self._site, self._journal, self._seed)
        front = self._site.endpoints[FRONTS[0]]
        clients: list[Client] = [*keys.writers(*common), models.Uploader(*common), Trainer(*common)]
        sources: list[models.Source] = [models.BucketSource(self._site, front), models.HubSource(self._site, front)]
        for source in sources:
            clients += [models.Loader(*common, source, front), models.PinnedLoader(*common, source)]
        return clients

    def _start_client(self, client: Client) -> threading.Thread:
        def work() -> None:
            pause = 0.0
            while not self._load_ends.wait(pause):
                self._journal.sleep(0)
                pause = client.step() if self._injector.has_load.is_set() else 0.5
            client.finish()

        return self._start_thread(f"the client {client.name}", work)

    def _start_thread(self, name: str, work: Callable[[], None]) -> threading.Thread:
        thread = threading.Thread(target=self._guard, args=(name, work), daemon=True)
        thread.start()
        return thread

    def _guard(self, name: str, work: Callable[[], None]) -> None:
        """Fails the run if `work` raises an exception, because a check that has ended would pass forever."""
        try:
            work()
        except Aborted:
            pass
        except Exception:
            if not self._journal.has_failed.is_set():
                self._journal.violation(f"{name} has failed: {traceback.format_exc()}")

    def _observe(self) -> None:
        while True:
            self._logs.read()
            self._monitor.sample()
            self._journal.sleep(self._monitor.interval)

    def _check_trends(self) -> None:
        self._trends = self._monitor.judge()
        for (life, resource), trend in self._trends.items():
            if trend.verdict is Verdict.RISING:
                medians = summary.medians(resource, trend)
                self._journal.violation(f"trend: {resource.name} of {life.process.name} rose: {medians}")
        if self._schedule.is_long and (roles := summary.roles_without_full_life(self._trends)):
            self._journal.violation(f"no process of these roles lived long enough to show a leak: {', '.join(roles)}")

    def _check_exits(self) -> None:
        """Finds proxies that have crashed. `up` restarts them so soon that no client stalls."""
        for name, proxy in self._site.proxies().items():
            if proxy["restarts"] > self._injector.exits[name]:
                self._journal.violation(f"{name} has exited without a signal from the test")


def main() -> int:
    options = parse_options()
    options.out = options.out or Path(tempfile.mkdtemp(prefix="soak-"))
    options.out.mkdir(parents=True, exist_ok=True)
    print(f"seed {options.seed}, {options.minutes:g} minutes, logs in {options.out}", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.ExitStack() as stack:
        site = start_site(stack, options)
        (options.out / "addresses.json").write_text(json.dumps(site.addresses()))
        soak = Soak(site, options)
        has_passed = soak.run()
        text = soak.summary()
        (options.out / "summary.txt").write_text(text + "\n")
        print(f"\n{text}", flush=True)
    return 0 if has_passed else 1


if __name__ == "__main__":
    status = main()
    sys.stdout.flush()
    # After a violation, clients may still be inside native code, which can abort an ordinary exit.
    os._exit(status)
