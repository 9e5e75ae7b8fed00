"""Processes, ports and waiting."""

import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TOOLS = ROOT / "target/tools"
LOCAL = "127.0.0.1"
MIB = 1 << 20
# The timeout for anything that is expected to happen, in seconds.
WAIT_TIMEOUT = 90


def until(holds, what, interval=0.05):
    """Returns the first true result of `holds`, which may raise OSError in the meantime."""
    deadline, last = time.monotonic() + WAIT_TIMEOUT, None
    while time.monotonic() < deadline:
        try:
            if found := holds():
                return found
        except OSError as error:
            last = error
        time.sleep(interval)
    raise AssertionError(f"timed out waiting until {what}") from last


def descendants(pid):
    found = []
    for thread in Path(f"/proc/{pid}").glob("task/*/children"):
        with contextlib.suppress(OSError):
            for child in map(int, thread.read_text().split()):
                found += [child, *descendants(child)]
    return found


def kill(pid):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def freeze(pid: int) -> None:
    """Sends SIGSTOP, and waits until all threads have stopped. On a busy machine, some serve requests until then."""

    def is_frozen() -> bool:
        stats = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/stat")]
        return all(stat.rpartition(") ")[2][0] in "TZX" for stat in stats)

    os.kill(pid, signal.SIGSTOP)
    until(is_frozen, f"process {pid} has stopped", interval=0.001)


def hold_port(stack, port):
    """Binds a socket until `stack` is closed, and returns its port. The socket does not listen, so Linux refuses
    connections, and lets a server with SO_REUSEADDR listen there. It gives the port to nobody who asks for any."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((LOCAL, port))
    return holder.getsockname()[1]


class Sandbox(contextlib.ExitStack):
    """A temporary directory, and the processes and ports that are released with it."""

    def __init__(self, parent=None):
        super().__init__()
        self.root = Path(tempfile.mkdtemp(prefix="mirrors-", dir=parent))
        self.callback(shutil.rmtree, self.root, ignore_errors=True)
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(self.root), "TMPDIR": str(self.root)}

    def directory(self):
        return Path(tempfile.mkdtemp(prefix="", dir=self.root))

    def environment(self, **more):
        """Returns an environment without the user's proxies, tokens or client settings."""
        return self.variables | more

    def ports(self):
        """Reserves 31 consecutive ports, and returns the first.

        As in the Rust tests, a listener on the last port of a block of 32 reserves the block.
        """

        def attempt():
            first = random.randrange(10_240, 32_000, 32)
            with contextlib.ExitStack() as block:
                block.enter_context(socket.create_server((LOCAL, first + 31)))
                for port in range(first, first + 31):
                    hold_port(block, port)
                self.push(block.pop_all())
            return first

        return until(attempt, "a block of ports is free", interval=0)

    def port(self):
        """Returns a port that stays reserved while nothing listens on it."""
        return hold_port(self, 0)

    def start(self, words, log, **environment):
        """Starts a server, which is killed at the latest when the calling thread ends."""
        with open(log, "ab") as output:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *map(str, words)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=self.root,
                env=self.environment(**environment),
            )

        @self.callback
        def stop():
            if process.poll() is None:
                for pid in [process.pid, *descendants(process.pid)]:
                    kill(pid)
            process.wait()

        return process

    def run(self, words, check=True, timeout=2 * WAIT_TIMEOUT, **environment):
        """Runs a program. Its result has both output streams in `stdout`."""
        result = subprocess.run(
            list(map(str, words)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=timeout,
            cwd=self.root,
            env=self.environment(**environment),
        )
        assert not (check and result.returncode), f"`{' '.join(result.args)}` failed:\n{result.stdout[-4000:]}"
        return result
