"""The command's transfers of directories, and a cache for them."""

import http.client
import os
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import mirrored
from harness import BINARY, TIMEOUT
from samples import contents
from stepping import KILL, run_stepwise

from infinicache._source import Source

Files = dict[str, bytes]


def write(folder: Path, files: Files) -> None:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def killing_at(calls: int) -> Callable[[str], int | None]:
    """Returns an `on_call` that allows this many calls."""
    allowed = iter(range(calls))
    return lambda _: KILL if next(allowed, None) is None else None


def assert_one_version(found: Files, old: Files, new: Files) -> None:
    """Checks the state in an update. Without its configuration, a model does not load."""
    assert found.items() <= old.items() or found.items() <= new.items(), "files of two versions"
    if "config.json" in found.keys() & old.keys() & new.keys():
        assert found == new or old.items() <= found.items(), "an incomplete model would load"


class Site:
    """A mirror, a bucket `scratch` that evicts, one named `kept` that does not, and `disk` with a directory origin."""

    def __init__(self, mirror: mirrored.Mirror, origin: str) -> None:
        self.origin = origin
        self.mirror = mirror
        self.hub = mirror.hub
        self.client = mirror.cache.client(mirror_url=mirror.url)
        self.environment = os.environ | {
            "AWS_ENDPOINT_URL": mirror.cache.url,
            "INFINICACHE_MIRROR_URL": mirror.url,
            "INFINICACHE_SERVERS": mirror.cache.address,
        }

    def run(
        self, *words: object, on_call: Callable[[str], int | None] | None = None, binary: str = BINARY, **options: Any
    ) -> subprocess.CompletedProcess[str]:
        command = [binary, *map(str, words)]
        if on_call:
            return run_stepwise(command, on_call, env=self.environment, **options)
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT, **options)

    def check(self, *words: object, **options: Any) -> str:
        """Runs a command that must succeed, and returns its messages."""
        result = self.run(*words, **options)
        assert result.returncode == 0, result
        return result.stderr

    @contextmanager
    def refusing(self, is_refused: Callable[[str], bool]) -> Iterator[None]:
        """Denies some of the command's S3 requests, which `is_refused` gets as `METHOD PATH`."""
        address = self.mirror.cache.url.removeprefix("http://")

        class Relay(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def relay(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status, headers, data = 403, [], b"<Error><Code>AccessDenied</Code></Error>"
                if not is_refused(f"{self.command} {self.path}"):
                    with closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as cache:
                        cache.request(self.command, self.path, body, dict(self.headers))
                        response = cache.getresponse()
                        status, headers, data = response.status, response.getheaders(), response.read()
                self.send_response_only(status)
                fields = {"content-length": str(len(data))} | {name.lower(): value for name, value in headers}
                fields.pop("transfer-encoding", None)
                for name, value in fields.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(b"" if self.command == "HEAD" else data)

            do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = relay

        with ThreadingHTTPServer(("127.0.0.1", 0), Relay) as server:
            threading.Thread(target=server.serve_forever, args=[0.01]).start()
            self.environment["INFINICACHE_SERVERS"] = f"http://127.0.0.1:{server.server_port}"
            try:
                yield
            finally:
                self.environment["INFINICACHE_SERVERS"] = self.mirror.cache.address
                server.shutdown()

    def store(self, path: str, files: Files) -> None:
        """Makes these the only objects below `path`."""
        self.client.delete_many(f"{path}/{name}" for name in self.names(path) - files.keys())
        self.client.put_many({f"{path}/{name}": data for name, data in files.items()})

    def fetch(self, path: str, *, from_fallback: bool = False) -> Files:
        """Returns what a fetch gets, without waiting for a save that may still run."""
        source = Source(
            self.mirror.cache.client(fallback={"disk": self.origin}) if from_fallback else self.client, path
        )
        if from_fallback:
            source.use_fallback()
        files = source.resolve(whole=True).files
        with tempfile.TemporaryDirectory() as folder:
            write(Path(folder), {file["name"]: b"" for file in files})
            source.fill(files, folder)
            return contents(folder)

    def files(self, path: str) -> Files:
        return {name: self.client.get(f"{path}/{name}") for name in self.names(path)}

    def names(self, path: str) -> set[str]:
        return {file.path.removeprefix(f"{path}/") for file in self.client.list(f"{path}/")}


@contextmanager
def start() -> Iterator[Site]:
    with tempfile.TemporaryDirectory() as folder:
        buckets = ["scratch", "kept,quota=64MiB,evict=never", f"disk=file://{folder},write=through"]
        with mirrored.start(",revalidate-after=0s", buckets, "--nodes 3 --data 2 --parity 1") as mirror:
            mirror.hub.page_size = 100
            yield Site(mirror, f"file://{folder}")
