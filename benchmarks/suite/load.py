"""Generates load with `infinicache bench`, and compares its results."""

import json
import os
import statistics
import subprocess
import tempfile

from .processes import Failed, finish, spawn

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30


def size_name(size):
    return next(f"{size // unit}{name}" for unit, name in ((GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")) if size >= unit)


class Bench:
    """A running `bench`, which keeps its keys."""

    def __init__(self, binary, target, flags, within=()):
        self.report = tempfile.NamedTemporaryFile("r")
        words = [*within, binary, "bench", target, "--quiet", "--keep", "--timeout=60s", "--json", self.report.name]
        self.process = spawn([*words, *flags.split()], stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def result(self):
        """Waits for the end, and returns the totals. Fails unless every request succeeded."""
        with self.report:
            finish(self.process)
            total = json.load(self.report)["workloads"][0]["totals"][0]
            # The report is written as soon as the round is over.
            total["ended"] = os.stat(self.report.name).st_mtime
        if "miss" in total["answered"]:
            raise Failed(f"`{' '.join(self.process.args)}` did not find all of its keys")
        return total


def fill(binary, target, size, keys, connections=4, prefix="bench:"):
    flags = f"--prefix {prefix} --size {size} --keys {keys} -c {connections} --mix get --requests 1 --warm-up 0s"
    Bench(binary, target, flags).result()


def alternate(sides, rounds):
    """Yields each round's number with each side, in an order that is reversed every round."""
    for number in range(rounds):
        for side in reversed(sides) if number % 2 else sides:
            yield number, side


def spread(values):
    values = list(values)
    return {"median": statistics.median(values), "least": min(values), "most": max(values)}


def ratio(ours, theirs):
    """Returns the median and range of the ratios within each alternation."""
    return spread(one / other for one, other in zip(ours, theirs))
