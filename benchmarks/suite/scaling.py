"""Total read throughput of 1 to 8 client hosts, when every host has a link of the same limited rate.

This runs in its own network and PID namespaces, so the kernel removes every process and link when
it ends, however it ends.
"""

import argparse
import collections
import json
import os
import subprocess
import sys
import time
from pathlib import Path

from .load import GIB, MIB, Bench, alternate, fill, ratio, spread
from .network import Network
from .processes import Failed, Processes, can_use_namespaces, progress, spawn, until
from .servers import VALKEY_FLAGS, ask, wait_for

NODES, SLOTS = 14, 16_384
# A round is a fixed number of requests, which would take about this long at the links' rate.
SECONDS = 1.0

Data = collections.namedtuple("Data", "size keys connections")
DATA = {"uniform": Data(MIB, GIB // MIB, 4), "hot": Data(10 * MIB, 1, 1)}

# Only the row with a bar gets every round.
Row = collections.namedtuple("Row", "name data clients bar")
ROWS = [
    Row(f"scaling/{data}-{clients}", data, clients, 5 if (data, clients) == ("hot", 8) else None)
    for data in DATA
    for clients in (1, 2, 4, 8)
]
ROUNDS_WITHOUT_BAR = 3


def start_cache(network, binary, flags=""):
    nodes = []
    for number in range(NODES):
        host = network.host()
        host.start(binary, f"node --name n{number} --memory 256MiB --listen-address {host.address} --port 8080")
        nodes.append(f"n{number}=http://{host.address}:8080")
    host = network.host()
    listen = f"--listen {host.address}:6379 --node-listen {host.address}:6381"
    host.start(binary, f"proxy {listen} {flags} --predecessor none --nodes {','.join(nodes)}")
    wait_for(f"{host.address}:6379")
    return f"{host.address}:6379"


def start_valkey(network, binary, flags=""):
    host = network.host()
    flags += f" --bind {host.address} --protected-mode no --cluster-config-file {host.address}.conf"
    host.start(binary, flags, *VALKEY_FLAGS)
    until(lambda: ask(f"{host.address}:6379", "PING"), "Valkey")
    return f"{host.address}:6379"


def start_cluster(network, binary):
    servers = [start_valkey(network, binary, "--cluster-enabled yes") for _ in range(NODES)]
    for number, server in enumerate(servers):
        ask(server, f"CLUSTER SET-CONFIG-EPOCH {number + 1}")
        ask(server, f"CLUSTER ADDSLOTSRANGE {SLOTS * number // NODES} {SLOTS * (number + 1) // NODES - 1}")
        for other in servers[:number]:
            ask(server, f"CLUSTER MEET {other.replace(':', ' ')}")
    until(lambda: all("cluster_state:ok" in ask(it, "CLUSTER INFO") for it in servers), "the Valkey Cluster")
    return servers[0]


def cpu_ticks():
    """Returns the machine's busy time and total time."""
    ticks = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
    return sum(ticks) - ticks[3] - ticks[4], sum(ticks)


def data_flags(options, name):
    data = DATA[name]
    return f"--prefix {name}: --size {data.size} --keys {max(1, data.keys // options.shrink)} --mix get"


def run_round(options, row, side, target, clients, seed):
    """Returns the total bytes per second, and the fraction of the machine's CPU in use.

    All clients finish the same number of requests. The time is from the first start to the last end.
    """
    data = DATA[row.data]
    shares_one_link = side == "valkey" or (side == "cluster" and data.keys == 1)
    each = options.link * 1e6 / 8 * SECONDS / (len(clients) if shares_one_link else 1)
    requests = max(data.connections, round(each / data.size))
    if side == "front" and data.keys == 1:
        # A front's hot cache needs no link, so a fixed number of requests could be over at once.
        length = f"-d {SECONDS * 1000:.0f}ms"
    else:
        length = f"--requests {requests} -d 60s"
    flags = f"{data_flags(options, row.data)} --no-fill --read buffer -c {data.connections} {length}"
    # The clients start together. Before that, a new library client must connect to the nodes and learn
    # their latency, as the fronts have.
    warm_up, delay = (500, 1.3) if side == "library" else (0, 0.25)
    start = time.time() + delay
    flags += f" --warm-up {warm_up}ms --start-at {start * 1000:.0f}"
    running = [
        Bench(options.client, target, f"{flags} --seed {seed * 100 + number}", host.within)
        for number, host in enumerate(clients)
    ]
    time.sleep(max(0, start - time.time()))
    began = cpu_ticks()
    totals = [bench.result() for bench in running]
    busy, elapsed = (now - then for now, then in zip(cpu_ticks(), began))
    received = sum(total["answered"]["get"]["bytes"] for total in totals)
    seconds = max(it["ended"] for it in totals) - min(it["ended"] - it["seconds"] for it in totals)
    return received / seconds, busy / max(1, elapsed)


def measure_inside(options, rows, processes):
    network = Network(processes)
    leader = start_cache(network, options.binary)
    targets = {
        "front": "redis://127.0.0.1:6379",
        "library": f"infinicache://{leader}",
        "valkey": f"redis://{start_valkey(network, options.valkey)}",
        "cluster": f"redis-cluster://{start_cluster(network, options.valkey)}",
    }
    clients = [network.host() for _ in range(max(row.clients for row in rows))]
    for host in clients:
        host.start(options.binary, f"front --listen 0.0.0.0:6379 --server {leader}")
        wait_for(f"{host.address}:6379")
    for name in {row.data for row in rows}:
        for target in (leader, targets["valkey"], targets["cluster"]):
            fill(options.client, target, DATA[name].size, max(1, DATA[name].keys // options.shrink), prefix=f"{name}:")
    for host in network.hosts:
        host.limit(options.link)
    seed = 0
    for row in rows:
        if row.data == "hot":
            flags = f"{data_flags(options, 'hot')} --no-fill --requests 3 -d 60s --warm-up 0s"
            for bench in [Bench(options.client, targets["front"], flags, it.within) for it in clients[: row.clients]]:
                bench.result()
        began, rates, cpu = time.monotonic(), collections.defaultdict(list), collections.defaultdict(list)
        rounds = options.rounds if row.bar else min(options.rounds, ROUNDS_WITHOUT_BAR)
        for _, side in alternate(list(targets), rounds):
            # A repeated sequence of keys would be served from the fronts' hot caches.
            seed += 1
            rate, busy = run_round(options, row, side, targets[side], clients[: row.clients], seed)
            rates[side].append(rate)
            cpu[side].append(busy)
        medians = ", ".join(f"{side} {spread(it)['median'] / 1e6:.0f}" for side, it in rates.items())
        progress(f"{row.name}: {medians} MB/s ({time.monotonic() - began:.0f} s)")
        yield {
            **row._asdict(),
            "link_mbit": options.link,
            "bytes_per_second": rates,
            "cpu": cpu,
            "ratios": {
                ours: {theirs: ratio(rates[ours], rates[theirs]) for theirs in ("valkey", "cluster")}
                for ours in ("library", "front")
            },
        }


def measure(options, rows):
    if not can_use_namespaces("scaling"):
        return
    settings = {name: getattr(options, name) for name in ("binary", "client", "valkey", "rounds", "link", "shrink")}
    alone = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", sys.executable, "-B", "-m", __name__]
    with Processes() as outer:
        environment = {**os.environ, "TMPDIR": str(outer.folder), "PYTHONPATH": str(Path(__file__).parents[1])}
        child = spawn([*alone, json.dumps([settings, rows])], stdout=subprocess.PIPE, env=environment)
        outer.started.append(child)
        yield from map(json.loads, child.stdout)
        if child.wait():
            raise Failed("the measurement in network namespaces failed")


def main():
    if os.getpid() != 1:
        sys.exit("run just measure valkey-scaling")
    settings, rows = json.loads(sys.argv[1])
    try:
        for result in measure_inside(argparse.Namespace(**settings), [Row(*row) for row in rows], Processes()):
            print(json.dumps(result), flush=True)
    except (Failed, KeyboardInterrupt) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
