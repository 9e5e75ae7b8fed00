"""Replaces each process of a cache with the new build, and rolls back, while old and new clients use it.

`scripts/test-full upgrade` builds the earlier releases.
"""

import itertools
import json
import random
import shutil
import socket
import subprocess
from pathlib import Path
from typing import Any

from mirrors.cache import BINARY, mirror_of
from mirrors.clients import fetch
from mirrors.hub import Hub
from mirrors.system import LOCAL, MIB, WAIT_TIMEOUT, Sandbox, until

from .case import VARIABLES, Case
from .origin import KEYS, Origin, client
from .test_upgrades import binary_in

Files = dict[str, bytes]

# Values take other paths beyond 16 KiB, 1 MiB and 8 MiB. Each of the four ranges has one size.
SMALL_SIZES = (16 * 1024 - 1, 16 * 1024 + 1, MIB + 1)
LARGE_SIZE = 8 * MIB + 1
# One more than the code needs, so that a node that stops can hand its chunks over.
NODES = 4
# Stands for the Redis keys wherever the name of a bucket is expected.
REDIS = "keys"
WRITABLE = (REDIS, "plain", "ckpt")
MODEL = "acme/model"


def files_in(directory: Path) -> Files:
    """Returns the files below a directory by their paths, without the record of a fetch."""
    paths = {str(path.relative_to(directory)): path for path in directory.rglob("*") if path.is_file()}
    return {name: path.read_bytes() for name, path in paths.items() if not name.startswith(".infinicache")}


def assert_same(found: Files, expected: Files, what: str) -> None:
    """Compares all bytes, but names only the files that differ."""
    different = sorted(name for name in found.keys() | expected.keys() if found.get(name) != expected.get(name))
    assert not different, f"{what}: missing, unexpected or different: {different}"


class Gateway:
    """The ports of a proxy or a front, and a client of each that never retries."""

    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self.port = port
        self.address = f"{LOCAL}:{port}"
        self.s3_url = f"http://{LOCAL}:{port + 1}"
        self.mirror_url = f"http://{LOCAL}:{port + 2}"
        self.flags = f"--listen {self.address} --s3-port {port + 1} --mirror-port {port + 2}"
        self.s3 = client(self.s3_url, s3={"payload_signing_enabled": False})

    def redis(self, *words: bytes) -> bytes:
        """Sends a command, and returns its reply, which must be a string."""
        with (
            socket.create_connection((LOCAL, self.port), WAIT_TIMEOUT) as connection,
            connection.makefile("rb") as replies,
        ):
            connection.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words))
            line = replies.readline().rstrip()
            if line.startswith(b"+"):
                return line[1:]
            assert line.startswith(b"$") and line != b"$-1", f"{self.name}: {words[:2]} returned {line!r}"
            return replies.read(int(line[1:]))

    def write(self, bucket: str, files: Files) -> None:
        for name, body in files.items():
            if bucket == REDIS:
                assert self.redis(b"SET", f"{REDIS}/{name}".encode(), body) == b"OK"
            else:
                self.s3.put_object(Bucket=bucket, Key=f"data/{name}", Body=body)

    def check(self, bucket: str, expected: Files) -> None:
        if bucket == REDIS:
            found = {name: self.redis(b"GET", f"{REDIS}/{name}".encode()) for name in expected}
        else:
            keys = [entry["Key"] for entry in self.s3.list_objects_v2(Bucket=bucket)["Contents"]]
            found = {
                key.removeprefix("data/"): self.s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys
            }
        assert_same(found, expected, f"{bucket} through {self.name}")

    def check_model(self, commit: str, expected: Files) -> None:
        found = {}
        for name in expected:
            response = fetch(self.mirror_url, f"/{MODEL}/resolve/{commit}/{name}")
            assert response.status == 200, f"{name} through {self.name}: {response.status} {response.body!r}"
            found[name] = response.body
        assert_same(found, expected, f"the model through {self.name}")


