"""boto3 over HTTP, where it signs each body, and over HTTPS, where it sends chunks with a trailer."""

import base64
import datetime
import hashlib
import io
import os
import urllib.error
import urllib.request
import uuid
import zlib
from concurrent.futures import ThreadPoolExecutor

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError
from support import ENDPOINT, MIB, assert_becomes_cached, data, keys, read, refused, same

# Three parts at boto3's default of 8 MiB, the last one short.
LARGE = data(17 * MIB + 3)
ODD_NAMES = ["a b", "a+b", "a%20b", "a&b<c>\"d'", "a=b?c#d", "a~*(b)!", "back\\slash", "tab\there", "é", "日本語", "😀"]
ALGORITHMS = ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256", "SHA512", "XXHASH64", "XXHASH3", "XXHASH128"]
HEADERS = {
    "ContentType": "text/csv; charset=utf-8",
    "CacheControl": "max-age=60",
    "ContentDisposition": 'attachment; filename="a b.csv"',
    "ContentLanguage": "en",
    "Metadata": {"stage": "one two", "markup": "<a>&amp;"},
}


@pytest.fixture(scope="module", params=["http", "https"])
def client(request):
    return boto3.client("s3", endpoint_url=ENDPOINT.replace("http", request.param))


def without_retries(client):
    """boto3 repeats a request that gets BadDigest, which takes seconds."""
    return boto3.client("s3", endpoint_url=client.meta.endpoint_url, config=Config(retries={"total_max_attempts": 1}))


@pytest.fixture
def key():
    return uuid.uuid4().hex


def download(client, bucket, key):
    file = io.BytesIO()
    client.download_fileobj(bucket, key, file)
    return file.getvalue()


def headers_of(response):
    return {name: response.get(name) for name in HEADERS}


def fetch(url, body=None):
    """Sends a PUT if there is a body, otherwise a GET. Returns the status and the body."""
    request = urllib.request.Request(url, body, method="GET" if body is None else "PUT")
    if body is not None:
        request.add_header("Content-Type", "text/plain")
    try:
        with urllib.request.urlopen(request, timeout=60) as reply:
            return reply.status, reply.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


@pytest.mark.parametrize("size", [0, 1, 100_000, 3 * MIB + 1])
def test_object_keeps_its_bytes_and_headers(client, key, size):
    body = data(size)
    etag = client.put_object(Bucket="scratch", Key=key, Body=body, **HEADERS)["ETag"]
    got, head = client.get_object(Bucket="scratch", Key=key), client.head_object(Bucket="scratch", Key=key)
    assert same(got["Body"].read(), body)
    (listed,) = client.list_objects_v2(Bucket="scratch", Prefix=key)["Contents"]
    assert (listed["ETag"], listed["Size"]) == (etag, size)
    for response in got, head:
        assert headers_of(response) == HEADERS
        assert (response["ETag"], response["ContentLength"], response.get("ContentEncoding")) == (etag, size, None)
        assert response["LastModified"] == listed["LastModified"].replace(microsecond=0)
    if size <= 1:
        assert etag == f'"{hashlib.md5(body).hexdigest()}"'
    client.delete_object(Bucket="scratch", Key=key)
    with refused(404, "NoSuchKey"):
        read(client, "scratch", key)


def test_transfers_use_parts_and_ranges(client, key):
    client.upload_fileobj(io.BytesIO(LARGE), "scratch", key, ExtraArgs=HEADERS)
    head = client.head_object(Bucket="scratch", Key=key)
    assert head["ETag"].endswith('-3"') and headers_of(head) == HEADERS
    assert same(download(client, "scratch", key), LARGE)
    assert same(read(client, "scratch", key), LARGE)
    part = client.get_object(Bucket="scratch", Key=key, PartNumber=3)
    assert part["PartsCount"] == 3 and same(part["Body"].read(), LARGE[16 * MIB :])
    client.copy({"Bucket": "scratch", "Key": key}, "scratch", f"{key}.copy")
    assert same(download(client, "scratch", f"{key}.copy"), LARGE)
    assert "Uploads" not in client.list_multipart_uploads(Bucket="scratch", Prefix=key)


