"""Starts, observes and stops processes."""

import contextlib
import ctypes
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)
# The sockets that hold reserved ports.
RESERVED = []


class Failed(Exception):
    """A measurement could not be made."""


def progress(text):
    print(text, file=sys.stderr, flush=True)


def until(holds, what, seconds=60):
    """Returns the first true result of `holds`, which may raise OSError in the meantime."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if found := holds():
                return found
        time.sleep(0.02)
    raise Failed(f"timed out waiting for {what}")


def spawn(words, **options):
    """Starts a process that is killed when this one ends, even by SIGKILL."""
    return subprocess.Popen(
        list(map(str, words)),
        stdin=subprocess.DEVNULL,
        text=True,
        preexec_fn=lambda: LIBC.prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL)),
        **options,
    )


def finish(process, seconds=300):
    """Waits for a process to succeed, and returns what it wrote to a pipe."""
    try:
        text, errors = process.communicate(timeout=seconds)
    except subprocess.TimeoutExpired as error:
        raise Failed(str(error)) from error
    finally:
        process.kill()
    if process.returncode:
        raise Failed(f"`{' '.join(process.args)}` failed:\n{text or ''}{errors or ''}")
    return text


def output(words):
    return finish(spawn(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE))


def tree(pid):
    """Returns a process and its descendants."""
    found = [pid]
    for thread in Path(f"/proc/{pid}").glob("task/*/children"):
        with contextlib.suppress(OSError):
            found += [it for child in thread.read_text().split() for it in tree(int(child))]
    return found


def arguments(pid):
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")


def resident(pid):
    """Returns resident bytes, without the program's own pages, which are shared and reclaimable."""
    status = Path(f"/proc/{pid}/status").read_text()
    return sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s*(\d+)", status))) << 10


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process, more precisely than /proc does."""
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise Failed(f"process {pid} has exited")
    return time.clock_gettime(clock.value)


def cpu_by_role(roots: list[int]) -> dict[str, float]:
    """Returns the CPU time of processes and their descendants. All but fronts and nodes count as the server."""
    seconds = dict.fromkeys(["server", "front", "node"], 0.0)
    for pid in (pid for root in roots for pid in tree(root)):
        # An empty node may stop at any time.
        with contextlib.suppress(OSError, IndexError, Failed):
            seconds[role if (role := arguments(pid)[1]) in seconds else "server"] += cpu_seconds(pid)
    return seconds


def reserve_port(offsets=(0,)):
    """Returns a port below the ephemeral range. It stays bound at each of `offsets` until this program exits.

    The sockets do not listen, so a server that sets SO_REUSEADDR can.
    """

    def attempt():
        port = random.randrange(20_000, 30_000)
        for offset in offsets:
            RESERVED.append(held := socket.socket())
            held.bind(("127.0.0.1", port + offset))
            # Set only now, so that the bind fails if the port is reserved already.
            held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return port

    return until(attempt, "a free port")


def can_use_namespaces(part):
    """Returns whether network namespaces are available. If not, says that `part` is skipped."""
    missing = [name for name in ("ip", "tc", "unshare", "nsenter") if not shutil.which(name)]
    if os.geteuid() != 0:
        missing = ["root"]
    if missing:
        progress(f"skipping the {part} rows, which require {', '.join(missing)}")
    return not missing


class Processes(contextlib.AbstractContextManager):
    """Servers and a temporary directory, which are removed together."""

    def __init__(self, parent=None):
        self.started = []
        self.folder = Path(tempfile.mkdtemp(prefix="infinicache-measure-", dir=parent))

    def start(self, words, **variables):
        environment = {**os.environ, **variables, "TMPDIR": str(self.folder), "INFINICACHE_LOG": "error"}
        process = spawn(words, stdout=subprocess.DEVNULL, cwd=self.folder, env=environment)
        self.started.append(process)
        return process

    def __exit__(self, *_):
        # A graceful shutdown would wait for the nodes to drain.
        for pid in [pid for process in self.started if process.poll() is None for pid in tree(process.pid)]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in self.started:
            process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)
