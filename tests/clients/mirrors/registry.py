"""Debian's docker-registry, with a token server and a proxy that records its traffic."""

import base64
import contextlib
import http.client
import json
import mmap
import secrets
import socket
import subprocess
import time
from urllib.parse import parse_qs

from .server import Reply, Server, Upstream, json_reply
from .system import WAIT_TIMEOUT, until

SERVICE = "test-registry"


def base64url(content):
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def basic(credentials):
    """Returns the Authorization header for USER:PASSWORD."""
    return f"Basic {base64.b64encode(credentials.encode()).decode()}"


def start_registry(sandbox, directory, **settings):
    """Starts a docker-registry that stores its data in `directory`."""
    storage = {"filesystem": {"rootdirectory": str(directory)}, "maintenance": {"uploadpurging": {"enabled": False}}}
    log = {"level": "error", "accesslog": {"disabled": True}}
    # JSON is YAML.
    (directory / "config.yml").write_text(json.dumps({"version": "0.1", "log": log, "storage": storage, **settings}))
    sandbox.start(["docker-registry", "serve", directory / "config.yml"], directory / "log")


class Registry(Upstream):
    """A registry. If `redirects` is set, its blobs are served by the download host."""

    def __init__(self, sandbox, redirects=False):
        super().__init__(sandbox, self.forward)
        self.auth = Server(sandbox, self.network, self.issue_token)
        self.servers.append(self.auth)
        self.redirects, self.directory = redirects, sandbox.directory()
        # The user of each USER:PASSWORD, the grant of each valid token, and the readers of each private repository.
        self.users, self.tokens, self.private = {}, {}, {}
        # All tokens that were ever issued.
        self.issued = []
        self.key, certificate = self.directory / "key.pem", self.directory / "certificate.pem"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=tokens"
        sandbox.run([*request.split(), "-keyout", self.key, "-out", certificate])
        self.certificate = "".join(certificate.read_text().splitlines()[1:-1])
        token = {"realm": f"{self.auth.url}/token", "service": SERVICE, "issuer": SERVICE}
        start_registry(
            sandbox,
            self.directory,
            http={"net": "unix", "addr": str(self.directory / "socket"), "relativeurls": True, "secret": "secret"},
            auth={"token": {**token, "rootcertbundle": str(certificate)}},
        )
        until(lambda: self.send("GET", "/v2/", {}).read(), "the registry is running")

    def credentials(self, user):
        """Returns a new USER:PASSWORD."""
        credentials = f"{user}:{secrets.token_hex(16)}"
        self.users[credentials] = user
        return credentials

    def revoke(self, credentials):
        """Invalidates a password, and the tokens that were issued for it."""
        del self.users[credentials]
        self.tokens = {token: grant for token, grant in self.tokens.copy().items() if grant[0] != credentials}

    def expire_tokens(self):
        self.tokens = {}

    def push(self, name, image, tag="latest", readers=None):
        """Uploads an image. With `readers`, the repository is private."""
        if readers is not None:
            self.private[name] = set(readers)
        authorization = {"Authorization": f"Bearer {self.sign('admin', {name: ['pull', 'push']})}"}

        def upload(method, target, body=None, media_type="application/octet-stream"):
            with self.send(method, target, {**authorization, "Content-Type": media_type}, body) as response:
                assert response.status in (201, 202), f"{target}: {response.status} {response.read()}"
                return response.headers["Location"]

        for digest, content in image.blobs.items():
            upload("PUT", f"{upload('POST', f'/v2/{name}/blobs/uploads/')}&digest={digest}", content)
        for digest, (media_type, content) in image.manifests.items():
            upload("PUT", f"/v2/{name}/manifests/{tag if digest == image.digest else digest}", content, media_type)
        return image

    def stored(self, digest):
        """Returns the file in which the registry keeps a blob or a manifest."""
        return self.directory / f"docker/registry/v2/blobs/sha256/{digest[7:9]}/{digest[7:]}/data"

    @contextlib.contextmanager
    def corrupt(self, digest, position):
        """Inverts one byte of a blob. The registry serves its files without checking them."""

        def invert():
            with self.stored(digest).open("r+b") as file, mmap.mmap(file.fileno(), 0) as content:
                content[position] ^= 0xFF

        invert()
        try:
            yield
        finally:
            invert()

    def sign(self, user, access):
        """Returns a token that allows the listed actions in each repository of `access`."""
        now = int(time.time())
        claims = {"iss": SERVICE, "aud": SERVICE, "sub": user, "jti": secrets.token_hex(8)}
        claims |= {"iat": now, "nbf": now - 60, "exp": now + 3600}
        claims["access"] = [{"type": "repository", "name": name, "actions": it} for name, it in access.items()]
        header = {"typ": "JWT", "alg": "ES256", "x5c": [self.certificate]}
        text = ".".join(base64url(json.dumps(it).encode()) for it in (header, claims))
        der = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.key], input=text.encode())
        # A token has the signature's two integers in 32 bytes each, without their DER framing.
        integers = der[4 : 4 + der[3]], der[6 + der[3] :]
        return f"{text}.{base64url(b''.join(int.from_bytes(it).to_bytes(32) for it in integers))}"

    def issue_token(self, request):
        """Grants the part of the requested scopes that the user may pull, which may be nothing."""
        form, credentials = request.query, None
        if request.method == "POST":
            form = parse_qs(request.body.decode())
            credentials = f"{form.get('username', [''])[0]}:{form.get('password', [''])[0]}"
        elif header := request.headers.get("authorization"):
            credentials = next((it for it in self.users.copy() if basic(it) == header), "unknown")
        user = self.users.get(credentials, "")
        if credentials and not user:
            return json_reply({"details": "incorrect username or password"}, 401)
        if form.get("service") != [SERVICE]:
            return json_reply({"details": "unknown service"}, 400)
        names = [scope.split(":")[1] for scopes in form.get("scope", []) for scope in scopes.split()]
        grant = credentials, {name: ["pull"] for name in names if user in self.private.get(name, {user})}
        # Signing starts a process, so a valid token is issued again.
        if not (token := next((token for token, it in self.tokens.copy().items() if it == grant), None)):
            token = self.sign(user, grant[1])
            self.tokens[token] = grant
            self.issued.append(token)
        return json_reply({"token": token, "access_token": token, "expires_in": 300})

    def send(self, method, target, headers, body=None):
        """Sends a request straight to the registry, and returns the response."""
        connection = http.client.HTTPConnection(self.address)
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.settimeout(WAIT_TIMEOUT)
            connection.sock.connect(str(self.directory / "socket"))
            connection.request(method, target, body, {**headers, "connection": "close"})
            return connection.getresponse()

    def forward(self, request):
        headers = dict(request.headers)
        # The registry cannot revoke a token, and accepts one for a minute after it has expired.
        if headers.get("authorization", "").removeprefix("Bearer ") not in self.tokens:
            headers.pop("authorization", None)
        is_redirected = self.redirects and request.method == "GET" and "/blobs/" in request.path
        if is_redirected:
            with self.send(
                "HEAD", request.target, {it: headers[it] for it in headers.keys() & {"authorization"}}
            ) as it:
                if it.status == 200:
                    digest = it.headers["Docker-Content-Digest"]
                    return Reply(307, {"Location": self.downloads.link(lambda: self.map(digest), digest[-32:])})
        response = self.send(request.method, request.target, headers, request.body or None)
        headers = {name: value for name, value in response.getheaders() if name not in ("Connection", "Date")}
        if headers.pop("Transfer-Encoding", None) or "Content-Length" not in headers:
            return Reply(response.status, headers, response.read())
        return Reply(response.status, headers, response)

    def map(self, digest):
        with self.stored(digest).open("rb") as file:
            return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
