"""Usage: upstream.py BYTES BYTES_OF_THE_LARGE_MODEL

Serves a hub on port 8000 of the pod's address, its downloads on 8001, and a registry on 8003.
The hub's /sent has the number of bytes that they all have sent, and /downloads/NAME the requests for the
weights of acme/NAME.
"""

import contextlib
import itertools
import json
import os
import signal
import sys

from content import content, digest, model
from mirrors import server
from mirrors.hub import Hub
from mirrors.server import Reply, Request, Server, file_reply, json_reply

OCI = "application/vnd.oci.image"
SHARD_BYTES = 128 << 20


class FixedPorts(contextlib.ExitStack):
    """A sandbox that gives consecutive ports to its servers."""

    ports = itertools.count(8000)

    def port(self) -> int:
        return next(self.ports)


class Registry:
    """A registry with the image acme/image:latest, which has one layer."""

    def __init__(self, size: int) -> None:
        self.files: dict[str, tuple[str, bytes]] = {}
        config = self.add("blobs", f"{OCI}.config.v1+json", b'{"architecture": "amd64", "os": "linux"}')
        layer = self.add("blobs", f"{OCI}.layer.v1.tar", content("layer", size))
        kind = f"{OCI}.manifest.v1+json"
        manifest = json.dumps({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": [layer]}).encode()
        self.add("manifests", kind, manifest)
        self.files["manifests/latest"] = kind, manifest

    def add(self, directory: str, kind: str, data: bytes) -> dict[str, object]:
        self.files[f"{directory}/{digest(data)}"] = kind, data
        return {"mediaType": kind, "digest": digest(data), "size": len(data)}

    def respond(self, request: Request) -> Reply:
        if not (file := self.files.get(request.path.removeprefix("/v2/acme/image/"))):
            return json_reply({}, 200 if request.path == "/v2/" else 404)
        kind, data = file
        name = digest(data)
        return file_reply(request, data, {"Content-Type": kind, "Docker-Content-Digest": name, "ETag": f'"{name}"'})


def statistics(hub: Hub, request: Request) -> Reply | None:
    match request.path.split("/")[1:]:
        case ["sent"]:
            return json_reply(hub.network.sent)
        case ["downloads", name]:
            repository = hub.repositories["model", f"acme/{name}"]
            paths = {f"/objects/{file.xet_hash}" for file in repository.commits[repository.refs["main"]].values()}
            return json_reply(sum(it.method == "GET" and it.path in paths for it in hub.downloads.requests))
    return None


def main(size: int, large_size: int) -> None:
    server.LOCAL = os.environ["POD_IP"]
    sandbox = FixedPorts()
    hub = Hub(sandbox)
    for name in ("acme/model", "acme/weights"):
        hub.add(name, model(name, size))
    shards = [f"{number}.safetensors" for number in range(large_size // SHARD_BYTES)]
    large = hub.add("acme/large", {path: content(path, SHARD_BYTES) for path in shards})
    # Hash the files now, or the first listing would time out.
    large.entries(large.refs["main"])
    hub.intercept = lambda request: statistics(hub, request)
    Server(sandbox, hub.network, Registry(size).respond)
    signal.pause()


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
