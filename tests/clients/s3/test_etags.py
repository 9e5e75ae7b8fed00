"""Every ETag is the MD5 or recognizably none, from each kind of origin, and conditions work with it."""

import base64
import hashlib
import http.server
import io
import os
import re
import socket
import threading
import urllib.parse
import urllib.request
import uuid
from pathlib import Path

import pytest
import s3fs
from boto3.s3.transfer import TransferConfig
from support import ENDPOINT, MIB, data, files, keys, read, recipe, refused, same, shell

DIRECTORY = Path(os.environ["ORIGIN_DIRECTORY"])
BODY = b"from an origin"
LARGE = data(MIB)
IN_PARTS = TransferConfig(multipart_threshold=1)
DATE = {"Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}


class Origins(http.server.BaseHTTPRequestHandler):
    """A web server and an object store, whose objects have `BODY` and the headers in `objects`."""

    objects = {}

    def reply(self, status, headers, body=b""):
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query))
        if key := query.get("prefix"):
            etag, size = self.objects[key]["ETag"], len(BODY)
            blob = f"<Blob><Name>{key}</Name><Etag>{etag[1:-1]}</Etag><Content-Length>{size}</Content-Length></Blob>"
            entry = f"<Contents><Key>{key}</Key><ETag>{etag}</ETag><Size>{size}</Size></Contents>"
            root, content = ("EnumerationResults", blob) if "comp" in query else ("ListBucketResult", entry)
            self.reply(200, {}, f"<{root}>{content}</{root}>".encode())
        elif "delimiter" in query:
            # The cache checks its origins at the start.
            self.reply(200, {}, b"<EnumerationResults/>" if "comp" in query else b"<ListBucketResult/>")
        else:
            self.reply(200, self.objects[url.path.split("/")[-1]], BODY)

    do_HEAD = do_GET

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        headers = self.objects[self.path.split("/")[-1]]
        if self.headers["If-Match"] != headers["ETag"]:
            self.reply(412, {}, b"<Error><Code>PreconditionFailed</Code></Error>")
        else:
            headers["ETag"] = '"written"'
            self.reply(200, headers)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module", autouse=True)
def origins():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origins, bind_and_activate=False) as server:
        server.socket.close()
        server.socket = socket.socket(fileno=os.dup(0))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        server.shutdown()


@pytest.fixture
def key():
    return uuid.uuid4().hex


