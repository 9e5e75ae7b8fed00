"""Requests that SDKs do not send: other kinds of body, broken ones, and those beyond the limits."""

import base64
import hashlib
import hmac
import http.client
import os
import socket
import time
import urllib.parse
import uuid
import zlib
from pathlib import Path

import boto3
import pytest
from botocore.auth import S3SigV4QueryAuth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ClientError
from support import ENDPOINT, MIB, data, keys, read, refused, same

URL = urllib.parse.urlsplit(ENDPOINT)
BODY = data(MIB + 5)
CRC = base64.b64encode(zlib.crc32(BODY).to_bytes(4)).decode()
SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
KINDS = ["hash", "UNSIGNED-PAYLOAD", "STREAMING-UNSIGNED-PAYLOAD-TRAILER", SIGNED, f"{SIGNED}-TRAILER"]


@pytest.fixture
def key():
    return uuid.uuid4().hex


def sha256(body):
    return hashlib.sha256(body).hexdigest()


class Signer(SigV4Auth):
    """Signs the path as S3 does, and leaves `x-amz-content-sha256` alone."""

    def _normalize_url_path(self, path):
        return path


def sign(method, path, headers=None, host=URL.netloc):
    """Returns the headers with botocore's signature."""
    headers = {"host": host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", **(headers or {})}
    request = AWSRequest(method, f"http://{host}{path}", headers)
    Signer(boto3.Session().get_credentials(), "s3", "us-east-1").add_auth(request)
    return dict(request.headers)


def encode(kind, path):
    """Returns the headers and the body of a PUT of `BODY`."""
    if not kind.startswith("STREAMING"):
        return sign("PUT", path, {"x-amz-content-sha256": sha256(BODY) if kind == "hash" else kind}), BODY
    headers = {"x-amz-content-sha256": kind, "x-amz-decoded-content-length": str(len(BODY))}
    has_trailer, is_signed = kind.endswith("TRAILER"), kind.startswith(SIGNED)
    headers = sign("PUT", path, headers | ({"x-amz-trailer": "x-amz-checksum-crc32"} if has_trailer else {}))
    date, previous = headers["X-Amz-Date"], headers["Authorization"][-64:]
    scope, secret = f"{date[:8]}/us-east-1/s3/aws4_request", f"AWS4{os.environ['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in scope.split("/"):
        secret = hmac.digest(secret, part.encode(), "sha256")

    def next_signature(suffix, hashes):
        nonlocal previous
        text = f"AWS4-HMAC-SHA256-{suffix}\n{date}\n{scope}\n{previous}\n{hashes}"
        previous = hmac.digest(secret, text.encode(), "sha256").hex()
        return previous

    body = b""
    for chunk in BODY[:65536], BODY[65536:], b"":
        signature = next_signature("PAYLOAD", f"{sha256(b'')}\n{sha256(chunk)}")
        extension = f";chunk-signature={signature}" if is_signed else ""
        body += f"{len(chunk):x}{extension}\r\n".encode() + (chunk and chunk + b"\r\n")
    if has_trailer:
        trailer = f"x-amz-checksum-crc32:{CRC}".encode()
        body += trailer + b"\r\n"
        if is_signed:
            signature = next_signature("TRAILER", sha256(trailer + b"\n"))
            body += f"x-amz-trailer-signature:{signature}\r\n".encode()
    return headers, body + b"\r\n"


def begin(method, path, headers):
    """Sends the head of a request."""
    connection = socket.create_connection((URL.hostname, URL.port), 120)
    lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
    connection.sendall("\r\n".join(lines).encode())
    return connection


def finish(connection, body=b""):
    """Sends the body, and returns the response's status and body."""
    with connection:
        connection.sendall(body)
        response = http.client.HTTPResponse(connection)
        response.begin()
        return response.status, response.read()


def send(method, path, headers, body=b""):
    return finish(begin(method, path, {**headers, "content-length": len(body)}), body)


@pytest.mark.parametrize("bucket", ["scratch", "results"])
@pytest.mark.parametrize("kind", KINDS)
def test_body_is_stored_only_if_it_is_intact(s3, key, kind, bucket):
    path = f"/{bucket}/{key}"
    s3.put_object(Bucket=bucket, Key=key, Body=b"old")
    headers, body = encode(kind, path)
    with begin("PUT", path, {**headers, "content-length": len(body)}) as connection:
        connection.sendall(body[:-1])
        connection.shutdown(socket.SHUT_WR)
        assert not connection.recv(99).startswith(b"HTTP/1.1 200")
    if kind != "UNSIGNED-PAYLOAD":
        changed = body.replace(BODY[-9:], bytes(9))
        assert send("PUT", path, headers, changed)[0] == (403 if kind.startswith(SIGNED) else 400)
    if kind.startswith("STREAMING"):
        assert send("PUT", path, headers, body[:MIB])[0] == 400
    assert read(s3, bucket, key) == b"old"
    assert send("PUT", path, headers, body)[0] == 200
    assert same(read(s3, bucket, key), BODY)


def test_continue_is_sent_only_if_the_body_is_wanted(key):
    for bucket, expected in ("scratch", b"HTTP/1.1 100"), ("private", b"HTTP/1.1 403"):
        path = f"/{bucket}/{key}"
        with begin("PUT", path, {**sign("PUT", path), "content-length": 5, "expect": "100-continue"}) as connection:
            assert connection.recv(12, socket.MSG_WAITALL) == expected


@pytest.mark.parametrize(("bucket", "length", "status"), [("scratch", 0, 200), ("results", 0, 200), ("private", 5, 403)])
def test_connection_ends_with_a_response_that_replaces_continue(key, bucket, length, status):
    path = f"/{bucket}/{key}"
    with begin("PUT", path, {**sign("PUT", path), "content-length": length, "expect": "100-continue"}) as connection:
        response = http.client.HTTPResponse(connection)
        response.begin()
        assert (response.status, response.getheader("connection")) == (status, "close")


def test_object_above_the_limit_is_not_invited(key):
    path = f"/scratch/{key}"
    headers = {**sign("PUT", path), "content-length": 1024 * MIB + 1, "expect": "100-continue"}
    with begin("PUT", path, headers) as connection:
        assert connection.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 400"


@pytest.mark.parametrize(
    ("signed", "sent", "status"),
    [
        ({"host": "s3.example:443"}, {"host": "s3.example"}, 200),
        ({"host": "s3.example"}, {"host": "s3.example:80"}, 200),
        ({"host": "s3.example:8443"}, {"host": "s3.example", "x-forwarded-port": "8443"}, 200),
        ({"host": "s3.example:8443"}, {"host": "s3.example", "x-forwarded-host": "s3.example:8443"}, 200),
        ({"host": "s3.example"}, {"host": "other.example", "x-forwarded-host": "s3.example"}, 403),
    ],
)
def test_reverse_proxy_may_change_the_port_but_not_the_host(key, signed, sent, status):
    path = f"/scratch/{key}"
    assert send("PUT", path, sign("PUT", path, signed) | sent, b"a")[0] == status


def test_endpoint_may_end_with_a_slash(s3, key):
    path = f"//scratch/{key}"
    assert send("PUT", path, sign("PUT", path), b"a")[0] == 200
    assert read(s3, "scratch", key) == b"a"


def test_refusal_reaches_a_client_that_sends_its_whole_body_first(key):
    status, body = send("PUT", f"/private/{key}", sign("PUT", f"/private/{key}"), bytes(16 * MIB))
    assert status == 403 and b"<Code>AccessDenied</Code>" in body


def test_upload_to_an_unknown_virtual_host_is_not_taken_for_create_bucket():
    assert send("PUT", "/scratch", sign("PUT", "/scratch", host="b.unknown.localdomain"), b"data")[0] == 400


def test_checksum_in_a_presigned_url_is_verified(key):
    for checksum, body, status in (CRC, b"other", 400), (CRC, BODY, 200), ("AAAAAA==", b"other", 200):
        request = AWSRequest("PUT", f"{ENDPOINT}/scratch/{key}", params={"x-amz-checksum-crc32": checksum})
        S3SigV4QueryAuth(boto3.Session().get_credentials(), "s3", "us-east-1").add_auth(request)
        assert send("PUT", request.prepare().url.removeprefix(ENDPOINT), {"host": URL.netloc}, body)[0] == status


def test_bucket_may_be_in_the_host(s3, key):
    host = f"scratch.localhost:{URL.port}"
    assert send("PUT", f"/{key}/a", sign("PUT", f"/{key}/a", host=host), b"hosted")[0] == 200
    assert read(s3, "scratch", f"{key}/a") == b"hosted"
    assert f"<Key>{key}/a</Key>".encode() in send("GET", "/", sign("GET", "/", host=host))[1]


@pytest.mark.parametrize(
    ("method", "path", "headers", "expected"),
    [
        ("PUT", "/scratch/k", {"content-length": 5 * 1024 * MIB + 1}, b"EntityTooLarge"),
        ("PUT", "/scratch/k", {}, b"MissingContentLength"),
        ("PUT", "/scratch/k", {"content-length": 9, "x-amz-meta-a": "a" * 2048}, b"MetadataTooLarge"),
        ("PUT", "/scratch/" + "k" * 1025, {"content-length": 9}, b"KeyTooLongError"),
        ("PUT", "/scratch/k?partNumber=10001&uploadId=1", {"content-length": 9}, b"InvalidArgument"),
        ("PUT", "/results/k?partNumber=1", {"content-length": 9}, b"InvalidArgument"),
        ("POST", "/scratch?delete", {"content-length": 4 * MIB + 1}, b"MaxMessageLengthExceeded"),
    ],
)
def test_request_beyond_a_limit_is_refused_before_its_body(method, path, headers, expected):
    status, body = finish(begin(method, path, sign(method, path, {name: str(it) for name, it in headers.items()})))
    assert 400 <= status < 500 and b"<Code>%s</Code>" % expected in body


def test_long_headers_are_refused():
    assert finish(begin("GET", "/public", {"host": URL.netloc, "a": "a" * 40_000}))[0] == 431


def test_text_cannot_become_a_header_or_an_element(s3, key):
    s3.put_object(Bucket="scratch", Key=key, Body=b"")
    with refused(400, "InvalidArgument"):
        read(s3, "scratch", key, ResponseContentType="a\r\nSet-Cookie: b")
    status, body = send("GET", "/scratch/%3Cb%3E%26", sign("GET", "/scratch/%3Cb%3E%26"))
    assert status == 404 and b"<Key>&lt;b&gt;&amp;</Key>" in body


def test_stalled_clients_do_not_stop_others(s3, key):
    large = data(40 * MIB)
    s3.put_object(Bucket="scratch", Key=key, Body=large)
    path = f"/scratch/{key}"
    # Each kind alone could hold more than the gateway's buffers.
    readers = [begin("GET", path, sign("GET", path)) for _ in range(200)]
    for reader in readers:
        assert reader.recv(12, socket.MSG_WAITALL | socket.MSG_PEEK).startswith(b"HTTP/1.1 200")
    writers = [begin("PUT", f"{path}.cut", {**sign("PUT", f"{path}.cut"), "content-length": MIB}) for _ in range(200)]
    for writer in writers:
        writer.sendall(bytes(999))
    assert same(read(s3, "scratch", key), large)
    for connection in readers + writers:
        connection.close()
    assert keys(s3, "scratch", key) == [key]


def test_reader_keeps_its_version_when_the_object_is_replaced(s3, key):
    large = data(40 * MIB)
    s3.put_object(Bucket="scratch", Key=key, Body=large)
    body = s3.get_object(Bucket="scratch", Key=key)["Body"]
    s3.put_object(Bucket="scratch", Key=key, Body=large[::-1])
    assert same(body.read(), large)


def test_conditional_delete(s3, key):
    etag = s3.put_object(Bucket="scratch", Key=key, Body=b"a")["ETag"]
    with refused(412, "PreconditionFailed"):
        s3.delete_object(Bucket="scratch", Key=key, IfMatch='"other"')
    objects = [{"Key": key, "ETag": etag}, {"Key": "k", "VersionId": "1"}]
    result = s3.delete_objects(Bucket="scratch", Delete={"Objects": objects})
    assert (result["Deleted"], [it["Code"] for it in result["Errors"]]) == ([{"Key": key}], ["InvalidArgument"])
    assert keys(s3, "scratch", key) == []


@pytest.mark.parametrize(("algorithm", "kind"), [("SHA256", "COMPOSITE"), ("CRC32", "FULL_OBJECT")])
def test_completion_verifies_parts_and_can_be_repeated(s3, key, algorithm, kind):
    at, bodies, field = {"Bucket": "scratch", "Key": key}, [data(5 * MIB), b"end"], f"Checksum{algorithm}"
    upload = {
        **at,
        "UploadId": s3.create_multipart_upload(**at, ChecksumAlgorithm=algorithm, ChecksumType=kind)["UploadId"],
    }
    parts = []
    for number, body in zip((1, 2, 3), [*bodies, b"unused"], strict=True):
        etag = s3.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm=algorithm)["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    for code, listed, options in (
        ("EntityTooSmall", parts, {}),
        ("InvalidPartOrder", parts[1::-1], {}),
        ("InvalidPart", [{**parts[0], "ETag": parts[1]["ETag"]}], {}),
        ("BadDigest", parts[:2], {field: "AAAAAA=="}),
    ):
        with refused(400, code):
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": listed}, **options)
    if kind == "COMPOSITE":
        digest, suffix = hashlib.sha256(b"".join(hashlib.sha256(it).digest() for it in bodies)).digest(), "-2"
    else:
        digest, suffix = zlib.crc32(b"".join(bodies)).to_bytes(4), ""
    for _ in range(2):
        result = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts[:2]})
        assert (result[field], result["ChecksumType"]) == (base64.b64encode(digest).decode() + suffix, kind)
    assert same(read(s3, "scratch", key), b"".join(bodies))


def test_key_file_is_reloaded():
    file = Path.home() / "keys"
    before = file.read_text()
    client = boto3.client("s3", aws_access_key_id="new", aws_secret_access_key="secret")
    for text, expected in (f"\ufeff{before}new secret SCRATCH:READ\r\n", "NoSuchKey"), (before, "InvalidAccessKeyId"):
        file.with_suffix(".new").write_text(text)
        file.with_suffix(".new").replace(file)
        deadline = time.monotonic() + 120
        while pytest.raises(ClientError, read, client, "scratch", "absent").value.response["Error"]["Code"] != expected:
            assert time.monotonic() < deadline
            time.sleep(0.2)
