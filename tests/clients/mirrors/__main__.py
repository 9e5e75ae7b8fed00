"""Serves a hub and two registries until it is interrupted, and prints their requests."""

import contextlib
import signal
import time

from .hub import Hub, data_set, random_model, real_model
from .images import DOCKER, Image
from .registry import Registry
from .system import Sandbox

signal.signal(signal.SIGTERM, signal.default_int_handler)
with contextlib.suppress(KeyboardInterrupt), Sandbox() as sandbox:
    hub = Hub(sandbox)
    hub.add("acme/model", real_model())
    hub.add("acme/squares", data_set(), kind="dataset")
    for access in ("gated", "private"):
        hub.add(f"acme/{access}", random_model(access), access=access, readers=["alice"])
    print(f"hub {hub.url}, download host {hub.downloads.address}, HF_TOKEN={hub.token('alice')}")
    print("  models acme/model, acme/gated and acme/private; data set acme/squares")
    registries = [Registry(sandbox), Registry(sandbox, redirects=True)]
    for registry in registries:
        registry.push("library/app", Image(registry.url, architectures=("amd64", "arm64")))
        registry.push("team/private", Image(f"{registry.url} private", types=DOCKER), readers=["alice"])
        hosts = f"token server {registry.auth.address}, download host {registry.downloads.address}"
        print(f"registry {registry.url}, {hosts}, credentials {registry.credentials('alice')}")
    print("  images library/app and team/private", flush=True)
    while True:
        time.sleep(0.5)
        for server in [server for upstream in [hub, *registries] for server in upstream.servers]:
            while server.requests:
                it = server.requests.pop(0)
                print(server.port, it.status, it.method, it.target, it.headers.get("range", ""), flush=True)
