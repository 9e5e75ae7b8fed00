"""The processes under test: a cache with all features, its fronts, and its origins."""

import dataclasses
import http.client
import json
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from mirrors.cache import Cache, mirror_of
from mirrors.hub import Hub
from mirrors.system import LOCAL, Sandbox, descendants, until
from write_back.origin import KEYS, Minio, Origin

from .content import MIB
from .journal import Failed

MEMORY_NODES = 8
MEMORY_NODE_BYTES = 24 * MIB
DISK_NODE_BYTES = 40 * MIB
STORE_BYTES = 192 * MIB
# The content that fits in memory with the code 4+2.
MEMORY_CONTENT_BYTES = MEMORY_NODES * MEMORY_NODE_BYTES * 4 // 6
PROXIES = ("proxy-0", "proxy-1", "proxy-2")
FRONTS = ("front-0", "front-1")

# The periods are short, so that content moves through all tiers within a minute.
POOL = f"""--proxies {len(PROXIES)} --nodes {MEMORY_NODES} --data 4 --parity 2 --min-nodes 4
    --memory {MEMORY_NODE_BYTES} --buffer-bytes 96MiB --idle-window 10s --demote-after 10s --protect-recent 20s
    --pin-interval 5s --keep-unread 100s --store-max-bytes {STORE_BYTES} --backup-after 8s --park-after 30s
    --backup-wait 2s --demotion-wait 2s"""
VARIABLES = {
    **KEYS,
    "INFINICACHE_SECRET": "a secret only for the soak test",
    "INFINICACHE_LOG": "info",
    "INFINICACHE_LOG_FORMAT": "json",
    "INFINICACHE_SCALE_UP_WAIT": "3s",
    "INFINICACHE_CONSOLIDATE_AFTER": "15s",
    # These two are the defaults, which `Cache` would raise.
    "INFINICACHE_FAILOVER_WAIT": "10s",
    "INFINICACHE_MIRROR_CACHE_TIMEOUT": "4s",
}


@dataclasses.dataclass(frozen=True)
class Endpoint:
    """The ports of a proxy or a front."""

    name: str
    redis_port: int
    mirror_port: int
    s3_port: int

    @property
    def s3_url(self) -> str:
        return f"http://{LOCAL}:{self.s3_port}"

    @property
    def http_servers(self) -> tuple[str, ...]:
        """The processes that may get a connection to the HTTP ports. All proxies share those of the first."""
        return PROXIES if self.name == PROXIES[0] else (self.name,)


@dataclasses.dataclass(frozen=True)
class Process:
    name: str
    # One of leader, standby, front, memory, disk and up.
    role: str
    pid: int


def get_page(url: str) -> bytes | None:
    """Returns a page, or None if its server fails or is frozen."""
    try:
        with urllib.request.urlopen(url, timeout=2) as response:
            return response.read()
    except (OSError, http.client.HTTPException):
        return None


def get_json(url: str) -> Any:
    return json.loads(get_page(url) or "null")


