"""A cache whose processes a test starts and kills one by one."""

import json
import subprocess
import unittest
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError
from mirrors.cache import BINARY
from mirrors.clients import fetch
from mirrors.system import LOCAL, WAIT_TIMEOUT, Sandbox, until

from .origin import KEYS, Minio, Origin, client

VARIABLES = {**KEYS, "INFINICACHE_SECRET": "a secret only for tests", "INFINICACHE_LOG": "info"}


class Case(unittest.TestCase):
    """The bucket `ckpt` and its origin. Requests go to the first proxy."""

    minio: Minio
    # False for tests that send hundreds of MiB, where SHA-256 takes a quarter of the time. The CRC32 remains.
    signs_payloads = True

    @classmethod
    def setUpClass(cls) -> None:
        cls.minio = Minio(cls.enterClassContext(Sandbox()))

    def setUp(self) -> None:
        self.sandbox = self.enterContext(Sandbox())
        self.origin = Origin(self.sandbox, self.minio)
        self.port = self.sandbox.ports()
        self.log = self.sandbox.root / "log"
        self.admin = f"http://{LOCAL}:{self.port + 1}"
        signing = {} if self.signs_payloads else {"payload_signing_enabled": False}
        self.s3 = client(f"http://{LOCAL}:{self.port + 2}", s3=signing)
        self.addCleanup(lambda: print(self.log.read_text()[-5000:]))

    def start(self, settings: str = ",survive=nodes", hosts: str = "aaaaaa", flags: str = "") -> None:
        """Starts a node for each letter of `hosts`, and a proxy whose code has two parity chunks."""
        self.hosts = hosts
        self.flags = flags
        self.bucket = f"ckpt={self.origin.url},write=back{settings}"
        self.nodes = self.start_nodes(len(hosts))
        self.proxy = self.start_proxy(self.bucket)
        self.until_ready()

    def start_nodes(self, count: int) -> list[subprocess.Popen[bytes]]:
        """Starts the first `count` nodes concurrently, and waits until they listen."""
        ports = range(self.port + 10, self.port + 10 + count)
        nodes = []
        for index, port in enumerate(ports):
            line = f"node --name n{index} --host {self.hosts[index]} --memory 16MiB --listen-address {LOCAL}"
            line += f" --port {port} --direct-port {port + 10} --drain 60s"
            nodes.append(self.sandbox.start([BINARY, *line.split()], self.sandbox.root / "nodes.log", **VARIABLES))
        for port in ports:
            until(lambda port=port: fetch(f"http://{LOCAL}:{port}", "/healthz").status == 200, "the node listens")
        return nodes

    def start_proxy(self, bucket: str, index: int = 0, binary: Path = BINARY) -> subprocess.Popen[bytes]:
        port = self.port + 5 * index
        predecessor = "unknown" if self.log.exists() or "--peers" in self.flags else "none"
        nodes = ",".join(f"n{it}=http://{LOCAL}:{self.port + 10 + it}" for it in range(len(self.hosts)))
        line = f"""proxy --listen {LOCAL}:{port} --admin-listen {LOCAL}:{port + 1} --s3-port {port + 2}
            --node-listen {LOCAL}:{port + 3} --nodes {nodes} --data {len(self.hosts) - 2} --parity 2
            --node-memory 16MiB --lease 2s --predecessor {predecessor} --failover-wait 60s
            --bucket {bucket} --bucket scratch {self.flags}"""
        if "--peers" in line:
            line += f" --peer-listen {LOCAL}:{port + 4}"
        return self.sandbox.start([binary, *line.split()], self.log, **VARIABLES)

    def until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.proxy.poll() is None
            return fetch(self.admin, "/readyz").status == 200 and "closed" not in json.loads(self.page("/report"))

        until(is_ready, "the proxy leads")

    def restart(self, nodes: int = 0, bucket: str = "") -> None:
        """Kills the proxy and the first `nodes`, and replaces them."""
        for process in [self.proxy, *self.nodes[:nodes]]:
            process.kill()
            process.wait(WAIT_TIMEOUT)
        self.nodes[:nodes] = self.start_nodes(nodes)
        self.proxy = self.start_proxy(bucket or self.bucket)
        self.until_ready()

    def page(self, path: str) -> str:
        return fetch(self.admin, path).body.decode()

    def backlog(self) -> Any:
        return json.loads(self.page("/report"))["write_back"][0]

    def assert_metric(self, name: str, value: int, labels: str = "") -> None:
        self.assertIn(f'proxy_write_back_{name}{{bucket="ckpt"{labels}}} {value}\n', self.page("/metrics"))

    def command(self, line: str, succeeds: bool = True) -> str:
        result = self.sandbox.run([BINARY, *line.split(), "--server", f"{LOCAL}:{self.port}"], check=False)
        self.assertEqual(result.returncode == 0, succeeds, result.stdout)
        return result.stdout

    def redis(self, line: str) -> str:
        return self.sandbox.run(["redis-cli", "-h", LOCAL, "-p", self.port, *line.split()]).stdout

    def put(self, key: str, body: bytes = b"small", **options: Any) -> str:
        return self.s3.put_object(Bucket="ckpt", Key=key, Body=body, **options)["ETag"]

    def get(self, key: str, **options: Any) -> bytes:
        return self.s3.get_object(Bucket="ckpt", Key=key, **options)["Body"].read()

    def head(self, key: str) -> Any:
        return self.s3.head_object(Bucket="ckpt", Key=key)

    def fails(self, code: str) -> Any:
        return self.assertRaisesRegex(ClientError, rf"\({code}\)")

    def assert_origin_has(self, objects: dict[str, bytes]) -> None:
        found = self.origin.objects()
        self.assertEqual(sorted(found), sorted(objects))
        self.assertEqual([key for key in found if found[key] != objects[key]], [])