class Command:
    """The command of one release. Each call goes to the next gateway, so three buckets take all three."""

    def __init__(self, name: str, binary: Path, sandbox: Sandbox, gateways: list[Gateway]) -> None:
        self.name = name
        self.binary = binary
        self.sandbox = sandbox
        self.gateways = itertools.cycle(gateways)

    def run(self, line: str) -> None:
        gateway = next(self.gateways)
        endpoints = {"AWS_ENDPOINT_URL": gateway.s3_url, "HF_ENDPOINT": gateway.mirror_url}
        self.sandbox.run([self.binary, *line.split(), "--server", gateway.address], **KEYS, **endpoints)

    def write(self, bucket: str, files: Files) -> None:
        directory = self.sandbox.directory()
        for name, body in files.items():
            (directory / name).write_bytes(body)
        if bucket == REDIS:
            for name in files:
                self.run(f"put {REDIS}/{name} {directory / name}")
        else:
            self.run(f"put s3://{bucket}/data {directory}")
        shutil.rmtree(directory)

    def check_fetch(self, source: str, expected: Files, directory: Path | None = None) -> None:
        """Updates `directory`, or else fetches into an empty one."""
        target = directory or self.sandbox.directory()
        self.run(f"get --recursive {source} {target}")
        assert_same(files_in(target), expected, f"{source} with {self.name}")
        if not directory:
            shutil.rmtree(target)

    def check(self, bucket: str, expected: Files) -> None:
        self.check_fetch(REDIS if bucket == REDIS else f"s3://{bucket}/data", expected)

    def check_model(self, commit: str, expected: Files) -> None:
        self.check_fetch(f"hf://{MODEL}@{commit}", expected)


