"""Plants the causes of slow loads, and checks that the line of the load or `doctor` names each."""

import contextlib
import json
import os
import re
import signal
import sys
import threading

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import MIB, Hub, random_model
from .server import Network, Reply, Server
from .system import LOCAL, until

MODEL = "hf://acme/model"
SIZE = 160 * MIB
# How the line of a load names each cause.
CAUSES = {
    "origin": "waited mostly for the origin",
    "disks": "waited mostly for the cache's disks",
    "node": " is slow (",
    "blocked": "cannot connect to the nodes",
    "client": "waited mostly for a CPU on this host",
}


@contextlib.contextmanager
def stuttering(pids):
    """Lets the processes run for only a moment in each tenth of a second."""
    has_ended = threading.Event()

    def stutter():
        while not has_ended.is_set():
            for number, seconds in (signal.SIGSTOP, 0.1), (signal.SIGCONT, 0.003):
                for pid in pids:
                    os.kill(pid, number)
                has_ended.wait(seconds)

    thread = threading.Thread(target=stutter)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


class SlowLoadCase(Case):
    def start_cache(self, *flags, settings="", memory="64MiB"):
        self.hub = Hub(self.sandbox)
        self.hub.add("acme/model", random_model("slow", SIZE))
        pool = f"--nodes 6 --data 4 --parity 2 --memory {memory}"
        self.start(*mirror_of("huggingface", self.hub, settings), *flags, pool=pool).wake()

    def load(self, *wrapper, **environment):
        words = [*wrapper, self.cache.binary, "get", MODEL, self.sandbox.directory() / "copy"]
        return self.sandbox.run(words, **self.cache.client_variables() | environment).stdout

    def pids_of(self, kind):
        nodes = json.loads(fetch(self.cache.activator, "/").body)["nodes"]
        return [it["processes"][-1]["pid"] for it in nodes if it["name"].startswith(kind) and it["state"] == "serving"]

    def problems(self):
        findings = json.loads(self.cache.command("doctor", "--json", check=False).stdout)
        return [f"{it['subject']}: {it['found']}" for it in findings if it["level"] in ("doubtful", "bad")]

    def assert_names(self, cause, line):
        print(f"{self.id().rpartition('.')[2]}: {line}", end="", file=sys.stderr)
        self.assertIn(CAUSES[cause], line)


class Settings(SlowLoadCase):
    """The causes that show however busy the machine is."""

    def test_blocked_direct_connections(self):
        self.start_cache()
        closed = f"{LOCAL}:{self.sandbox.port()}".encode()
        located = []

        def hide_nodes(request):
            """Passes a request on to the mirror, and replaces the nodes' addresses in its response."""
            response = fetch(self.cache.url, request.target, request.headers, request.method)
            headers, body = {name.title(): value for name, value in response.headers.items()}, response.body
            if "X-Infinicache-Located" in headers:
                located.append(request)
                body = re.sub(rb"127\.0\.0\.1:\d+", closed, body)
                del headers["Content-Length"]
            return Reply(response.status, headers, body)

        relay = Server(self.sandbox, Network(), hide_nodes).url
        # The mirror locates only a file that it has cached and verified.
        until(lambda: self.load(INFINICACHE_MIRROR_URL=relay) and located, "the model is cached")
        self.assert_names("blocked", self.load(INFINICACHE_MIRROR_URL=relay))

    def test_cache_that_is_too_small(self):
        self.start_cache(memory="12MiB")
        lines = [self.load() for _ in range(3)]
        self.assertIn("from the origin", lines[-1])
        problems = until(lambda: [it for it in self.problems() if it.startswith("size of")], "the doctor notices")
        print(lines[-1], *problems, file=sys.stderr)


class Timing(SlowLoadCase):
    """The causes that are told by their times, and so need a quiet machine."""

    def test_healthy_cache(self):
        self.start_cache()
        self.hub.until_cached(self.load)
        for _ in range(5):
            line = self.load()
            self.assertIn("100% from memory", line)
            self.assertEqual([cause for cause, text in CAUSES.items() if text in line], [], line)
        self.assertEqual(self.problems(), [])
        print(f"healthy: {line}", end="", file=sys.stderr)

    def test_slow_origin(self):
        self.start_cache()
        self.hub.network.rate = 30e6
        self.assert_names("origin", self.load())

    def test_slow_disks(self):
        self.start_cache("--disks", f"400MiB:{self.sandbox.directory()}", "--keep-free-percent=0", settings="class=disk")
        self.hub.until_cached(self.load)
        with stuttering(self.pids_of("disk")):
            self.assert_names("disks", self.load())

    def test_slow_node(self):
        self.start_cache()
        self.hub.until_cached(self.load)
        with stuttering(self.pids_of("node")[:1]):
            self.assert_names("node", self.load())

    def test_busy_client(self):
        self.start_cache()
        self.hub.until_cached(self.load)
        on_one_core = ["taskset", "--cpu-list", min(os.sched_getaffinity(0))]
        for _ in range(8):
            self.sandbox.start([*on_one_core, "timeout", "60", "sh", "-c", "while :; do :; done"], os.devnull)
        self.assert_names("client", self.load(*on_one_core))
