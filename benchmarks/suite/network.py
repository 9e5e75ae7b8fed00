"""Hosts on a bridge, each in its own network namespace. Use only in a private network namespace."""

import os

from .processes import output, until


class Host:
    def __init__(self, processes, number):
        self.processes, self.address, self.port = processes, f"10.9.0.{number}", f"host{number}"
        pid = processes.start(["unshare", "--net", "sleep", "infinity"]).pid
        until(lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"), "a namespace")
        self.within = ["nsenter", f"--target={pid}", "--net"]
        output(f"ip link add {self.port} up master br0 type veth peer name eth0 netns {pid}".split())
        for line in ["link set lo up", "link set eth0 up", f"addr add {self.address}/24 dev eth0"]:
            output([*self.within, "ip", *line.split()])

    def start(self, program, line, *more):
        self.processes.start([*self.within, program, *line.split(), *more])

    def limit(self, mbit):
        """Limits both directions of the link. The queue is long enough that TCP rarely times out."""
        bucket = f"root tbf rate {mbit}mbit burst 128kb latency 200ms".split()
        output(["tc", "qdisc", "add", "dev", self.port, *bucket])
        output([*self.within, "tc", "qdisc", "add", "dev", "eth0", *bucket])


class Network:
    """The bridge. This process is attached to it without a limit."""

    def __init__(self, processes):
        self.processes, self.hosts = processes, []
        for line in ["link set lo up", "link add br0 up type bridge", "addr add 10.9.0.1/24 dev br0"]:
            output(["ip", *line.split()])

    def host(self):
        self.hosts.append(Host(self.processes, len(self.hosts) + 2))
        return self.hosts[-1]