def test_upload_can_be_listed_resumed_and_aborted(client, key):
    at = {"Bucket": "scratch", "Key": key}
    kept, dropped = ({**at, "UploadId": client.create_multipart_upload(**at)["UploadId"]} for _ in range(2))
    for number, body in (7, b"end"), (2, b"replaced"), (2, LARGE[: 5 * MIB]):
        client.upload_part(**kept, PartNumber=number, Body=body)
    uploads = client.list_multipart_uploads(Bucket="scratch", Prefix=key)["Uploads"]
    assert {it["UploadId"] for it in uploads} == {kept["UploadId"], dropped["UploadId"]}
    assert keys(client, "scratch", key) == []
    pages = client.get_paginator("list_parts").paginate(**kept, PaginationConfig={"PageSize": 1})
    listed = [part for page in pages for part in page.get("Parts", [])]
    assert [(it["PartNumber"], it["Size"]) for it in listed] == [(2, 5 * MIB), (7, 3)]
    parts = [{"PartNumber": it["PartNumber"], "ETag": it["ETag"]} for it in listed]
    client.complete_multipart_upload(**kept, MultipartUpload={"Parts": parts})
    client.abort_multipart_upload(**dropped)
    with refused(404, "NoSuchUpload"):
        client.upload_part(**dropped, PartNumber=1, Body=b"late")
    assert same(read(client, "scratch", key), LARGE[: 5 * MIB] + b"end")


@pytest.mark.parametrize("bucket", ["scratch", "lake"])
def test_ranges_and_conditional_reads(client, origin, key, bucket):
    body = LARGE[: 9 * MIB]
    stored = origin.put(bucket, key, body) if bucket == "lake" else client.put_object(Bucket=bucket, Key=key, Body=body)
    for asked, start, end in (
        ("-8", len(body) - 8, len(body)),
        ("0-0", 0, 1),
        (f"{8 * MIB - 5}-{8 * MIB + 4}", 8 * MIB - 5, 8 * MIB + 5),
        (f"{len(body) - 3}-{2 * len(body)}", len(body) - 3, len(body)),
        (f"{len(body) - 70_000}-", len(body) - 70_000, len(body)),
    ):
        got = client.get_object(Bucket=bucket, Key=key, Range=f"bytes={asked}", IfMatch=stored["ETag"])
        assert got["ContentRange"] == f"bytes {start}-{end - 1}/{len(body)}"
        assert same(got["Body"].read(), body[start:end])
    modified, hour = got["LastModified"], datetime.timedelta(hours=1)
    for status, code, options in (
        (416, "InvalidRange", {"Range": f"bytes={len(body)}-"}),
        (412, "PreconditionFailed", {"IfMatch": '"other"'}),
        (412, "PreconditionFailed", {"IfUnmodifiedSince": modified - hour}),
        (304, None, {"IfNoneMatch": stored["ETag"]}),
        (304, None, {"IfModifiedSince": modified}),
    ):
        with refused(status, code):
            read(client, bucket, key, **options)


@pytest.mark.parametrize("bucket", ["scratch", "results"])
def test_conditional_writes(client, key, bucket):
    at = {"Bucket": bucket, "Key": key}
    first = client.put_object(**at, Body=b"one", IfNoneMatch="*")["ETag"]
    with refused(412, "PreconditionFailed"):
        client.put_object(**at, Body=b"two", IfNoneMatch="*")
    client.put_object(**at, Body=b"three", IfMatch=first)
    with refused(412, "PreconditionFailed"):
        client.put_object(**at, Body=b"four", IfMatch=first)
    assert read(client, bucket, key) == b"three"


def test_one_of_concurrent_creators_wins(s3, key):
    def create(number):
        try:
            return bool(s3.put_object(Bucket="scratch", Key=key, Body=data(200_000, number), IfNoneMatch="*"))
        except ClientError as error:
            assert error.response["Error"]["Code"] in ("PreconditionFailed", "ConditionalRequestConflict")
            return False

    with ThreadPoolExecutor(8) as pool:
        (winner,) = [number for number, won in enumerate(pool.map(create, range(8))) if won]
    assert same(read(s3, "scratch", key), data(200_000, winner))


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_checksum_is_stored_and_verified(client, key, algorithm):
    at, body, field = {"Bucket": "scratch", "Key": key}, data(MIB + 9), f"Checksum{algorithm}"
    checksum = client.put_object(**at, Body=body, ChecksumAlgorithm=algorithm)[field]
    # boto3 compares the body with this header.
    got = client.get_object(**at, ChecksumMode="ENABLED")
    assert got[field] == checksum and same(got["Body"].read(), body)
    with refused(400):
        without_retries(client).put_object(**at, Body=body[::-1], **{field: checksum})
    assert same(read(client, "scratch", key), body)


