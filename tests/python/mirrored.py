"""A cache that mirrors the local hub of tests/clients."""

import contextlib
import dataclasses
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from harness import ROOT, Cache, reserve_ports

sys.path.append(str(ROOT / "tests/clients"))

from mirrors.cache import NO_RECHECKS, mirror_of  # noqa: E402
from mirrors.cache import Cache as MirroringCache  # noqa: E402
from mirrors.clients import HUB_SETTINGS, hf_login  # noqa: E402
from mirrors.hub import EXPIRED_TOKEN, Hub, token_of  # noqa: E402
from mirrors.models import digest_of_tensors, sharded_model  # noqa: E402
from mirrors.server import Certificate, Network, Reply, Server  # noqa: E402
from mirrors.system import Sandbox  # noqa: E402

__all__ = [
    "EXPIRED_TOKEN",
    "HUB_SETTINGS",
    "NO_RECHECKS",
    "Certificate",
    "Hub",
    "Mirror",
    "MirroringCache",
    "Network",
    "Reply",
    "Sandbox",
    "Server",
    "digest_of_tensors",
    "hf_login",
    "mirror_of",
    "sharded_model",
    "start",
    "token_of",
]


@dataclasses.dataclass
class Mirror:
    hub: Any
    cache: Cache
    url: str


@contextlib.contextmanager
def start(settings: str = "", buckets: Sequence[str] = ("scratch",), pool: str = "") -> Iterator[Mirror]:
    """Starts a hub and its mirror. `settings` are appended to `--mirror`."""
    with Sandbox() as sandbox:
        hub = Hub(sandbox)
        [port] = reserve_ports(1)
        flags = f"--mirror-port {port} --mirror huggingface={hub.url},origin-redirect-host={hub.downloads.address}"
        with contextlib.closing(Cache(sandbox.root, list(buckets), f"{flags}{settings} {pool}")) as cache:
            yield Mirror(hub, cache, f"http://127.0.0.1:{port}")
