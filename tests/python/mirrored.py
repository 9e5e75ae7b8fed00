"""A cache that mirrors the local hub of tests/clients."""

import contextlib
import dataclasses
import sys
from collections.abc import Iterator
from typing import Any

from harness import ROOT, Cache, reserve_ports

sys.path.append(str(ROOT / "tests/clients"))

from mirrors.hub import Hub  # noqa: E402
from mirrors.server import Network, Reply, Server  # noqa: E402
from mirrors.system import Sandbox  # noqa: E402

__all__ = ["Hub", "Mirror", "Network", "Reply", "Sandbox", "Server", "start"]


@dataclasses.dataclass
class Mirror:
    hub: Any
    cache: Cache
    url: str


@contextlib.contextmanager
def start(settings: str = "") -> Iterator[Mirror]:
    """Starts a hub and its mirror. `settings` are appended to `--mirror`."""
    with Sandbox() as sandbox:
        hub = Hub(sandbox)
        [port] = reserve_ports(1)
        flags = f"--mirror-port {port} --mirror huggingface={hub.url},origin-redirect-host={hub.downloads.address}"
        with contextlib.closing(Cache(sandbox.root, ["scratch"], flags + settings)) as cache:
            yield Mirror(hub, cache, f"http://127.0.0.1:{port}")
