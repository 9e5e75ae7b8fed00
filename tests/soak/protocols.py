"""Clients that read and write single keys. None of them repeats a request, except the Python package."""

import contextlib
import dataclasses
import errno
import io
import socket
from collections.abc import Iterator
from typing import Protocol

import urllib3
from botocore.exceptions import BotoCoreError, ClientError

import infinicache
from mirrors.system import LOCAL
from write_back.origin import KEYS, client

from .content import MIB
from .journal import Failed, Violation
from .ledger import Outcome
from .site import PROXIES, Endpoint, Site

# Longer than any freeze, so that the judge of stalls decides what is too slow.
TIMEOUT = 90
PART_BYTES = 5 * MIB
# The errors that GET, SET and DEL may return because of a fault or a full cache.
REDIS_ERRORS = (b"-TRYAGAIN", b"-INDOUBT", b"-LOADING", b"-OOM")


class RequestFailed(Failed):
    def __init__(self, reason: object, outcome: Outcome) -> None:
        super().__init__(reason)
        # What this failure means for a change.
        self.outcome = outcome


@dataclasses.dataclass
class Value:
    # None for a miss.
    data: bytes | None
    # Whether the cache says that the origin has this version. None if the protocol does not tell.
    is_flushed: bool | None = None


class KeyClient(Protocol):
    """A name is BUCKET/KEY. Each method raises RequestFailed."""

    protocol: str
    # The processes that the client may be connected to.
    servers: tuple[str, ...]

    def read(self, name: str) -> Value: ...

    def write(self, name: str, data: bytes) -> None: ...

    def delete(self, name: str) -> None: ...


class Redis:
    protocol = "Redis"

    def __init__(self, endpoint: Endpoint) -> None:
        self.servers: tuple[str, ...] = (endpoint.name,)
        self._port = endpoint.redis_port
        self._connection: tuple[socket.socket, io.BufferedReader] | None = None

    def read(self, name: str) -> Value:
        return Value(self._call(b"GET", name.encode()))

    def write(self, name: str, data: bytes) -> None:
        self._call(b"SET", name.encode(), data)

    def delete(self, name: str) -> None:
        self._call(b"DEL", name.encode())

    def _call(self, *words: bytes) -> bytes | None:
        if not self._connection:
            try:
                connection = socket.create_connection((LOCAL, self._port), TIMEOUT)
            except OSError as error:
                raise RequestFailed(error, Outcome.REFUSED) from error
            self._connection = connection, connection.makefile("rb")
        connection, replies = self._connection
        try:
            connection.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words))
            return self._parse(replies)
        except OSError as error:
            replies.close()
            connection.close()
            self._connection = None
            raise RequestFailed(error, Outcome.UNANSWERED) from error

    @staticmethod
    def _parse(replies: io.BufferedReader) -> bytes | None:
        line = replies.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the connection was closed")
        if line.startswith(b"-"):
            if not line.startswith(REDIS_ERRORS):
                raise Violation(f"undocumented error {line.decode().strip()}")
            is_in_doubt = line.startswith(b"-INDOUBT") or (line.startswith(b"-TRYAGAIN") and b"unknown" in line)
            raise RequestFailed(line.decode(), Outcome.IN_DOUBT if is_in_doubt else Outcome.REFUSED)
        if not line.startswith(b"$"):
            return line
        length = int(line[1:])
        if length < 0:
            return None
        body = replies.read(length + 2)
        if len(body) < length + 2:
            raise ConnectionError("the connection was closed during the reply")
        return body[:-2]


@contextlib.contextmanager
def s3_errors() -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        # A 503 can stand for a gateway's broken connection to a paused leader, which may still apply the change.
        is_refused = error.response["ResponseMetadata"]["HTTPStatusCode"] == 507
        raise RequestFailed(error, Outcome.REFUSED if is_refused else Outcome.UNANSWERED) from error
    except (BotoCoreError, urllib3.exceptions.HTTPError) as error:
        raise RequestFailed(error, Outcome.UNANSWERED) from error


