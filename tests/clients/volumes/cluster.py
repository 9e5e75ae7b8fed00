"""What the plug-in finds in a cluster: the Kubernetes API, and the Service of the Cache acme/media."""

import contextlib
import ctypes
import fcntl
import json
import socket
import struct
import subprocess
import threading
from pathlib import Path

from mirrors.server import Certificate, Network, Server, json_reply
from mirrors.system import LOCAL

SERVICE = "media.acme.svc"
CLONE_NEWNET, SIOCSIFFLAGS, IFF_UP = 0x40000000, 0x8914, 1


def use_own_network():
    """Gives this thread and its later children a loopback interface of their own, where a Cache's ports are free."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


def mount(sandbox, *words):
    subprocess.run(["mount", *words], check=True)
    sandbox.callback(subprocess.run, ["umount", "--lazy", words[-1]], check=True)


class Api:
    """Serves `objects` by their paths, and records events. Mounts the files of a service account."""

    def __init__(self, sandbox):
        self.objects, self.events = {}, []
        # Is called before a patch is applied.
        self.before_patch = lambda: None
        certificate = Certificate(sandbox)
        self.server = Server(sandbox, Network(), self.answer, certificate)
        self.environment = {"KUBERNETES_SERVICE_HOST": LOCAL, "KUBERNETES_SERVICE_PORT": str(self.server.port)}
        mount(sandbox, "-t", "tmpfs", "account", "/var/run")
        account = Path("/var/run/secrets/kubernetes.io/serviceaccount")
        account.mkdir(parents=True)
        for name, text in {"ca.crt": certificate.file.read_text(), "token": "token", "namespace": "system"}.items():
            (account / name).write_text(text)

    def answer(self, request):
        def status(code, reason):
            return json_reply({"kind": "Status", "status": "Failure", "code": code, "reason": reason}, code)

        if "/events/" in request.path:
            self.events.append(event := json.loads(request.body))
            return json_reply(event)
        if (found := self.objects.get(request.path)) is None:
            return status(404, "NotFound")
        if request.method == "PATCH":
            self.before_patch()
            patch, version = json.loads(request.body), found["metadata"]["resourceVersion"]
            if patch.get("metadata", {}).get("resourceVersion", version) != version:
                return status(409, "Conflict")
            found["spec"] |= patch["spec"]
        return json_reply(found)


class Service:
    """Forwards the S3 and mirror ports of `SERVICE` to those of `cache`, which may be changed."""

    def __init__(self, sandbox, cache):
        self.cache = cache
        hosts = sandbox.directory() / "hosts"
        hosts.write_text(f"{LOCAL} localhost {SERVICE}\n")
        mount(sandbox, "--bind", hosts, "/etc/hosts")
        for port, offset in (9000, 3), (9001, 2):
            listener = sandbox.enter_context(socket.create_server((LOCAL, port)))
            sandbox.callback(listener.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=self.accept, args=(listener, offset), daemon=True).start()

    def accept(self, listener, offset):
        with contextlib.suppress(OSError):
            while True:
                client = listener.accept()[0]
                server = socket.create_connection((LOCAL, self.cache.port + offset))
                for ends in (client, server), (server, client):
                    threading.Thread(target=copy, args=ends, daemon=True).start()


def copy(source, target):
    with source, contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
        target.shutdown(socket.SHUT_RDWR)
