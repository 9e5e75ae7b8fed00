"""The servers under test, with default settings."""

import collections
import contextlib
import re
import socket
import urllib.request

from .processes import arguments, reserve_port, resident, tree, until

LOCAL = "127.0.0.1"
VALKEY_FLAGS = ["--save", "", "--appendonly", "no"]


def ask(address, command):
    """Sends an inline command, and returns the reply as text."""
    host, port = address.split(":")
    with socket.create_connection((host, port), timeout=10) as connection, connection.makefile("rb") as replies:
        connection.sendall(command.encode() + b"\r\n")
        line = replies.readline()
        return (replies.read(int(line[1:])) if line.startswith(b"$") else line).decode()


def wait_for(address):
    until(lambda: ask(address, "DBSIZE").startswith(":"), f"the server at {address}")


def page(admin, path):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{admin}/{path}", timeout=10) as reply:
        return reply.read().decode()


def hot_cache(admin):
    """Returns the hot cache's metrics by the end of their names. Empty if there are none."""
    lines = re.findall(r"^infinicache_proxy_hot_cache_(\w+)\S* (\S+)$", page(admin, "metrics") if admin else "", re.M)
    found = collections.Counter()
    for name, value in lines:
        found[name] += float(value)
    return found


class Cache:
    """`infinicache up` on the loopback interface."""

    def __init__(self, processes, binary, proxies=1, flags=(), **variables):
        # Each proxy's ports are 10 higher than the previous one's.
        port = reserve_port([10 * proxy + offset for proxy in range(proxies) for offset in range(6)])
        self.processes, self.binary = processes, binary
        line = f"up --proxies {proxies} --port {port} --admin-port {port + 2}"
        self.started = [processes.start([binary, *line.split(), *flags], **variables)]
        ports = range(port, port + 10 * proxies, 10)
        admins = {f"{LOCAL}:{it}": f"{LOCAL}:{it + 2}" for it in ports}
        for address in admins:
            wait_for(address)

        def leads(address):
            return proxies == 1 or 'role="leader"} 1' in page(admins[address], "metrics")

        leader = until(lambda: next(filter(leads, admins), None), "a leader")
        # For each way in, the address for clients and that for metrics.
        self.entries = {"leader" if it == leader else "follower": (it, admin) for it, admin in admins.items()}

    def start_front(self):
        address = f"{LOCAL}:{reserve_port()}"
        line = f"front --listen {address} --server {self.entries['leader'][0]}"
        self.started.append(self.processes.start([self.binary, *line.split()]))
        wait_for(address)
        self.entries["front"] = (address, None)

    def memory(self):
        """Returns the resident bytes of the nodes, and of all other processes."""
        total = {"proxy": 0, "nodes": 0}
        for pid in [pid for process in self.started for pid in tree(process.pid)]:
            # An empty node may stop at any time.
            with contextlib.suppress(OSError):
                total["nodes" if "node" in arguments(pid)[:2] else "proxy"] += resident(pid)
        return total


class Valkey:
    """A Valkey without persistence, and its replicas."""

    def __init__(self, processes, binary, replicas=0):
        self.started = []
        self.address = self.start(processes, binary, ["--repl-diskless-sync-delay", "0"])
        for _ in range(replicas):
            self.start(processes, binary, ["--replicaof", *self.address.split(":")])
        until(lambda: ask(self.address, "INFO replication").count("state=online") == replicas, "the replicas")

    def start(self, processes, binary, flags):
        port = reserve_port()
        line = f"--bind {LOCAL} --port {port} --dbfilename {port}.rdb"
        self.started.append(processes.start([binary, *line.split(), *VALKEY_FLAGS, *flags]))
        until(lambda: ask(f"{LOCAL}:{port}", "PING"), "Valkey")
        return f"{LOCAL}:{port}"

    def memory(self):
        return {"valkey": sum(resident(process.pid) for process in self.started)}