def md5(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


def is_no_md5(etag):
    return re.fullmatch(r'"[0-9a-f]{32}-\d+"', etag)


def etag_of(s3, bucket, key):
    """Returns the ETag, on which reads, listings and conditions must agree."""
    at = {"Bucket": bucket, "Key": key}
    got = s3.get_object(**at)
    etag, body = got["ETag"], got["Body"].read()
    assert etag == md5(body) or is_no_md5(etag)
    assert s3.head_object(**at, IfMatch=etag)["ETag"] == etag
    assert s3.list_objects_v2(Bucket=bucket, Prefix=key)["Contents"][0]["ETag"] == etag
    for status, condition in (304, {"IfNoneMatch": etag}), (412, {"IfMatch": md5(b"stale")}):
        with refused(status):
            s3.get_object(**at, **condition)
    url = s3.generate_presigned_url("get_object", at)
    with urllib.request.urlopen(urllib.request.Request(url, headers={"Range": "bytes=1-2", "If-Range": etag})) as reply:
        assert same(reply.read(), body[1:3])
    return etag


def s3cmd(arguments):
    host = ENDPOINT.removeprefix("http://")
    output = shell(f"s3cmd --no-ssl --host={host} --host-bucket={host} --region=us-east-1 {arguments} 2>&1")
    assert "WARNING: MD5" not in output
    return output


@pytest.mark.parametrize(
    ("bucket", "headers", "is_md5"),
    [
        ("x-web", {"ETag": '"v1.zz"'}, False),
        ("x-web", {"ETag": 'W/"5f3e-1a2b"'}, False),
        ("x-web", {"ETag": md5(b"other")}, False),
        ("x-web", DATE, False),
        ("x-web", {}, False),
        ("x-azure", {"ETag": '"0x8DB4F0C5A1"'}, False),
        ("x-google", {"ETag": '"CKih16GjycICEAE="'}, False),
        ("x-google", {"ETag": md5(BODY)}, True),
        ("x-s3", {"ETag": '"7"'}, False),
    ],
)
def test_etag_of_an_origin(s3, key, bucket, headers, is_md5):
    Origins.objects[key] = headers
    etag = etag_of(s3, bucket, key)
    assert (etag == md5(BODY)) == is_md5
    assert s3fs.S3FileSystem().checksum(f"{bucket}/{key}") == int(etag[1:33], 16)
    # An older gateway has told its clients the origin's own.
    assert read(s3, bucket, key, IfMatch=headers.get("ETag", etag)) == BODY


def test_s3_origin_gets_its_own_etag_in_a_condition(s3, key):
    Origins.objects[key] = {"ETag": '"7"'}
    at, first = {"Bucket": "x-s3", "Key": key}, etag_of(s3, "x-s3", key)
    second = s3.put_object(**at, Body=BODY, IfMatch=first)["ETag"]
    assert first != second == etag_of(s3, "x-s3", key)
    with refused(412):
        s3.put_object(**at, Body=BODY, IfMatch=first)


@pytest.mark.parametrize("bucket", ["scratch", "x-files"])
def test_known_md5_is_kept(s3, key, bucket):
    at = {"Bucket": bucket, "Key": key}
    assert s3.put_object(**at, Body=BODY)["ETag"] == etag_of(s3, bucket, key) == md5(BODY)
    assert s3.put_object(**at, Body=LARGE)["ETag"] == etag_of(s3, bucket, key) != md5(LARGE)
    declared = base64.b64encode(hashlib.md5(LARGE).digest()).decode()
    assert s3.put_object(**at, Body=LARGE, ContentMD5=declared)["ETag"] == md5(LARGE)
    for target in bucket, "scratch", "x-files":
        copy = s3.copy_object(Bucket=target, Key=key, CopySource=at, MetadataDirective="REPLACE")
        assert copy["CopyObjectResult"]["ETag"] == etag_of(s3, target, key) == md5(LARGE)


@pytest.mark.parametrize("bucket", ["x-files", "x-files-md5"])
def test_conditional_writes_to_a_file_that_another_program_wrote(s3, key, bucket):
    at = {"Bucket": bucket, "Key": key}
    (DIRECTORY / key).write_bytes(BODY)
    first = etag_of(s3, bucket, key)
    second = s3.put_object(**at, Body=b"second", IfMatch=first)["ETag"]
    third = s3.put_object(**at, Body=LARGE, IfMatch=second)["ETag"]
    for etag in first, second:
        with refused(412):
            s3.put_object(**at, Body=b"lost", IfMatch=etag)
        with refused(412):
            s3.delete_object(**at, IfMatch=etag)
    s3.delete_object(**at, IfMatch=third)
    assert not (DIRECTORY / key).exists()


@pytest.mark.parametrize("bucket", ["x-md5", "x-files-md5"])
def test_bucket_can_ask_for_md5s(s3, key, bucket):
    at = {"Bucket": bucket, "Key": key}
    assert s3.put_object(**at, Body=LARGE)["ETag"] == etag_of(s3, bucket, key) == md5(LARGE)
    s3.upload_fileobj(io.BytesIO(LARGE[1:]), bucket, key, Config=IN_PARTS)
    assert etag_of(s3, bucket, key) == md5(LARGE[1:])
    assert "PartsCount" not in s3.head_object(**at, PartNumber=1)
    s3.put_object(Bucket="scratch", Key=key, Body=LARGE)
    copy = s3.copy_object(**at, CopySource={"Bucket": "scratch", "Key": key})
    assert copy["CopyObjectResult"]["ETag"] == etag_of(s3, bucket, key) == md5(LARGE)


def test_value_of_a_redis_client_gets_its_md5(s3, key):
    with socket.create_connection(("127.0.0.1", int(os.environ["REDIS_PORT"])), 60) as redis:
        redis.sendall(f"SET x-md5/{key} value\r\n".encode())
        assert redis.recv(5, socket.MSG_WAITALL) == b"+OK\r\n"
    assert etag_of(s3, "x-md5", key) == md5(b"value")


def test_rclone_notices_each_changed_file(s3, key):
    for name in "changed", "same":
        for folder in DIRECTORY / key, Path("tree"):
            folder.mkdir(exist_ok=True)
            (folder / name).write_bytes(LARGE)
        s3.upload_fileobj(io.BytesIO(LARGE), "x-md5", f"{key}/{name}", Config=IN_PARTS)
    Path("tree/changed").write_bytes(LARGE[::-1])
    for bucket in "x-md5", "x-files-md5":
        log = shell(recipe("Copy tools", "sh") + f"rclone sync -v --checksum tree cache:{bucket}/{key} 2>&1")
        assert re.findall(r"(\w+): Copied", log) == ["changed"]
        assert same(read(s3, bucket, f"{key}/changed"), LARGE[::-1])


def test_s3cmd_checks_a_directory(key):
    tree = {"small": BODY, "large": LARGE}
    Path("tree").mkdir()
    for name, body in tree.items():
        Path("tree", name).write_bytes(body)
    s3cmd(f"sync tree/ s3://x-files/{key}/")
    (DIRECTORY / key / "other").write_bytes(BODY)
    s3cmd(f"sync s3://x-files/{key}/ back/")
    assert same(files(Path("back")), {**tree, "other": BODY})


def test_directory_marker_is_an_object(s3, key):
    marker = f"{key}/new/"
    etag = s3.put_object(Bucket="x-files", Key=marker)["ETag"]
    assert s3.head_object(Bucket="x-files", Key=marker)["ETag"] == etag == md5(b"")
    assert read(s3, "x-files", marker) == b""
    listed = s3.list_objects_v2(Bucket="x-files", Prefix=f"{key}/", Delimiter="/")
    assert (listed["CommonPrefixes"], listed.get("Contents")) == ([{"Prefix": marker}], None)
    s3.put_object(Bucket="x-files", Key=f"{marker}file", Body=BODY)
    assert keys(s3, "x-files", key) == [marker, f"{marker}file"]
    s3.delete_object(Bucket="x-files", Key=f"{marker}file")
    assert s3fs.S3FileSystem().isdir(f"x-files/{key}/new")
    s3.delete_object(Bucket="x-files", Key=marker)
    with refused(404):
        s3.head_object(Bucket="x-files", Key=marker)
    assert not (DIRECTORY / key).exists()
