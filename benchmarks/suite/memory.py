"""The nodes' resident memory per byte of value, with 2 GiB of values."""

import collections
import time

from .load import GIB, KIB, MIB, fill, size_name
from .processes import Processes, progress
from .servers import Cache, Valkey

Row = collections.namedtuple("Row", "name size bar")
ROWS = [Row(f"memory/{size_name(size)}", size, bar) for size, bar in ((10 * MIB, 1.21), (100 * KIB, 1.71))]


def measure(options, rows):
    for row in rows:
        keys = max(1, 2 * GIB // options.shrink // row.size)
        with Processes() as processes:
            servers = {"valkey": Valkey(processes, options.valkey)}
            fill(options.client, servers["valkey"].address, row.size, keys, connections=1)
            for name, binary in (("before", options.before), ("infinicache", options.binary)):
                if binary:
                    servers[name] = Cache(processes, binary, flags=["--memory", "1GiB"])
                    fill(options.client, servers[name].entries["leader"][0], row.size, keys, connections=1)
            # Let the allocator return the memory that the writes freed.
            time.sleep(5)
            resident = {name: server.memory() for name, server in servers.items()}
        progress(f"{row.name}: {resident['infinicache']['nodes'] / keys / row.size:.3f}")
        yield {**row._asdict(), "working_set": keys * row.size, "resident": resident}
