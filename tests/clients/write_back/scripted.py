"""An origin whose requests a test can inspect, change and answer."""

import contextlib
import http.client
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, unquote

from mirrors.system import LOCAL

from .case import Case
from .origin import Relay

Reply = tuple[int, dict[str, str], bytes]


def error(status: int, code: str = "", message: str = "") -> Reply:
    """Returns an error of S3, or without a `code` one of a load balancer."""
    return status, {}, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode() if code else b""


@dataclass
class Request:
    port: int
    method: str
    target: str
    headers: dict[str, str]
    body: bytes

    @property
    def key(self) -> str:
        return unquote(self.target.partition("?")[0][1:].partition("/")[2])

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(self.target.partition("?")[2], keep_blank_values=True))

    @property
    def kind(self) -> str:
        if "x-amz-copy-source" in self.headers:
            return "copy"
        if "uploadId" in self.query:
            return {"PUT": "part", "POST": "complete", "DELETE": "abort"}.get(self.method, "list")
        return "create" if "uploads" in self.query else self.method.lower()

    def forward(self) -> Reply:
        """Returns the response of MinIO."""
        with contextlib.closing(http.client.HTTPConnection(LOCAL, self.port, timeout=60)) as connection:
            connection.request(self.method, self.target, self.body, self.headers)
            response = connection.getresponse()
            headers = {name.lower(): value for name, value in response.getheaders()}
            headers.pop("transfer-encoding", None)
            return response.status, headers, response.read()


Rule = Callable[[Request], Reply | None]


class ScriptedCase(Case):
    """Each request to the origin gets the reply of the first of `rules` that has one, or else MinIO's."""

    def setUp(self) -> None:
        super().setUp()
        self.rules: list[Rule] = []
        self.requests: list[Request] = []
        self.moved_bytes = 0

        def relay(handler: Any) -> None:
            headers = {name.lower(): value for name, value in handler.headers.items()}
            length = int(headers.get("content-length", 0))
            request = Request(self.minio.port, handler.command, handler.path, headers, handler.rfile.read(length))
            if len(request.body) < length:
                raise ConnectionAbortedError
            self.requests.append(request)
            replies = (rule(request) for rule in list(self.rules))
            status, headers, body = next(filter(None, replies), None) or request.forward()
            # A revalidation reads one byte.
            is_download = request.kind == "get" and not request.query and len(body) > 1
            if status < 300 and (is_download or request.method == "PUT"):
                self.moved_bytes += len(body) if is_download else length
            handler.reply(status, list({"content-length": str(len(body)), **headers}.items()), body)

        methods = {f"do_{method}": relay for method in ("GET", "HEAD", "PUT", "POST", "DELETE")}
        self.origin.RequestHandlerClass = type("ScriptedRelay", (Relay,), methods)

    def on(self, kind: str, rule: Rule, key: str = "") -> None:
        self.rules.append(lambda request: rule(request) if request.kind == kind and key in ("", request.key) else None)

    def once(self, kind: str, rule: Rule, key: str = "") -> None:
        unused = iter([True])
        self.on(kind, lambda request: rule(request) if next(unused, False) else None, key)

    def hold_writes(self) -> None:
        self.rules.append(lambda request: None if request.method in ("GET", "HEAD") else error(503, "SlowDown"))

    def kinds(self, key: str) -> list[str]:
        return [request.kind for request in self.requests if request.key == key]

    def flush(self) -> None:
        self.command("flush ckpt")