def address(name: str) -> dict[str, str]:
    bucket, _, key = name.partition("/")
    return {"Bucket": bucket, "Key": key}


class S3:
    protocol = "S3"

    def __init__(self, url: str, servers: tuple[str, ...] = ()) -> None:
        self.servers = servers
        self._s3 = client(
            url,
            read_timeout=TIMEOUT,
            s3={"payload_signing_enabled": False},
            request_checksum_calculation="when_required",
        )
        self._open_upload: dict[str, str] | None = None

    def read(self, name: str, byte_range: range | None = None) -> Value:
        options = {"Range": f"bytes={byte_range[0]}-{byte_range[-1]}"} if byte_range else {}
        with s3_errors():
            try:
                response = self._s3.get_object(**address(name), **options)
            except self._s3.exceptions.NoSuchKey:
                return Value(None)
            flushed = response["ResponseMetadata"]["HTTPHeaders"].get("x-infinicache-flushed")
            return Value(response["Body"].read(), flushed != "false")

    def write(self, name: str, data: bytes) -> None:
        """Sends an odd number of bytes in two parts, if they suffice for that."""
        with s3_errors():
            # The parts of a failed upload would use up a quota.
            if self._open_upload:
                self._abort(self._open_upload)
                self._open_upload = None
            if len(data) <= PART_BYTES or len(data) % 2 == 0:
                self._s3.put_object(**address(name), Body=data)
                return
            upload = address(name) | {"UploadId": self._s3.create_multipart_upload(**address(name))["UploadId"]}
            self._open_upload = upload
            parts = [
                {"PartNumber": number, "ETag": self._s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
                for number, body in enumerate([data[:PART_BYTES], data[PART_BYTES:]], 1)
            ]
            self._s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
            self._open_upload = None

    def delete(self, name: str) -> None:
        with s3_errors():
            self._s3.delete_object(**address(name))

    def sizes(self, prefix: str) -> dict[str, int]:
        """Lists the objects whose names start with BUCKET/PREFIX, in several pages."""
        bucket, _, start = prefix.partition("/")
        with s3_errors():
            paginator = self._s3.get_paginator("list_objects_v2")
            pages = paginator.paginate(Bucket=bucket, Prefix=start, PaginationConfig={"PageSize": 40})
            return {f"{bucket}/{entry['Key']}": entry["Size"] for page in pages for entry in page.get("Contents", [])}

    def abort_uploads(self, bucket: str) -> None:
        with s3_errors():
            for page in self._s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket):
                for upload in page.get("Uploads", []):
                    self._abort({"Bucket": bucket, "Key": upload["Key"], "UploadId": upload["UploadId"]})

    def _abort(self, upload: dict[str, str]) -> None:
        with contextlib.suppress(self._s3.exceptions.NoSuchUpload):
            self._s3.abort_multipart_upload(**upload)


def s3_at(endpoint: Endpoint) -> S3:
    return S3(endpoint.s3_url, endpoint.http_servers)


def package_client(site: Site) -> infinicache.Client:
    servers = [site.endpoints[name].s3_url for name in PROXIES]
    key = KEYS["AWS_ACCESS_KEY_ID"]
    return infinicache.Client(servers, access_key_id=key, secret_access_key=KEYS["AWS_SECRET_ACCESS_KEY"])


@contextlib.contextmanager
def package_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise RequestFailed(repr(error), Outcome.UNANSWERED) from error


class Package:
    """The Python package, which exchanges bytes directly with the nodes."""

    protocol = "Python"
    servers: tuple[str, ...] = PROXIES

    def __init__(self, site: Site) -> None:
        self._client = package_client(site)

    def read(self, name: str) -> Value:
        with package_errors():
            try:
                return Value(bytes(self._client.get(name)))
            except OSError as error:
                if isinstance(error, FileNotFoundError) or error.errno == errno.EIO:
                    return Value(None)
                raise

    def write(self, name: str, data: bytes) -> None:
        with package_errors():
            self._client.put(name, data)

    def delete(self, name: str) -> None:
        with package_errors():
            self._client.delete(name)
