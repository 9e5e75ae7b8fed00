"""MinIO behind a relay that records what it accepts, and fails on request."""

import contextlib
import http.client
import http.server
import threading
import time
from typing import Any
from urllib.parse import unquote

import boto3
from botocore.config import Config
from mirrors.clients import fetch
from mirrors.system import LOCAL, TOOLS, Sandbox, until

KEYS = {"AWS_ACCESS_KEY_ID": "tests", "AWS_SECRET_ACCESS_KEY": "only-for-tests", "AWS_EC2_METADATA_DISABLED": "true"}
# A session takes 0.2 s to load the description of S3, so all clients share one. It is not thread-safe.
SESSION = boto3.Session(KEYS["AWS_ACCESS_KEY_ID"], KEYS["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
SESSION_LOCK = threading.Lock()


def client(url: str, attempts: int = 1, **options: Any) -> Any:
    """Returns an S3 client. `options` are those of botocore's `Config`."""
    config = Config(retries={"total_max_attempts": attempts, "mode": "standard"}, proxies={}, **options)
    with SESSION_LOCK:
        return SESSION.client("s3", endpoint_url=url, config=config)


class Minio:
    def __init__(self, sandbox: Sandbox) -> None:
        self.port = sandbox.port()
        line = f"server {sandbox.directory()} --certs-dir certs --address {LOCAL}:{self.port}"
        sandbox.start(
            [TOOLS / "conda/bin/minio", *line.split()],
            sandbox.root / "minio.log",
            MINIO_ROOT_USER=KEYS["AWS_ACCESS_KEY_ID"],
            MINIO_ROOT_PASSWORD=KEYS["AWS_SECRET_ACCESS_KEY"],
            MINIO_BROWSER="off",
            MINIO_UPDATE="off",
        )
        url = f"http://{LOCAL}:{self.port}"
        until(lambda: fetch(url, "/minio/health/cluster").status == 200, "MinIO is ready")
        self.s3 = client(url, attempts=5)


class Origin(http.server.ThreadingHTTPServer):
    """A new bucket. With the `fault` "down" no request gets a response; "throttle" and "deny" refuse writes."""

    request_queue_size = 128

    def __init__(self, sandbox: Sandbox, minio: Minio, latency: float = 0) -> None:
        super().__init__((LOCAL, 0), Relay)
        self.minio = minio
        self.latency = latency
        self.fault = ""
        # The keys that have changed, in that order.
        self.changed: list[str] = []
        self.changing = threading.Lock()
        self.downloads = 0
        self.bucket = f"origin-{time.monotonic_ns()}"
        self.url = f"s3://{self.bucket},origin-endpoint=http://{LOCAL}:{self.server_port}"
        minio.s3.create_bucket(Bucket=self.bucket)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        sandbox.callback(self.server_close)
        sandbox.callback(self.shutdown)

    def get(self, key: str) -> Any:
        return self.minio.s3.get_object(Bucket=self.bucket, Key=key)

    def put(self, key: str, body: bytes) -> None:
        self.minio.s3.put_object(Bucket=self.bucket, Key=key, Body=body)

    def objects(self, prefix: str = "") -> dict[str, bytes]:
        listed = self.minio.s3.list_objects_v2(Bucket=self.bucket, Prefix=prefix).get("Contents", [])
        return {it["Key"]: self.get(it["Key"])["Body"].read() for it in listed}


class Relay(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Origin

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def relay(self) -> None:
        origin = self.server
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        time.sleep(origin.latency)
        fault = origin.fault
        if fault == "down" or len(body) < length:
            raise ConnectionAbortedError
        is_write = self.command not in ("GET", "HEAD")
        if fault == "malformed":
            return self.reply(400, [("content-length", "0")], b"")
        if is_write and fault == "throttle":
            document = b"<Error><Code>SlowDown</Code></Error>"
            return self.reply(503, [("content-length", str(len(document)))], document)
        headers = {name.lower(): value for name, value in self.headers.items()}
        if is_write and fault == "deny" or fault == "revoked" or fault == "unlisted" and "list-type" in self.path:
            headers["authorization"] = headers["authorization"].replace("=tests/", "=revoked/")
        path, _, query = self.path.partition("?")
        key = unquote(path).removeprefix(f"/{origin.bucket}")[1:]
        is_change = is_write and (not query or self.command == "POST" and "uploadId" in query)
        connection = http.client.HTTPConnection(LOCAL, origin.minio.port, timeout=60)
        with contextlib.closing(connection), origin.changing if is_change else contextlib.nullcontext():
            connection.request(self.command, self.path, body, headers)
            response = connection.getresponse()
            document = response.read()
            if is_change and response.status < 300:
                origin.changed.append(key)
        origin.downloads += self.command == "GET" and not query and response.status < 300
        passed = [it for it in response.getheaders() if it[0].lower() != "transfer-encoding"]
        self.reply(response.status, passed + [("content-length", str(len(document)))] * response.chunked, document)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def reply(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)