def test_default_checksum_and_content_md5(client, key):
    at = {"Bucket": "scratch", "Key": key}
    md5 = base64.b64encode(hashlib.md5(b"right").digest()).decode()
    with refused(400, "BadDigest"):
        without_retries(client).put_object(**at, Body=b"wrong", ContentMD5=md5)
    assert keys(client, "scratch", key) == []
    client.put_object(**at, Body=b"right", ContentMD5=md5)
    checksum = client.head_object(**at, ChecksumMode="ENABLED")["ChecksumCRC32"]
    assert base64.b64decode(checksum) == zlib.crc32(b"right").to_bytes(4)


def test_md5_may_be_the_checksum(s3, key):
    at, body = {"Bucket": "scratch", "Key": key}, data(MIB)
    md5 = hashlib.md5(body)
    checksum = base64.b64encode(md5.digest()).decode()
    assert s3.put_object(**at, Body=body, ChecksumMD5=checksum)["ETag"] == f'"{md5.hexdigest()}"'
    assert s3.head_object(**at, ChecksumMode="ENABLED")["ChecksumMD5"] == checksum


def test_copy_keeps_or_replaces_headers(s3, origin, key):
    body, source = data(300_000), {"Bucket": "scratch", "Key": f"{key} a+b&é?"}
    s3.put_object(**source, Body=body, **HEADERS)
    at = {"Bucket": "scratch", "Key": key}
    etag = s3.copy_object(**at, CopySource=source)["CopyObjectResult"]["ETag"]
    head = s3.head_object(**at)
    assert (head["ETag"], headers_of(head)) == (etag, HEADERS)
    s3.copy_object(**at, CopySource=at, MetadataDirective="REPLACE", Metadata={"new": "1"})
    assert s3.head_object(**at)["Metadata"] == {"new": "1"} and same(read(s3, "scratch", key), body)
    with refused(412, "PreconditionFailed"):
        s3.copy_object(**at, CopySource=source, CopySourceIfMatch='"other"')
    origin.put("lake", key, body[::-1])
    s3.copy_object(**at, CopySource={"Bucket": "lake", "Key": key})
    assert same(read(s3, "scratch", key), body[::-1])


@pytest.mark.parametrize("bucket", ["scratch", "lake", "models"])
@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
def test_listing_pages_through_odd_keys(s3, origin, key, bucket, operation):
    prefix = f"{key} +/"
    plain = [f"{prefix}{name}" for name in ODD_NAMES]
    folders = [f"{prefix}dir {name}/" for name in ODD_NAMES[:4]]
    nested = [f"{folder}{number}" for folder in folders for number in range(2)]
    for name in plain + nested:
        body = name.encode()
        s3.put_object(Bucket=bucket, Key=name, Body=body) if bucket == "scratch" else origin.put(bucket, name, body)

    def listed(**options):
        paginator = s3.get_paginator(operation)
        pages = list(paginator.paginate(Bucket=bucket, Prefix=prefix, PaginationConfig={"PageSize": 3}, **options))
        assert all(len(page.get("Contents", []) + page.get("CommonPrefixes", [])) <= 3 for page in pages)
        names = [entry["Key"] for page in pages for entry in page.get("Contents", [])]
        return names, [entry["Prefix"] for page in pages for entry in page.get("CommonPrefixes", [])]

    # The order of code points is that of their UTF-8 bytes.
    everything = sorted(plain + nested)
    assert listed() == (everything, [])
    assert listed(Delimiter="/") == (sorted(plain), sorted(folders))
    after = {"Marker" if operation == "list_objects" else "StartAfter": everything[4]}
    assert listed(**after) == (everything[5:], [])
    assert [read(s3, bucket, name).decode() for name in plain] == plain
    if bucket == "scratch":
        deleted = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": name} for name in everything]})
        assert sorted(entry["Key"] for entry in deleted["Deleted"]) == everything
        assert listed(Delimiter="/") == ([], [])


def test_keys_are_not_paths(s3, key):
    names = sorted(f"{key}{name}" for name in ("", "/", "//a", "/a", "/a/", "/./a", "/../a", "/a\nb", "/" + "x" * 991))
    for name in names:
        s3.put_object(Bucket="scratch", Key=name, Body=name.encode())
    assert keys(s3, "scratch", key) == names
    assert [read(s3, "scratch", name).decode() for name in names] == names


@pytest.mark.parametrize(("version", "mark"), [(None, "AWSAccessKeyId="), ("s3v4", "X-Amz-Signature=")])
def test_presigned_urls(key, version, mark):
    presign = boto3.client("s3", config=Config(signature_version=version)).generate_presigned_url
    at, body = {"Bucket": "scratch", "Key": f"{key} a+é"}, data(50_000)
    assert fetch(presign("put_object", {**at, "ContentType": "text/plain"}), body)[0] == 200
    url = presign("get_object", at)
    assert mark in url and same(fetch(url), (200, body))
    assert fetch(url.replace(key, "other"))[0] == 403
    assert fetch(url, b"not a read")[0] == 403
    with urllib.request.urlopen(presign("get_object", {**at, "ResponseContentType": "a/b"}), timeout=60) as reply:
        assert reply.headers["Content-Type"] == "a/b"
    if version is None:
        assert fetch(presign("get_object", at, ExpiresIn=-3600))[0] == 403


