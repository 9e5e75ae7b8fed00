"""The work that is compared."""

import dataclasses
import enum

from ..load import KIB, MIB, size_name


class Nodes(enum.Enum):
    """Where the content is, and how it travels."""

    MEMORY = "memory"
    ENCRYPTED = "encrypted"
    DISK = "disk"
    # Memory nodes of a write-back bucket.
    WRITE_BACK = "write-back"


@dataclasses.dataclass(frozen=True)
class Row:
    # One of the works that the subclass lists.
    work: str
    # The bytes of one value or file.
    size: int
    nodes: Nodes = Nodes.MEMORY
    uses_front: bool = False

    def details(self) -> list[str]:
        raise NotImplementedError

    @property
    def name(self) -> str:
        client, *details = self.details()
        nodes = [self.nodes.value] * (self.nodes != Nodes.MEMORY)
        return f"{client}/" + "-".join([self.work, size_name(self.size), *details, *nodes, *["front"] * self.uses_front])


@dataclasses.dataclass(frozen=True)
class Package(Row):
    """Calls of the Python package. The works are the methods in `worker`."""

    files: int = 2

    def details(self) -> list[str]:
        return ["python", f"x{self.files}"]


@dataclasses.dataclass(frozen=True)
class Command(Row):
    """A copy of a directory: `put`, `get` of its keys, or `fetch` of its URL."""

    files: int = 4000
    is_to_disk: bool = False

    def details(self) -> list[str]:
        return ["command", f"x{self.files}", *["to-disk"] * self.is_to_disk]


@dataclasses.dataclass(frozen=True)
class Requests(Row):
    """`infinicache bench`: `set` of new keys, `overwrite`, `get` without a hot cache, or `hot` with one."""

    # `library`, `redis` or `s3`.
    client: str = "redis"
    connections: int = 1
    pipeline: int = 1

    def details(self) -> list[str]:
        return [self.client, f"c{self.connections}", *[f"p{self.pipeline}"] * (self.pipeline > 1)]


SHARD = 256 * MIB
SMALL_FILE = 50 * KIB

ROWS = [
    *(Package(work, SHARD) for work in ("load_into", "save", "load_checkpoint", "save_checkpoint")),
    *(Package(work, SHARD, nodes) for nodes in (Nodes.MEMORY, Nodes.ENCRYPTED, Nodes.DISK) for work in ("read_into", "put")),
    *(Package(work, SMALL_FILE, files=4000) for work in ("get_many", "put_many")),
    *(Command(work, SHARD // 2, files=4) for work in ("get", "fetch")),
    Command("fetch", SHARD // 2, files=4, is_to_disk=True),
    Command("put", SHARD // 2, Nodes.WRITE_BACK, files=4),
    *(Command(work, SMALL_FILE) for work in ("get", "fetch", "put")),
    Command("fetch", SMALL_FILE, files=2000, is_to_disk=True),
    Command("put", SMALL_FILE, uses_front=True, files=2000),
    Command("put", SMALL_FILE, Nodes.WRITE_BACK, files=1000),
    *(Requests(work, size, client="s3", connections=8) for size in (100 * KIB, 8 * MIB) for work in ("get", "overwrite")),
    Requests("set", 4 * KIB, client="s3", connections=16),
    Requests("set", 100 * KIB, client="s3", uses_front=True),
    *(Requests(work, 100 * KIB, client="library") for work in ("get", "set", "overwrite")),
    Requests("hot", 32 * MIB, client="library", connections=4),
    *(Requests(work, KIB, connections=50) for work in ("hot", "set")),
    Requests("set", KIB, connections=50, pipeline=16),
    *(Requests(work, MIB, connections=8) for work in ("hot", "get", "overwrite")),
    Requests("hot", 100 * KIB, connections=8, uses_front=True),
]

# The costs that this release accepts against the previous one, because they buy correctness: a pattern for the
# rows, the ratio, and the reason. Empty the list when `build.PREVIOUS_RELEASE` changes.
ACCEPTED: list[tuple[str, float, str]] = []