class Site:
    """Create it, and restart its fronts, in the main thread: a process is killed when its starting thread ends."""

    def __init__(self, sandbox: Sandbox, binary: Path, disks: Path, *, encrypts: bool) -> None:
        self.sandbox = sandbox
        self.binary = binary
        self.disks = disks
        self.store = sandbox.directory()
        # MinIO otherwise keeps deleted objects for five minutes.
        sandbox.variables["MINIO_API_DELETE_CLEANUP_INTERVAL"] = "10s"
        self.minio = Minio(sandbox)
        self.model_origin = Origin(sandbox, self.minio)
        self.write_back_origin = Origin(sandbox, self.minio)
        self.hub = Hub(sandbox)
        self.hub.limits.reset(api=10**6, resolvers=10**6, pages=10**6)
        self._gateway_flags = [
            "--bucket=plain",
            # Without backups, only the erasure code keeps these values through a failure.
            "--bucket=kept,quota=56MiB,evict=never,backup-after=never,park-after=never",
            f"--bucket=models={self.model_origin.url}",
            f"--bucket=ckpt={self.write_back_origin.url},write=back,survive=nodes",
            *mirror_of("huggingface", self.hub),
            "--lease-threshold=2",
            "--hot-cache-bytes=8MiB",
            f"--encrypt-links={'require' if encrypts else 'off'}",
        ]
        tiers = [f"--class=disk=6x{DISK_NODE_BYTES}:{disks}", f"--store={self.store}"]
        self.cache = Cache(sandbox, self._gateway_flags + tiers, pool=POOL, binary=binary, **VARIABLES)
        self.endpoints = {}
        for index, name in enumerate(PROXIES):
            port = self.cache.port + 10 * index
            self.endpoints[name] = Endpoint(name, port, port + 2, port + 3)
        self.logs = {"cache": self.cache.log}
        self.fronts: dict[str, subprocess.Popen[bytes]] = {}
        for name in FRONTS:
            self.endpoints[name] = Endpoint(name, sandbox.port(), sandbox.port(), sandbox.port())
            self.logs[name] = sandbox.root / f"{name}.log"
            self.start_front(name)
        until(self.leader, "a proxy leads")

    def start_front(self, name: str) -> None:
        endpoint = self.endpoints[name]
        line = f"""front --listen {LOCAL}:{endpoint.redis_port} --s3-port {endpoint.s3_port}
            --mirror-port {endpoint.mirror_port} --server {LOCAL}:{self.cache.port}"""
        words = [self.binary, *line.split(), *self._gateway_flags]
        self.fronts[name] = self.sandbox.start(words, self.logs[name], **VARIABLES)

    def addresses(self) -> dict[str, str]:
        """Returns what another program needs to look into the running cache and its origin."""
        return {
            "status": self.cache.admin,
            "s3": self.cache.s3,
            "minio": f"http://{LOCAL}:{self.minio.port}",
            "write_back_bucket": self.write_back_origin.bucket,
        }

    def proxies(self) -> dict[str, Any]:
        """Returns the supervisor's description of each proxy, or nothing if the supervisor does not respond."""
        return dict(zip(PROXIES, get_json(f"{self.cache.activator}/proxies") or [], strict=False))

    def leader(self) -> tuple[str, Any] | None:
        """Returns the name and the report of the proxy that leads, if one does and responds."""
        for name, proxy in self.proxies().items():
            is_leader = b'role="leader"} 1' in (get_page(f"http://{proxy['admin']}/metrics") or b"")
            report = get_json(f"http://{proxy['admin']}/report") if is_leader else None
            if report and not report.get("closed"):
                return name, report
        return None

    def processes(self, leader: str) -> list[Process]:
        found = [Process("up", "up", self.cache.process.pid)]
        found += [Process(name, "front", front.pid) for name, front in self.fronts.items()]
        for name, proxy in self.proxies().items():
            found.append(Process(name, "leader" if name == leader else "standby", proxy["pid"]))
        for node in (get_json(f"{self.cache.activator}/") or {"nodes": []})["nodes"]:
            role = "disk" if node["name"].startswith("disk") else "memory"
            found += [Process(node["name"], role, process["pid"]) for process in node["processes"]]
        return [process for process in found if process.pid]

    def is_running(self, process: Process) -> bool:
        """Returns whether the PID still belongs to this site, so that it may be signalled."""
        if process.role == "front":
            front = self.fronts[process.name]
            return front.pid == process.pid and front.poll() is None
        return process.pid in descendants(self.cache.process.pid)

    def command_line(self, *arguments: object) -> list[str]:
        return ["setpriv", "--pdeathsig", "KILL", str(self.binary), *map(str, arguments)]

    def client_variables(self) -> dict[str, str]:
        return self.cache.client_variables() | KEYS

    def command(self, *arguments: object, accept: tuple[int, ...] = ()) -> subprocess.CompletedProcess[str]:
        """Runs the command as a client. Raises Failed unless its exit status is 0 or in `accept`."""
        result = self.sandbox.run(self.command_line(*arguments), check=False, timeout=None, **self.client_variables())
        if result.returncode not in (0, *accept):
            raise Failed(f"exit status {result.returncode}: {result.stdout}")
        return result

    def forget_requests(self) -> None:
        """Empties the origins' records of requests, which would grow for hours."""
        self.write_back_origin.changed.clear()
        for server in self.hub.servers:
            server.requests.clear()
