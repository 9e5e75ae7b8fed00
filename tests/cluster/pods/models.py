"""Usage: models.py serve BYTES | digest DIRECTORY | watch NAME BYTES | get URL

`serve` runs a hub on port 8000 of the pod's address, and its downloads on 8001. It has acme/large with that size,
acme/small, and the gated acme/gated. `digest` prints one hash of all files in a directory, and `get` a response.
`watch` checks again and again that /model has that model of upstream.py, and fails if it does not.

The hub's /control/sent has the bytes that it has sent, /control/sent_at the time of the last weights, and
/control/token a token for acme/gated. /control/digest/NAME has the hash of a model, /control/commit/NAME gives one
new weights of 8 MiB, and /control/pace/SECONDS makes those take that long. /control/add/NAME/BYTES adds a model.
"""

import hashlib
import os
import signal
import sys
import time
import urllib.request
from collections.abc import Iterable
from pathlib import Path

from content import content, model
from mirrors import server
from mirrors.hub import Hub
from mirrors.server import Reply, Request, json_reply
from upstream import SHARD_BYTES, FixedPorts

SMALL_BYTES = 8 << 20


def digest_of(files: Iterable[tuple[str, bytes]]) -> str:
    lines = sorted(f"{name} {hashlib.sha256(data).hexdigest()}\n" for name, data in files)
    return hashlib.sha256("".join(lines).encode()).hexdigest()


class ControlledHub(Hub):
    def __init__(self, size: int) -> None:
        super().__init__(FixedPorts())
        self.sent_at = 0.0
        self.add("acme/small", model("small", SMALL_BYTES))
        self.add("acme/gated", model("gated", SMALL_BYTES), access="gated", readers=["alice"])
        shards = [f"{number}.safetensors" for number in range(size // SHARD_BYTES)]
        large = self.add("acme/large", {"config.json": b"{}"} | {path: content(path, SHARD_BYTES) for path in shards})
        # Hash the files now, or the first listing would time out.
        large.entries(large.refs["main"])
        transmit = self.network.transmit

        def transmit_and_record(length: int) -> None:
            transmit(length)
            # Short responses are those of probes and of this control.
            if length > 4096:
                self.sent_at = time.time()

        self.network.transmit = transmit_and_record  # type: ignore[method-assign]
        self.intercept = self.control

    def control(self, request: Request) -> Reply | None:
        match request.path.split("/")[1:]:
            case ["control", "sent"]:
                return json_reply(self.network.sent)
            case ["control", "sent_at"]:
                return json_reply(self.sent_at)
            case ["control", "token"]:
                return Reply(200, {}, self.token("alice").encode())
            case ["control", "digest", name]:
                repository = self.repositories["model", f"acme/{name}"]
                files = repository.commits[repository.refs["main"]].items()
                return Reply(200, {}, digest_of((path, file.content) for path, file in files).encode())
            case ["control", "commit", name]:
                self.repositories["model", f"acme/{name}"].commit(model(str(time.time()), SMALL_BYTES))
                return Reply(200)
            case ["control", "add", name, size]:
                added = self.add(f"acme/{name}", model(name, int(size)))
                added.entries(added.refs["main"])
                return Reply(200)
            case ["control", "pace", seconds]:
                self.network.rate = SMALL_BYTES / int(seconds) if int(seconds) else None  # type: ignore[assignment]
                return Reply(200)
        return None


def digest_of_directory(directory: str) -> str:
    files = (path for path in Path(directory).rglob("*") if not path.is_dir())
    return digest_of((str(path.relative_to(directory)), path.read_bytes()) for path in files)


def watch(name: str, size: int) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    expected = digest_of(model(name, size).items())
    while digest_of_directory("/model") == expected:
        time.sleep(3)
    sys.exit(f"/model does not have the files of {name}")


def main(command: str, argument: str, size: str = "0") -> None:
    if command == "serve":
        server.LOCAL = os.environ["POD_IP"]
        ControlledHub(int(argument))
        signal.pause()
    elif command == "digest":
        print(digest_of_directory(argument))
    elif command == "watch":
        watch(argument, int(size))
    else:
        with urllib.request.urlopen(argument, timeout=60) as response:
            print(response.read().decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
