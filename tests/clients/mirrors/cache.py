"""`infinicache up` with mirrors."""

import json
import os
import re
import socket
import subprocess
from pathlib import Path

from .clients import HUB_SETTINGS, fetch
from .system import LOCAL, MIB, ROOT, WAIT_TIMEOUT, kill, until

BINARY = Path(os.environ.get("INFINICACHE_TEST_BINARY", ROOT / "target/release/infinicache")).resolve()
SMALL_POOL = "--nodes 6 --data 4 --parity 2 --memory 64MiB"
# The flags for tests in which the mirror must give up on the cache as soon as it does by default.
IMPATIENT = ("--mirror-cache-timeout", "4s")
# The settings of a mirror that repeats no request during a test, however slow the machine is.
NO_RECHECKS = "revalidate-after=never,ttl=1h,auth-ttl=1h"


def mirror_of(kind, upstream, settings=""):
    """Returns the flags that mirror a local upstream, and allow its download host and token server."""
    hosts = [upstream.downloads, *([upstream.auth] if kind == "oci" else [])]
    parts = [f"{kind}={upstream.url}", *(f"origin-redirect-host={it.address}" for it in hosts), settings]
    return ["--mirror", ",".join(filter(None, parts))]


class Cache:
    def __init__(self, sandbox, flags, pool=SMALL_POOL, binary=BINARY, **environment):
        self.sandbox, self.binary = sandbox, binary
        self.port = sandbox.ports()
        self.log = sandbox.directory() / "log"
        self.admin, self.url, self.s3 = (f"http://{LOCAL}:{self.port + offset}" for offset in (1, 2, 3))
        self.address = self.url.removeprefix("http://")
        ports = f"--port {self.port} --admin-port {self.port + 1} --mirror-port {self.port + 2}"
        environment = {
            "INFINICACHE_LOG": "info",
            "INFINICACHE_S3_PORT": str(self.port + 3),
            # The machine may be busy with other tests.
            "INFINICACHE_FAILOVER_WAIT": "100s",
            "INFINICACHE_MIRROR_CACHE_TIMEOUT": "60s",
            **environment,
        }
        self.process = sandbox.start([binary, "up", *ports.split(), *pool.split(), *flags], self.log, **environment)
        self.activator = until(self.greeting, "the cache has started")[1]

    def greeting(self):
        assert self.process.poll() is None, self.logged()
        return re.search(r"^nodes +(http://[\d.:]+)/?\n", self.logged(), re.MULTILINE)

    def logged(self):
        return self.log.read_text(errors="replace")

    def redis(self, *commands):
        """Sends inline commands on one connection, and returns all replies."""
        with (
            socket.create_connection((LOCAL, self.port), WAIT_TIMEOUT) as connection,
            connection.makefile("rb") as replies,
        ):
            connection.sendall(b"".join(it + b"\r\n" for it in [*commands, b"QUIT"]))
            return replies.read().removesuffix(b"+OK\r\n")

    def wake(self):
        """Waits until the nodes can store a large value."""
        command = b"*3\r\n$3\r\nSET\r\n$4\r\nwake\r\n$%d\r\n%s" % (MIB, bytes(MIB))
        until(lambda: self.redis(command) == b"+OK\r\n", "the nodes are awake")
        return self

    def proxies(self):
        """Returns the activator's descriptions of the proxies that are running."""
        return [it for it in json.loads(fetch(self.activator, "/proxies").body) if it["pid"]]

    def roles(self):
        """Waits until all proxies are ready. Returns the leader, and the followers."""

        def find():
            proxies = json.loads(fetch(self.activator, "/proxies").body)
            if all(fetch(f"http://{it['admin']}", "/readyz").status == 200 for it in proxies):
                leaders = [
                    it for it in proxies if b'role="leader"} 1' in fetch(f"http://{it['admin']}", "/metrics").body
                ]
                return (
                    len(leaders) == 1
                    and leaders[0]["pid"]
                    and (leaders[0], [it for it in proxies if it not in leaders])
                )

        return until(find, "all proxies are ready")

    def kill_two_nodes_and(self, proxy):
        nodes = json.loads(fetch(self.activator, "/").body)["nodes"]
        victims = [node["processes"][-1]["pid"] for node in nodes if node["state"] == "serving"][:2]
        assert len(victims) == 2, nodes
        for pid in [*victims, proxy["pid"]]:
            kill(pid)

    def client_variables(self):
        """Returns the variables that lead the command here, and also the `hf` that it runs to renew a token."""
        addresses = {"INFINICACHE_SERVERS": f"{LOCAL}:{self.port}", "INFINICACHE_MIRROR_URL": self.url}
        return {**addresses, **HUB_SETTINGS, "HF_ENDPOINT": self.url, "AWS_EC2_METADATA_DISABLED": "true"}

    def command(self, *arguments, check=True, timeout=2 * WAIT_TIMEOUT, **environment):
        """Runs the command as a client. Its result has `stdout` and `stderr` apart."""
        result = subprocess.run(
            [self.binary, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout,
            cwd=self.sandbox.root,
            env=self.sandbox.environment(**self.client_variables() | environment),
        )
        assert not (check and result.returncode), f"{arguments} failed:\n{result.stderr[-4000:]}"
        return result

    def warm(self, *arguments, check=True, **environment):
        words = [self.binary, "warm", "--server", f"{LOCAL}:{self.port}", "--mirror-url", self.url, *arguments]
        return self.sandbox.run(words, check=check, **environment)
