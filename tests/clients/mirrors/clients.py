"""Runs real clients. Each download starts without any local copy."""

import atexit
import dataclasses
import functools
import http.client
import json
import os
import shutil
from pathlib import Path
from urllib.parse import urlencode, urlsplit
from urllib.request import parse_http_list, parse_keqv_list

from .images import ACCEPT
from .registry import basic
from .system import LOCAL, TOOLS, WAIT_TIMEOUT, Sandbox, until

HUB_SETTINGS = {
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_DISABLE_UPDATE_CHECK": "1",
    "HF_HUB_DISABLE_PROGRESS_BARS": "1",
    # A Xet download that reaches the hub's stand-in must fail promptly.
    "HF_XET_CLIENT_RETRY_MAX_ATTEMPTS": "1",
}


@functools.cache
def hub_client():
    """Imports huggingface_hub, without the user's token, proxies or switch that disables Xet."""
    sandbox = Sandbox()
    atexit.register(sandbox.close)
    for name in [it for it in os.environ if it.startswith(("HF_", "HUGGING")) or it.lower().endswith("_proxy")]:
        del os.environ[name]
    # Nothing listens at this endpoint: each call names its own.
    os.environ.update(HUB_SETTINGS, HF_HOME=str(sandbox.directory()), HF_ENDPOINT=f"http://{LOCAL}:{sandbox.port()}")
    os.environ.update(HF_HUB_ETAG_TIMEOUT=str(WAIT_TIMEOUT), HF_HUB_DOWNLOAD_TIMEOUT=str(WAIT_TIMEOUT))
    import huggingface_hub.utils._runtime

    assert huggingface_hub.utils._runtime.is_xet_available(), "hf_xet must be installed"
    return huggingface_hub


def midway_progress(action):
    """Returns a progress bar class for huggingface_hub that calls `action` after the first bytes of a download."""
    once = functools.cache(action)

    class Progress(hub_client().utils.tqdm):
        def update(self, _=1):
            once()

    return Progress


def take_files(directory):
    """Returns the downloaded files in a directory by their paths, and deletes the directory."""
    paths = {str(path.relative_to(directory)): path for path in Path(directory).rglob("*") if path.is_file()}
    files = {name: path.read_bytes() for name, path in paths.items() if not name.startswith(".cache/")}
    shutil.rmtree(directory)
    return files


def hf_download(sandbox, endpoint, *arguments, **environment):
    """Runs `hf download` with its default timeouts, and returns the directory with the files."""
    directory = sandbox.directory()
    environment = {**HUB_SETTINGS, "HF_ENDPOINT": endpoint, "HF_HOME": str(sandbox.directory()), **environment}
    sandbox.run(["hf", "download", *arguments, "--local-dir", directory], timeout=900, **environment)
    return directory


def hf_login(sandbox, endpoint):
    """Runs `hf auth login`, which someone must approve at the hub. Returns the new HF_HOME that has the token."""
    home = sandbox.directory()
    sandbox.run([TOOLS / "venv/bin/hf", "auth", "login"], **HUB_SETTINGS, HF_ENDPOINT=endpoint, HF_HOME=str(home))
    return home


class Skopeo:
    """skopeo, which shares its registry client and its configuration files with CRI-O and Podman."""

    def __init__(self, sandbox):
        self.sandbox = sandbox

    def copy(self, reference, credentials=None, mirror=None):
        """Copies all platforms of an image. Returns the result of the process, and the directory.

        `mirror` is a location for registries.conf, which is tried before the image's registry.
        """
        directory, settings = self.sandbox.directory(), self.sandbox.directory()
        registry = reference.partition("/")[0]
        configuration = f'[[registry]]\nlocation = "{registry}"\ninsecure = true\n'
        if mirror:
            configuration += f'[[registry.mirror]]\nlocation = "{mirror}"\ninsecure = true\n'
        (settings / "registries.conf").write_text(configuration)
        host = (mirror or registry).partition("/")[0]
        auths = {host: {"auth": basic(credentials).split()[1]}} if credentials else {}
        (settings / "auth.json").write_text(json.dumps({"auths": auths}))
        words = ["skopeo", "--insecure-policy", "--registries-conf", settings / "registries.conf", "copy", "--all"]
        words += ["--quiet", "--src-authfile", settings / "auth.json", f"docker://{reference}", f"dir:{directory}"]
        return self.sandbox.run(words, check=False, timeout=900), directory

    def pull(self, reference, **options):
        """Returns the blobs and manifests of an image."""
        result, directory = self.copy(reference, **options)
        assert result.returncode == 0, result.stdout
        return {content for name, content in take_files(directory).items() if name != "version"}