def test_buckets(s3):
    assert [it["Name"] for it in s3.list_buckets()["Buckets"]] == ["lake", "models", "public", "results", "scratch"]
    s3.head_bucket(Bucket="lake")
    assert s3.get_bucket_location(Bucket="scratch")["LocationConstraint"] in (None, "us-east-1")


def test_key_reaches_only_its_buckets(s3, key):
    def client_with(key_id, secret):
        return boto3.client("s3", aws_access_key_id=key_id, aws_secret_access_key=secret)

    reader = client_with("reader", os.environ["READER_SECRET"])
    anonymous = boto3.client("s3", config=Config(signature_version=UNSIGNED))
    for bucket, allowed in ("scratch", reader), ("public", anonymous):
        s3.put_object(Bucket=bucket, Key=key, Body=b"kept")
        with refused(403, "AccessDenied"):
            allowed.put_object(Bucket=bucket, Key=key, Body=b"lost")
        with refused(403, "AccessDenied"):
            allowed.delete_object(Bucket=bucket, Key=key)
        assert read(allowed, bucket, key) == b"kept"
    for denied, bucket, code in (
        (reader, "lake", "AccessDenied"),
        (s3, "private", "AccessDenied"),
        (anonymous, "scratch", "AccessDenied"),
        (client_with("reader", "wrong"), "scratch", "SignatureDoesNotMatch"),
        (client_with("unknown", "wrong"), "scratch", "InvalidAccessKeyId"),
    ):
        with refused(403, code):
            read(denied, bucket, key)
    with refused(403, "AccessDenied"):
        s3.copy_object(Bucket="scratch", Key=key, CopySource={"Bucket": "private", "Key": key})


def test_unsupported_operation_changes_nothing(s3, key):
    at = {"Bucket": "scratch", "Key": key}
    s3.put_object(**at, Body=b"kept")
    with refused(501, "NotImplemented"):
        s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    with refused(501, "NotImplemented"):
        s3.delete_object_tagging(**at)
    assert read(s3, "scratch", key) == b"kept"


def test_origin_bucket_is_a_cached_view(client, origin, key):
    origin.s3.upload_fileobj(io.BytesIO(LARGE), **origin.at("lake", key), ExtraArgs=HEADERS)
    theirs, ours = origin.head("lake", key), client.head_object(Bucket="lake", Key=key)
    for field in "ETag", "ContentLength", "LastModified", "ContentType", "Metadata":
        assert ours[field] == theirs[field]
    assert client.list_objects_v2(Bucket="lake", Prefix=key)["Contents"][0]["ETag"] == theirs["ETag"]

    def check():
        assert same(download(client, "lake", key), LARGE)

    assert_becomes_cached(check)
    with refused(404, "NoSuchKey"):
        read(client, "lake", f"{key}.absent")
    with refused(403, "AccessDenied"):
        client.put_object(Bucket="lake", Key=key, Body=b"refused")
    with refused(403, "AccessDenied"):
        client.delete_object(Bucket="lake", Key=key)
    assert origin.head("lake", key)["ETag"] == theirs["ETag"]


def test_write_through_is_read_back_immediately(client, origin, key):
    at = {"Bucket": "results", "Key": key}
    with refused(404, "NoSuchKey"):
        read(client, "results", key)
    for body in b"first", LARGE, b"":
        client.upload_fileobj(io.BytesIO(body), "results", key, ExtraArgs=HEADERS)
        assert same(origin.read("results", key), body) and same(download(client, "results", key), body)
        theirs = origin.head("results", key)
        assert (theirs["ETag"], headers_of(theirs)) == (client.head_object(**at)["ETag"], HEADERS)
        assert keys(client, "results", key) == [key]
    client.put_object(Bucket="scratch", Key=key, Body=b"copied")
    client.copy_object(**at, CopySource={"Bucket": "scratch", "Key": key})
    assert origin.read("results", key) == read(client, "results", key) == b"copied"
    client.delete_object(**at)
    for get in origin.read, lambda *names: read(client, *names):
        with refused(404, "NoSuchKey"):
            get("results", key)
    assert keys(client, "results", key) == []
