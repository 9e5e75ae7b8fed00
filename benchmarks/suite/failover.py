"""The published runs of benchmarks/operations/failover."""

import collections
import os
import re
import subprocess
import sys
from pathlib import Path

from .processes import can_use_namespaces, finish, progress, spawn

Row = collections.namedtuple("Row", "name kind objects most_rounds")
ROWS = [
    *(Row(f"failover/{kind}", kind, 100_000, None) for kind in ("resign", "crash", "freeze")),
    Row("failover/crash-million", "crash", 1_000_000, 3),
]


def measure(options, rows):
    if not can_use_namespaces("failover"):
        return
    # Valkey's package includes the redis-cli that the script needs.
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), str(Path(options.valkey).parent)])
    for row in rows:
        objects, times = max(1, row.objects // options.shrink), min(options.rounds, row.most_rounds or options.rounds)
        flags = f"--kinds {row.kind} --objects {objects} --times {times}"
        words = [sys.executable, Path(__file__).parents[1] / "operations/failover", options.binary, *flags.split()]
        line = finish(spawn(words, stdout=subprocess.PIPE, env={**os.environ, "PATH": path}), 180 * times).strip()
        progress(f"failover/{line}")
        median, worst, counts = re.search(r"median (\S+) s, worst (\S+) s; (.*)", line).groups()
        yield {"name": row.name, "objects": objects, "median": float(median), "worst": float(worst), "counts": counts}