class Containerd:
    """A containerd with its own directories and socket, and without CRI or networking."""

    def __init__(self, sandbox):
        self.sandbox, self.directory = sandbox, sandbox.directory()
        self.socket = self.directory / "socket"
        owner = f"uid = {os.getuid()}\ngid = {os.getgid()}"
        disabled = ["grpc.v1.cri", "internal.v1.opt", "internal.v1.tracing", "tracing.processor.v1.otlp"]
        disabled += [f"snapshotter.v1.{it}" for it in ("aufs", "btrfs", "devmapper", "overlayfs", "zfs")]
        (self.directory / "config.toml").write_text(
            f'version = 2\nroot = "{self.directory}/root"\nstate = "{self.directory}/state"\n'
            f"disabled_plugins = {json.dumps([f'io.containerd.{it}' for it in disabled])}\n"
            f'[grpc]\naddress = "{self.socket}"\n{owner}\n[ttrpc]\naddress = "{self.socket}.ttrpc"\n{owner}\n'
        )
        sandbox.start(["containerd", "--config", self.directory / "config.toml"], self.directory / "log")
        until(lambda: self.socket.exists() and not self.ctr("version", check=False).returncode, "containerd is running")

    def ctr(self, *arguments, check=True):
        return self.sandbox.run(["ctr", "--address", self.socket, *arguments], check=check)

    def try_pull(self, reference, mirror, credentials=None, fallback=False, capabilities=("pull", "resolve")):
        """Pulls an image through `mirror`. Returns the result of the process, and what containerd has stored.

        Unless `fallback` is set, containerd knows no other way to the registry.
        """
        registry, hosts = reference.partition("/")[0], self.sandbox.directory()
        (hosts / registry).mkdir()
        text = f'server = "{mirror}"\n[host]\n'
        if fallback:
            text = f'server = "http://{registry}"\n[host."{mirror}"]\ncapabilities = {json.dumps(capabilities)}\n'
        (hosts / registry / "hosts.toml").write_text(text)
        # Unpacking mounts a directory, which requires root.
        command = ["images", "pull", "--snapshotter", "native"] if os.geteuid() == 0 else ["content", "fetch"]
        command += ["--all-platforms", "--hosts-dir", hosts, *(["--user", credentials] if credentials else [])]
        result = self.ctr(*command, reference, check=False)
        # containerd ignores a file that it cannot decode, and goes to the registry.
        assert "hosts.toml" not in result.stdout, result.stdout
        blobs = self.directory / "root/io.containerd.content.v1.content/blobs/sha256"
        contents = set()
        for path in blobs.glob("*"):
            try:
                contents.add(path.read_bytes())
            except FileNotFoundError:
                # containerd deletes the blobs of a failed pull in the background.
                continue
        self.ctr("images", "remove", "--sync", reference, check=False)
        until(lambda: self.collect() or not any(blobs.glob("*")), "containerd has deleted the image")
        return result, contents

    def collect(self):
        """Deletes what a failed pull has left behind."""
        for lease in self.ctr("leases", "list", "--quiet").stdout.split():
            self.ctr("leases", "delete", "--sync", lease, check=False)

    def pull(self, reference, mirror, **options):
        """Returns the blobs and manifests of an image."""
        result, contents = self.try_pull(reference, mirror, **options)
        assert result.returncode == 0, result.stdout[-2000:]
        return contents


class Ollama:
    """An Ollama server with its own home. Only the loopback interface is exempt from its proxy, which is down."""

    def __init__(self, sandbox):
        self.sandbox, home, nowhere = sandbox, sandbox.directory(), f"http://{LOCAL}:{sandbox.port()}"
        self.program, self.blobs = TOOLS / "ollama/bin/ollama", home / ".ollama/models/blobs"
        address = f"{LOCAL}:{sandbox.port()}"
        self.variables = {"HOME": str(home), "OLLAMA_HOST": address, "OLLAMA_NO_CLOUD": "1"}
        self.variables |= {"HTTP_PROXY": nowhere, "HTTPS_PROXY": nowhere}
        sandbox.start([self.program, "serve"], home / "log", **self.variables)
        until(lambda: fetch(f"http://{address}", "/api/version").status == 200, "Ollama is running")

    def pull(self, name):
        """Returns the blobs of a model."""
        self.sandbox.run([self.program, "pull", "--insecure", name], **self.variables)
        contents = {path.read_bytes() for path in self.blobs.iterdir()}
        self.sandbox.run([self.program, "rm", name], **self.variables)
        assert not any(self.blobs.iterdir()), "Ollama has kept blobs"
        return contents


@dataclasses.dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes
    # False if the connection was closed before the end of the body.
    is_complete: bool


def fetch(url, target, headers=None, method="GET", body=None, midway=None):
    """Sends one request exactly as given. `midway` is called after the first bytes of the response's body."""
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=WAIT_TIMEOUT)
    received = bytearray()
    try:
        connection.request(method, target, body, headers or {})
        with connection.getresponse() as response:
            try:
                while piece := response.read1(1 << 20):
                    if midway and not received and response.status == 200:
                        midway()
                    received += piece
                is_complete = not response.length
            except (http.client.IncompleteRead, ConnectionError):
                is_complete = False
            return Response(response.status, response.headers, bytes(received), is_complete)
    finally:
        connection.close()


def bearer(token):
    return {"Authorization": f"Bearer {token}"} if token else {}


def authorize(challenge, credentials):
    """Returns the headers that answer a registry's WWW-Authenticate header, if there are any."""
    scheme, _, fields = challenge.partition(" ")
    headers = {"Authorization": basic(credentials)} if credentials else {}
    if scheme.lower() != "bearer":
        return headers
    fields = parse_keqv_list(parse_http_list(fields))
    realm = fields.pop("realm")
    assert urlsplit(realm).hostname == LOCAL, realm
    query = "&".join(filter(None, [urlsplit(realm).query, urlencode(fields)]))
    response = fetch(realm, f"{urlsplit(realm).path}?{query}", headers)
    return bearer(json.loads(response.body)["token"]) if response.status == 200 else {}


def fetch_from_registry(url, target, credentials=None, headers=None, **options):
    """Sends a request, and repeats it with authorization if the server asks for that."""
    headers = {"Accept": ACCEPT, **(headers or {})}
    response = fetch(url, target, headers, **options)
    if response.status == 401 and (more := authorize(response.headers.get("WWW-Authenticate", ""), credentials)):
        return fetch(url, target, headers | more, **options)
    return response
