"""HTTP servers that record requests, limit their rate and go down on demand."""

import contextlib
import dataclasses
import http.server
import json
import re
import secrets
import socket
import ssl
import threading
import time
import urllib.parse

from .system import LOCAL, until

# The ways in which a server can be down.
OUTAGES = ("refused", "503", "silent")


@dataclasses.dataclass
class Request:
    method: str
    target: str
    # The names are in lower case.
    headers: dict
    body: bytes
    status: int = 0
    # The client's IP address.
    address: str = LOCAL
    # The bytes of the response's body that have been sent.
    sent: int = 0

    @property
    def path(self):
        return self.target.partition("?")[0]

    @property
    def query(self):
        return urllib.parse.parse_qs(self.target.partition("?")[2])


@dataclasses.dataclass
class Reply:
    status: int
    headers: dict = dataclasses.field(default_factory=dict)
    # Bytes, or a stream whose length is in `headers`.
    body: object = b""


def json_reply(value, status=200, headers=None):
    headers = {"Content-Type": "application/json; charset=utf-8", **(headers or {})}
    return Reply(status, headers, json.dumps(value).encode())


def file_reply(request, content, headers):
    """Returns `content`, or the range of it that the request asks for."""
    headers = {"Accept-Ranges": "bytes", "Content-Type": "application/octet-stream", **headers}
    size, etag = len(content), headers["ETag"]
    if request.headers.get("if-match", etag) != etag:
        return Reply(412)
    if request.headers.get("if-none-match") == etag:
        return Reply(304, headers)
    asked = re.fullmatch(r"bytes=(\d*)-(\d*)", request.headers.get("range", ""))
    if not asked or request.headers.get("if-range", etag) != etag:
        return Reply(200, headers, content)
    start = int(asked[1]) if asked[1] else max(0, size - int(asked[2]))
    end = min(size, int(asked[2]) + 1) if asked[1] and asked[2] else size
    if start >= end:
        return Reply(416, {"Content-Range": f"bytes */{size}"})
    return Reply(206, {**headers, "Content-Range": f"bytes {start}-{end - 1}/{size}"}, memoryview(content)[start:end])


class Network:
    """The link that the servers of one upstream share."""

    def __init__(self):
        self.lock = threading.Lock()
        # The body bytes that all servers have sent.
        self.sent = 0
        # The limit on their sum, in bytes per second.
        self.rate = None
        self.free_at = 0

    def transmit(self, length):
        with self.lock:
            self.sent += length
            if not self.rate:
                return
            # The allowance of 20 ms makes up for sleeps that end late.
            self.free_at = max(self.free_at, time.monotonic() - 0.02) + length / self.rate
            delay = self.free_at - time.monotonic()
        time.sleep(max(0, delay))


def pieces(body, length=1 << 16):
    if hasattr(body, "read"):
        with body:
            yield from iter(lambda: body.read(length), b"")
    else:
        yield from (memoryview(body)[at : at + length] for at in range(0, len(body), length))


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def serve(self):
        owner = self.server.owner
        headers = {name.lower(): ", ".join(self.headers.get_all(name)) for name in self.headers}
        # `self.path` has lost repeated leading slashes.
        target = self.requestline.split()[1]
        request = Request(self.command, target, headers, self.rfile.read(int(headers.get("content-length", 0))))
        request.address = self.client_address[0]
        owner.requests.append(request)
        outage = owner.outage
        if outage in ("refused", "silent"):
            if outage == "silent":
                owner.is_up.wait()
            self.close_connection = True
            return
        reply = Reply(503) if outage else owner.answer(request)
        request.status = reply.status
        self.send_response(reply.status)
        if not hasattr(reply.body, "read"):
            reply.headers.setdefault("Content-Length", len(reply.body))
        for name, value in reply.headers.items():
            self.send_header(name, str(value))
        self.end_headers()
        for piece in pieces(reply.body) if self.command != "HEAD" and reply.status != 304 else ():
            owner.network.transmit(len(piece))
            request.sent += len(piece)
            self.wfile.write(piece)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = do_CONNECT = serve


class Listener(http.server.ThreadingHTTPServer):
    request_queue_size = 1024

    def handle_error(self, request, address):
        """Ignores clients that disconnect."""
        with contextlib.suppress(OSError):
            raise


class Certificate:
    """A self-signed certificate for the loopback address."""

    def __init__(self, sandbox):
        directory = sandbox.directory()
        self.file, self.key = directory / "certificate.pem", directory / "key.pem"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=tests"
        request += f" -addext subjectAltName=IP:{LOCAL} -addext basicConstraints=CA:FALSE"
        sandbox.run([*request.split(), "-keyout", self.key, "-out", self.file])
        self.cache_flags = [f"--tls-port={sandbox.port()}", f"--tls-cert-file={self.file}", f"--tls-key-file={self.key}"]

    def wrap(self, listener):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.file, self.key)
        # A handshake in `accept` would block the other clients.
        return context.wrap_socket(listener, server_side=True, do_handshake_on_connect=False)


