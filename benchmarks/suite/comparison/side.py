"""Runs the work of a row with one build, which is both the servers and the client."""

import dataclasses
import json
import os
import resource
import select
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from ..load import MIB, Bench
from ..processes import Failed, Processes, cpu_by_role, output, reserve_port
from ..servers import LOCAL, Cache, wait_for
from .build import ROOT, Build
from .rows import Command, Nodes, Package, Requests, Row

# The interpreter of `scripts/install-tools` that has PyTorch.
PYTHON = ROOT / "target/tools/s3/bin/python"

# The seconds for one call of the package, which the first time includes the start of Python.
CALL_TIMEOUT = 300

# The data of a row that reads or overwrites. The default hot cache has room for it.
DATA_BYTES = 64 * MIB
MAX_KEYS = 4096


@dataclasses.dataclass(frozen=True)
class Cost:
    """The seconds that a round has taken. For `Requests`, those of one request."""

    time: float
    # That of the client and all servers. `None` for `Requests`, whose rate is limited by CPU time already.
    cpu: float | None


@dataclasses.dataclass(frozen=True)
class Places:
    """The processes of a pair of sides, whose directory is in memory, and a directory on a disk."""

    processes: Processes
    disk: Path


class Side:
    """The servers of one build."""

    def __init__(self, places: Places, build: Build, row: Row) -> None:
        self.build = build
        self.within = ["env", *(f"{name}={value}" for name, value in build.variables.items())]
        processes = places.processes
        bucket = "--bucket=files"
        flags = ["--memory=512MiB", *["--hot-cache-bytes=0"] * (row.work != "hot")]
        if row.nodes == Nodes.WRITE_BACK:
            bucket += f"=file://{tempfile.mkdtemp(dir=processes.folder)},write=back,survive=nodes"
        elif row.nodes == Nodes.DISK:
            bucket += ",class=disk"
            flags.append(f"--class=disk=14x256MiB:{tempfile.mkdtemp(dir=places.disk)}")
        elif row.nodes == Nodes.ENCRYPTED:
            flags.append("--encrypt-links=require")
        self.s3_port = reserve_port()
        # A variable, because releases without a margin of free disk space would refuse the flag.
        variables = ({"INFINICACHE_KEEP_FREE_PERCENT": "1"} if row.nodes == Nodes.DISK else {}) | build.variables
        cache = Cache(processes, build.binary, flags=[*flags, bucket, f"--s3-port={self.s3_port}"], **variables)
        self.address = cache.entries["leader"][0]
        self.servers = [cache.started[0].pid]
        if row.uses_front:
            leader = self.address
            self.address = f"{LOCAL}:{reserve_port()}"
            self.s3_port = reserve_port()
            line = f"front --listen {self.address} --server {leader} --s3-port {self.s3_port} {bucket}"
            self.servers.append(processes.start([build.binary, *line.split()], **build.variables).pid)
            wait_for(self.address)

    def server_cpu(self) -> float:
        return sum(cpu_by_role(self.servers).values())

    def check_place(self, row: Row) -> None:
        """Fails if content that belongs on disks is in memory, where it would be measured without an error."""
        if row.nodes == Nodes.DISK:
            total = json.loads(output([self.build.binary, "cached", "files", "--json", "--server", self.address]))["total"]
            if total["disk_bytes"] < total["cached_bytes"]:
                raise Failed(f"{row.name}: the disk nodes do not have the content; is their disk full?")

    def run(self, number: int) -> Cost:
        """Runs a round. Round 0 prepares the others, and is not compared."""
        raise NotImplementedError


class PackageSide(Side):
    def __init__(self, places: Places, build: Build, row: Package) -> None:
        super().__init__(places, build, row)
        if not PYTHON.exists():
            raise Failed(f"{PYTHON} is missing: run scripts/install-tools")
        script = Path(__file__).with_name("worker.py")
        words = [PYTHON, "-BP", script, f"http://{LOCAL}:{self.s3_port}", row.work, row.files, row.size]
        # It ends with its input, and so with this process.
        self.worker = subprocess.Popen(
            list(map(str, words)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=os.environ | build.variables | {"PYTHONPATH": build.package},
        )
        places.processes.started.append(self.worker)

    def run(self, number: int) -> Cost:
        assert self.worker.stdin and self.worker.stdout
        before = self.server_cpu()
        print(file=self.worker.stdin, flush=True)
        is_ready = select.select([self.worker.stdout], [], [], CALL_TIMEOUT)[0]
        if not (reply := is_ready and self.worker.stdout.readline()):
            raise Failed(f"the Python package of {self.build.folder} has failed, or does not respond")
        seconds, cpu = map(float, reply.split())
        return Cost(seconds, cpu + self.server_cpu() - before)


class CommandSide(Side):
    def __init__(self, places: Places, build: Build, row: Command) -> None:
        super().__init__(places, build, row)
        self.row = row
        # Both sides share these, so that each fills the memory that the other has just freed.
        self.source = places.processes.folder / "source"
        self.copy = (places.disk if row.is_to_disk else places.processes.folder) / "copy"
        if not self.source.exists():
            self.source.mkdir()
            content = os.urandom(row.size)
            for number in range(row.files):
                (self.source / str(number)).write_bytes(content)

    def command(self, *words: object) -> Cost:
        def cpu() -> float:
            return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) + self.server_cpu()

        before = cpu()
        began = time.monotonic()
        output([*self.within, self.build.binary, *words, "--server", self.address])
        return Cost(time.monotonic() - began, cpu() - before)

    def run(self, number: int) -> Cost:
        if self.row.work == "put" or number == 0:
            cost = self.command("put", "files/directory", self.source)
        if self.row.nodes == Nodes.WRITE_BACK:
            # Only the acknowledgement keeps the writer waiting, but the flush costs CPU time too.
            cost = Cost(cost.time, (cost.cpu or 0) + (self.command("flush", "files").cpu or 0))
        if self.row.work != "put":
            shutil.rmtree(self.copy, ignore_errors=True)
            cost = self.command("get", "-r", "s3://" * (self.row.work == "fetch") + "files/directory", self.copy)
        if self.row.work != "put" and number == 0:
            output(["diff", "--recursive", "--brief", "--exclude=.infinicache.json", self.source, self.copy])
        return cost


class RequestsSide(Side):
    def __init__(self, places: Places, build: Build, row: Requests) -> None:
        super().__init__(places, build, row)
        self.row = row
        targets = {"library": f"infinicache://{self.address}", "s3": f"s3://any:any@{LOCAL}:{self.s3_port}/files"}
        self.target = targets.get(row.client, self.address)

    def run(self, number: int) -> Cost:
        row = self.row
        flags = f"--size {row.size} -c {row.connections} -P {row.pipeline} --warm-up 100ms -d 300ms"
        if row.work == "set":
            flags += f" --mix set --keys 1000000 --no-fill --prefix {number}:"
        elif row.work == "overwrite":
            flags += " --mix set --keys 16"
        else:
            flags += f" --mix get --keys {min(DATA_BYTES // row.size, MAX_KEYS)}"
            flags += " --no-fill" if number else " --warm-up-reads 3"
        return Cost(1 / Bench(self.build.binary, self.target, flags, self.within).result()["requests_per_second"], None)


def start(places: Places, build: Build, row: Row) -> Side:
    """Starts the servers for `row`."""
    if isinstance(row, Package):
        return PackageSide(places, build, row)
    if isinstance(row, Command):
        return CommandSide(places, build, row)
    assert isinstance(row, Requests)
    return RequestsSide(places, build, row)