class LatestRelease(Case):
    """INFINICACHE_LATEST_BINARY names a build of 0.5.0."""

    variable = "INFINICACHE_LATEST_BINARY"

    def setUp(self) -> None:
        self.release = binary_in(self.variable)
        super().setUp()
        self.log.touch()
        self.random = random.Random(0)
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.binaries: dict[str, Path] = {}
        # What each bucket must contain.
        self.content: dict[str, Files] = {bucket: {} for bucket in (*WRITABLE, "view")}
        # The origin of `ckpt` refuses writes except during `check_flush`, so each replacement meets a backlog.
        self.origin.fault = "deny"
        self.viewed = Origin(self.sandbox, self.minio)

        self.hub = Hub(self.sandbox)
        self.hub.limits.reset(api=100_000, resolvers=100_000)
        self.model = {f"{size}.bin": self.random.randbytes(size) for size in (*SMALL_SIZES, LARGE_SIZE)}
        self.repository = self.hub.add(MODEL, self.model)

        # A proxy has three more ports after those of its gateway.
        self.proxies = [Gateway(f"proxy-{index}", self.port + 6 * index) for index in range(2)]
        self.front = Gateway("front", self.port + 12)
        self.gateways = [*self.proxies, self.front]
        self.commands = [
            Command("old-command", self.release, self.sandbox, self.gateways),
            Command("new-command", BINARY, self.sandbox, self.gateways),
        ]
        # Both commands update these in turns.
        self.fetched_bucket = self.sandbox.directory()
        self.fetched_model = self.sandbox.directory()

    def node_url(self, index: int) -> str:
        return f"http://{LOCAL}:{self.port + 16 + index}"

    def command_lines(self) -> dict[str, str]:
        """Returns the arguments of each process, which are the same for both releases."""
        # After a failover, the second change of a key can wait for three origin timeouts.
        served = f"""--bucket plain --bucket view={self.viewed.url}
            --bucket ckpt={self.origin.url},write=back,survive=nodes,origin-timeout=2s
            {" ".join(mirror_of("huggingface", self.hub))} --mirror-cache-timeout 60s"""
        nodes = ",".join(f"node-{index}={self.node_url(index)}" for index in range(NODES))
        peers = ",".join(f"{LOCAL}:{proxy.port + 5}" for proxy in self.proxies)
        # The front learns of the other proxy from this one.
        lines = {"front": f"front {self.front.flags} --server {self.proxies[0].address} {served}"}
        for proxy in self.proxies:
            lines[proxy.name] = f"""proxy {proxy.flags} --admin-listen {LOCAL}:{proxy.port + 3}
                --node-listen {LOCAL}:{proxy.port + 4} --peer-listen {LOCAL}:{proxy.port + 5} --peers {peers}
                --witness file:{self.sandbox.root}/witness --nodes {nodes} --data {NODES - 2} --parity 1
                --node-memory 1GiB --lease 2s --failover-wait 60s {served}"""
        for index in range(NODES):
            lines[f"node-{index}"] = f"""node --name node-{index} --host a --memory 1GiB --listen-address {LOCAL}
                --port {self.port + 16 + index} --direct-port {self.port + 24 + index} --drain 60s"""
        return lines

    def launch(self, name: str, binary: Path) -> None:
        """Starts a process, and waits until it serves."""
        words = [binary, *self.command_lines()[name].split()]
        process = self.sandbox.start(words, self.log, **VARIABLES)
        self.processes[name] = process
        self.binaries[name] = binary

        def is_ready() -> bool:
            assert process.poll() is None, f"{name} has exited"
            kind, _, index = name.partition("-")
            if kind == "node":
                return fetch(self.node_url(int(index)), "/healthz").status == 200
            if kind == "proxy":
                return fetch(f"http://{LOCAL}:{self.proxies[int(index)].port + 3}", "/readyz").status == 200
            # The front opens its ports one by one, and any response shows that a port is open.
            fetch(self.front.s3_url, "/")
            fetch(self.front.mirror_url, "/healthz")
            return self.front.redis(b"PING") == b"PONG"

        until(is_ready, f"{name} is ready")

    def pool(self) -> Any:
        return json.loads(self.proxies[0].redis(b"IC.NODES"))

    def leader(self) -> Gateway:
        (address,) = [proxy["address"] for proxy in self.pool()["proxies"] if proxy["role"] == "leader"]
        return next(proxy for proxy in self.proxies if address.endswith(f":{proxy.port + 5}"))

    def report(self) -> Any:
        return json.loads(fetch(f"http://{LOCAL}:{self.leader().port + 3}", "/report").body)

    def until_settled(self) -> None:
        # Writes go through while the leader does not know the release of its peer.
        until(lambda: [it["is_draining"] for it in self.pool()["proxies"]] == [False] * 2, "both proxies serve")
        until(lambda: "closed" not in self.report(), "the leader has recovered")
        until(lambda: self.report()["workers"] >= 2, "the follower and the front offer to work")
        until(lambda: not self.report()["degraded_objects"], "all objects have their parity")

    def replace(self, name: str, binary: Path) -> None:
        print(f"replacing {name} with {binary}")
        self.processes[name].terminate()
        self.assertEqual(self.processes[name].wait(WAIT_TIMEOUT), 0, name)
        self.launch(name, binary)
        self.until_settled()
        self.exercise(writes_large=not name.startswith("node"))

    def write(self, writer: Gateway | Command, sizes: dict[str, int]) -> None:
        """Writes new bytes under each name, as a key and to each writable bucket."""
        for bucket in WRITABLE:
            files = {name: self.random.randbytes(size) for name, size in sizes.items()}
            writer.write(bucket, files)
            self.content[bucket] |= files

    def write_lasting_content(self, command: Command) -> None:
        """Writes what no client overwrites while the processes are replaced."""
        self.write(command, {f"lasting-{size}": size for size in (*SMALL_SIZES, LARGE_SIZE)})

    def add_to_origin(self, sizes: tuple[int, ...]) -> None:
        for size in sizes:
            name = f"{len(self.content['view'])}-{size}"
            self.content["view"][name] = self.random.randbytes(size)
            self.viewed.put(f"data/{name}", self.content["view"][name])

    def change_model(self, size: int) -> str:
        """Commits new bytes for one file, and returns the commit."""
        self.model[f"{size}.bin"] = self.random.randbytes(size)
        return self.repository.commit(self.model)

    def check_content(self, reader: Gateway | Command) -> None:
        for bucket, expected in self.content.items():
            reader.check(bucket, expected)
        reader.check_model(self.repository.refs["main"], self.model)

    def exercise(self, writes_large: bool) -> None:
        """Lets each client read everything, and then overwrite its own values.

        Every client thus reads each of those values: either now, or after the next replacement. The large value has
        one name for all clients, because one for each would double the time.
        """
        self.add_to_origin(SMALL_SIZES[:2])
        changed_size = LARGE_SIZE if writes_large else SMALL_SIZES[2]
        self.change_model(changed_size)
        sent_before = self.hub.network.sent
        for user in *self.gateways, *self.commands:
            self.check_content(user)
            sizes = {f"{user.name}-{size}": size for size in SMALL_SIZES}
            self.write(user, sizes | ({"large": LARGE_SIZE} if writes_large else {}))
            if isinstance(user, Command):
                user.check_fetch("s3://plain/data", self.content["plain"], self.fetched_bucket)
                user.check_fetch(f"hf://{MODEL}@{self.change_model(SMALL_SIZES[1])}", self.model, self.fetched_model)
        # A mirror that cannot read from the cache streams from the hub instead, which its client would not notice.
        self.assertLess(self.hub.network.sent - sent_before, changed_size + LARGE_SIZE, "the model was not cached")

    def check_flush(self, command: Command) -> None:
        expected = {f"data/{name}": body for name, body in self.content["ckpt"].items()}
        self.assertFalse(self.origin.objects() == expected, "there is no backlog")
        self.origin.fault = ""
        command.run("flush ckpt")
        assert_same(self.origin.objects(), expected, "the origin")
        self.origin.fault = "deny"

    def roll(self, binary: Path, command: Command) -> None:
        """Replaces all processes with `binary`. `command` belongs to the release that they have run so far.

        As the guide says, proxies and nodes are replaced together, and fronts after the proxies. So the follower meets
        a leader of the other release, and the front stays while its leader gains or loses capabilities.
        """
        self.write_lasting_content(command)
        leader = self.leader()
        (follower,) = [proxy for proxy in self.proxies if proxy is not leader]
        # The first reader fills the cache from the origin and the hub, and that shall be the replaced proxy.
        self.gateways = [follower, leader, self.front]
        self.add_to_origin((SMALL_SIZES[2], LARGE_SIZE))
        for name in follower.name, "node-0", "node-1":
            self.replace(name, binary)
        self.assertIs(self.leader(), leader)
        holders = {self.binaries[node["name"]] for node in self.pool()["nodes"] if node["chunks"]}
        self.assertEqual(holders, {self.release, BINARY}, "nodes of both releases must have chunks")

        self.replace(leader.name, binary)
        self.check_flush(command)
        for name in "front", "node-2", "node-3":
            self.replace(name, binary)
        self.assertEqual(set(self.binaries.values()), {binary})

    def test_content_outlives_the_replacement_of_each_process_and_the_rollback(self) -> None:
        old_command, new_command = self.commands
        for name in *(f"node-{index}" for index in range(NODES)), "proxy-0", "proxy-1", "front":
            self.launch(name, self.release)
        self.until_settled()
        self.add_to_origin((SMALL_SIZES[2], LARGE_SIZE))
        self.write_lasting_content(old_command)
        old_command.check_model(self.repository.refs["main"], self.model)
        self.exercise(writes_large=False)

        self.roll(BINARY, old_command)
        self.roll(self.release, new_command)

        self.check_flush(new_command)
        for reader in *self.gateways, *self.commands:
            self.check_content(reader)


class BeforeClaimRecords(LatestRelease):
    """INFINICACHE_0_4_0_BINARY names a build of 0.4.0, which must pass the same test."""

    variable = "INFINICACHE_0_4_0_BINARY"