class Server:
    """An HTTP server on the loopback interface, or HTTPS with a Certificate. `answer` maps a Request to a Reply."""

    def __init__(self, sandbox, network, answer, certificate=None):
        self.network, self.answer, self.certificate = network, answer, certificate
        self.port = sandbox.port()
        self.address = f"{LOCAL}:{self.port}"
        self.url = f"{'https' if certificate else 'http'}://{self.address}"
        self.requests = []
        self.outage, self.is_up = None, threading.Event()
        self.listen()
        sandbox.callback(self.close)

    def listen(self):
        self.listener = Listener((LOCAL, self.port), Handler)
        self.listener.owner = self
        if self.certificate:
            self.listener.socket = self.certificate.wrap(self.listener.socket)
        threading.Thread(target=self.listener.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.listener.shutdown()
        # Also stops listening if a process that is being started has inherited the socket.
        self.listener.socket.shutdown(socket.SHUT_RDWR)
        self.listener.server_close()

    @contextlib.contextmanager
    def down(self, outage):
        self.is_up.clear()
        self.outage = outage
        if outage == "refused":
            self.close()
        try:
            yield
        finally:
            self.outage = None
            self.is_up.set()
            if outage == "refused":
                self.listen()


class DownloadHost(Server):
    """A second host that serves files by signed links, as a CDN does."""

    def __init__(self, sandbox, network, certificate=None):
        super().__init__(sandbox, network, self.download, certificate)
        self.links = {}
        # A link expires after this many seconds, or after this many requests.
        self.link_seconds, self.link_uses = 3600, 1 << 30

    def link(self, content, etag, byte_range=None):
        """Returns a new link to the bytes that the function `content` returns.

        With `byte_range`, it serves only requests that have this Range header.
        """
        signature, expires = f"signed{secrets.token_hex(12)}", time.time() + self.link_seconds
        self.links[signature] = content, etag, expires, iter(range(self.link_uses)), byte_range
        return f"{self.url}/objects/{etag}?Expires={int(expires)}&Signature={signature}"

    def download(self, request):
        signature = request.query.get("Signature", [""])[0]
        content, etag, expires, uses, byte_range = self.links.get(signature, (None, "", 0, None, None))
        if "authorization" in request.headers:
            return Reply(400, {}, b"Only one auth mechanism allowed")
        if time.time() > expires or next(uses, None) is None:
            return Reply(403, {}, b"Request has expired")
        if byte_range and request.headers.get("range") != byte_range:
            return Reply(403, {}, b"Auth failed: invalid range")
        return file_reply(request, content(), {"ETag": f'"{etag}"'})


class Upstream:
    """The servers of a hub or a registry."""

    def __init__(self, sandbox, answer, certificate=None):
        self.network = Network()
        self.main = Server(
            sandbox, self.network, lambda it: self.intercept(it) or self.throttle() or answer(it), certificate
        )
        self.downloads = DownloadHost(sandbox, self.network, certificate)
        self.servers = [self.main, self.downloads]
        self.address, self.url = self.main.address, self.main.url
        self.refusals = iter(())
        # May return a Reply, which the main server then sends instead of its own.
        self.intercept = lambda request: None

    def refuse_next(self, count):
        """Answers the next `count` requests with 429."""
        self.refusals = iter(range(count))

    def throttle(self):
        if next(self.refusals, None) is not None:
            return json_reply({"error": "Too Many Requests"}, 429, {"Retry-After": 1, "RateLimit": '"api";r=0;t=1'})

    @contextlib.contextmanager
    def down(self, outage="refused"):
        with contextlib.ExitStack() as stack:
            for server in self.servers:
                stack.enter_context(server.down(outage))
            yield

    def requests(self):
        return [request for server in self.servers for request in server.requests]

    def cost(self, action):
        """Runs `action`, and returns the bytes that were sent meanwhile."""
        before = self.network.sent
        action()
        return self.network.sent - before

    def requests_during(self, action):
        before = [len(server.requests) for server in self.servers]
        action()
        return [request for server, count in zip(self.servers, before) for request in server.requests[count:]]

    def downloads_during(self, action):
        """Runs `action`, and returns the paths of the files and blobs that were sent meanwhile."""
        sent = [it.path for it in self.requests_during(action) if it.method == "GET" and it.status in (200, 206)]
        return [it for it in sent if re.match("/objects/|/api/resolve-cache/|/v2/.*/blobs/", it)]

    def until_cached(self, download):
        """Repeats `download` until it needs no file from here. A mirror only streams while its nodes are slow."""
        until(lambda: not self.downloads_during(download), "a download is served from the cache")
