"""A host's directories and its plug-in. Calls go through curl, and their messages are encoded here."""

import os
import re
import shutil
import struct
import subprocess
import uuid
from pathlib import Path
from urllib.parse import quote, unquote

from mirrors.clients import fetch
from mirrors.system import LOCAL, ROOT, WAIT_TIMEOUT, Sandbox, until

PLUGIN = Path(os.environ.get("INFINICACHE_CSI_BINARY", ROOT / "target/debug/infinicache-csi"))
CODES = "OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists PermissionDenied".split()
CODES += "ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented Internal Unavailable".split()
# After any other code, the kubelet takes a call for finished.
UNCERTAIN = ("Canceled", "DeadlineExceeded", "ResourceExhausted", "Aborted", "Unavailable", "Disconnected")


def field(number: int, value: str | bytes) -> bytes:
    """Encodes a string or a message."""
    data = value.encode() if isinstance(value, str) else value
    length, encoded = len(data), bytearray([number << 3 | 2])
    while length >= 128:
        encoded.append(length & 127 | 128)
        length >>= 7
    return bytes([*encoded, length]) + data


def entries(number: int, mapping: dict[str, str]) -> bytes:
    return b"".join(field(number, field(1, key) + field(2, value)) for key, value in mapping.items())


class Refused(Exception):
    """The error of a call, as `CODE: MESSAGE`. Its code is `Disconnected` if there was no response."""


class Host:
    def __init__(self, sandbox: Sandbox, caches: list[str], *flags: str, binary: Path = PLUGIN) -> None:
        self.sandbox, self.binary = sandbox, binary
        self.root = sandbox.directory()
        self.store = self.root / "store"
        self.log = self.root / "log"
        self.socket = self.root / "plugins_registry/csi@infinicache.io.sock"
        self.admin = f"{LOCAL}:{sandbox.port()}"
        self.caches = caches
        self.environment: dict[str, str] = {}
        # The `vol_data.json` of each volume that the kubelet has found at its last start.
        self.reconstructed: set[Path] = set()
        self.socket.parent.mkdir()
        (self.root / "pods").mkdir()
        sandbox.callback(self.unmount_all)
        self.start(*flags)

    def start(self, *flags: str) -> None:
        places = ["--kubelet-dir", self.root, "--store-dir", self.store, "--admin-listen", self.admin]
        words = [self.binary, "--node-name", "host", *places, "--allow-cache", ",".join(self.caches), *flags]
        # This machine's disk may be fuller than a kubelet would allow.
        if not any(flag.startswith("--keep-free-percent") for flag in flags) and not os.path.ismount(self.store):
            words.append("--keep-free-percent=1")
        self.process = self.sandbox.start(words, self.log, **self.environment)
        until(self.responds, "the plug-in listens")

    def responds(self) -> bool:
        assert self.process.poll() is None, self.log.read_text()
        try:
            return self.call("csi.v1.Identity/Probe") == b""
        except Refused:
            return False

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def restart(self, *flags: str) -> None:
        self.kill()
        self.start(*flags)

    def reboot(self, *flags: str) -> None:
        self.kill()
        self.unmount_all()
        self.reconstructed = set(self.root.glob("pods/*/volumes/*/*/vol_data.json"))
        self.start(*flags)

    def use_own_disk(self, options: str, *flags: str) -> None:
        """Restarts the plug-in with an empty store on a tmpfs that has these `options`."""
        self.kill()
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "small", self.store], check=True)
        self.start(*flags)

    def mounts(self) -> list[Path]:
        points = [Path(line.split()[1]) for line in Path("/proc/self/mounts").read_text().splitlines()]
        return [point for point in points if point.is_relative_to(self.root)]

    def unmount_all(self) -> None:
        for point in reversed(self.mounts()):
            subprocess.run(["umount", "--lazy", point], check=True)

    def stored(self, directory: str) -> list[Path]:
        """Returns the entries of the store's `files`, `trees`, `scratch` or `records`."""
        return [*self.store.glob(f"v1/{directory}/*"), *self.store.glob(f"v1/*/{directory}/*")]

    def metric(self, name: str) -> int:
        page = fetch(f"http://{self.admin}", "/metrics").body.decode()
        return int(re.findall(rf"(?m)^infinicache_csi_{re.escape(name)} (\d+)$", page)[0])

    def call(
        self, method: str, message: bytes = b"", seconds: float = WAIT_TIMEOUT, *, gives_up: bool = False
    ) -> bytes:
        """Returns the response's message. With `gives_up`, the caller disconnects instead of stating its deadline."""
        words = [
            "curl",
            "--silent",
            "--http2-prior-knowledge",
            "--unix-socket",
            str(self.socket),
            "--data-binary",
            "@-",
        ]
        words += ["--noproxy", "*", "--dump-header", "/dev/stderr", "-H", "content-type: application/grpc"]
        words += ["--max-time", str(seconds)] if gives_up else ["-H", f"grpc-timeout: {int(seconds * 1000)}m"]
        if method.startswith("pluginregistration"):
            words += ["-H", f"host: {quote(str(self.socket), safe='@')}"]
        frame = struct.pack(">BI", 0, len(message)) + message
        result = subprocess.run(
            [*words, f"http://localhost/{method}"], input=frame, capture_output=True, timeout=2 * WAIT_TIMEOUT
        )
        headers = dict(re.findall(r"(grpc-\w+): (.*?)\r\n", result.stderr.decode()))
        if "grpc-status" not in headers:
            raise Refused("Disconnected: no response")
        if code := int(headers["grpc-status"]):
            raise Refused(f"{CODES[code]}: {unquote(headers.get('grpc-message', ''))}")
        return result.stdout[5:]


class Volume:
    """The volume of a new pod."""

    def __init__(self, host: Host, secret: dict[str, str], **attributes: str) -> None:
        self.host, self.secret, self.attributes = host, secret, attributes
        self.pod = "pod"
        self.uid = str(uuid.uuid4())
        self.path = host.root / f"pods/{self.uid}/volumes/kubernetes.io~csi/model/mount"
        self.kubelet_data = self.path.with_name("vol_data.json")

    def publish(self, seconds: float = WAIT_TIMEOUT, *, gives_up: bool = False) -> "Volume":
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.kubelet_data.touch()
        pod = {"name": self.pod, "namespace": "acme", "uid": self.uid}
        context = self.attributes | {f"csi.storage.k8s.io/pod.{key}": value for key, value in pod.items()}
        # The capability is that of a file system, and `readonly` is not set.
        message = field(1, self.uid) + field(4, str(self.path)) + field(5, field(2, b""))
        message += entries(7, self.secret) + entries(8, context)
        try:
            self.host.call("csi.v1.Node/NodePublishVolume", message, seconds, gives_up=gives_up)
        except Refused as error:
            if not str(error).startswith(UNCERTAIN) and not self.is_mounted():
                shutil.rmtree(self.path.parent)
            raise
        return self

    def unpublish(self) -> None:
        if self.kubelet_data in self.host.reconstructed:
            assert self.kubelet_data.exists(), "the kubelet cannot unpublish the volume, so its pod never ends"
        self.host.call("csi.v1.Node/NodeUnpublishVolume", field(1, self.uid) + field(2, str(self.path)))

    def is_mounted(self) -> bool:
        return self.path in self.host.mounts()

    def read(self) -> dict[str, bytes]:
        files = [path for path in self.path.rglob("*") if not path.is_dir()]
        return {str(path.relative_to(self.path)): path.read_bytes() for path in files}
