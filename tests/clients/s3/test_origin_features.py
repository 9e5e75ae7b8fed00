"""What MinIO supports works through a bucket, and other buckets refuse it."""

import io
import os
import uuid

import boto3
import pytest
from boto3.s3.transfer import TransferConfig
from support import data, keys, read, refused, same

BODY = data(100_000)
TAGS = {"a b": "c+d", "e": ""}
TAGGING = "a%20b=c%2Bd&e="
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "tests"}
IN_PARTS = TransferConfig(multipart_threshold=1)


@pytest.fixture
def at():
    return {"Bucket": "x-minio", "Key": uuid.uuid4().hex}


def tags(s3, at):
    return {it["Key"]: it["Value"] for it in s3.get_object_tagging(**at)["TagSet"]}


def write(s3, at, way, **options):
    """Stores `BODY`, and returns the response that should describe the object, if there is one."""
    if way == "put":
        return s3.put_object(**at, Body=BODY, **options)
    if way == "parts":
        return s3.upload_fileobj(io.BytesIO(BODY), **at, ExtraArgs=options, Config=IN_PARTS)
    source = {"Bucket": way, "Key": f"{at['Key']}.source"}
    s3.put_object(**source, Body=BODY)
    return s3.copy_object(**at, CopySource=source, TaggingDirective="REPLACE", **options)


@pytest.mark.parametrize("way", ["put", "parts", "x-minio", "results", "scratch"])
def test_write_has_its_encryption_tags_and_class(s3, origin, at, way):
    written = write(s3, at, way, **KMS, Tagging=TAGGING, StorageClass="REDUCED_REDUNDANCY")
    theirs, got = origin.head(*at.values()), s3.get_object(**at)
    assert same(got["Body"].read(), BODY) and got["TagCount"] == 2
    assert (theirs["ServerSideEncryption"], theirs["StorageClass"]) == ("aws:kms", "REDUCED_REDUNDANCY")
    for response in got, s3.head_object(**at):
        assert all(response[it] == theirs[it] for it in [*KMS, "ETag", "StorageClass"])
    # MinIO does not describe the encryption of its own copies.
    if way not in ("parts", "x-minio"):
        assert all(written[it] == theirs[it] for it in KMS)
    assert tags(s3, at) == tags(origin.s3, origin.at(*at.values())) == TAGS
    listed = s3.list_objects_v2(Bucket="x-minio", Prefix=at["Key"])["Contents"][0]
    assert listed["StorageClass"] == "REDUCED_REDUNDANCY"


def test_tags_are_changed_and_copied(s3, at):
    s3.put_object(**at, Body=BODY)
    assert "TagCount" not in s3.get_object(**at)
    s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": name, "Value": it} for name, it in TAGS.items()]})
    assert s3.get_object(**at)["TagCount"] == 2
    for bucket in "x-minio", "results":
        copy = {"Bucket": bucket, "Key": f"{at['Key']}.copy"}
        s3.copy_object(**copy, CopySource=at)
        assert tags(s3, copy) == TAGS
    s3.delete_object_tagging(**at)
    assert tags(s3, at) == {} and "TagCount" not in s3.get_object(**at)
    assert same(read(s3, *at.values()), BODY)


def test_tags_need_a_grant_and_write_through(s3, at):
    s3.put_object(**at, Body=BODY, Tagging=TAGGING)
    reader = boto3.client("s3", aws_access_key_id="reader", aws_secret_access_key=os.environ["READER_SECRET"])
    view = {"Bucket": "lake", "Key": f"other/{at['Key']}"}
    for client, names in (reader, at), (s3, view):
        with refused(403, "AccessDenied"):
            client.put_object_tagging(**names, Tagging={"TagSet": []})
        with refused(403, "AccessDenied"):
            client.delete_object_tagging(**names)
        assert tags(client, names) == TAGS
    with refused(403, "AccessDenied"):
        tags(reader, view)
    with refused(403, "AccessDenied"):
        reader.get_object_attributes(**view, ObjectAttributes=["ETag"])


@pytest.mark.parametrize("way", ["put", "parts", "scratch"])
def test_checksum_and_attributes_are_the_origins(s3, origin, at, way):
    write(s3, at, way, ChecksumAlgorithm="SHA256")
    there = origin.at(*at.values())
    checksum = origin.s3.head_object(**there, ChecksumMode="ENABLED")["ChecksumSHA256"]
    got = s3.get_object(**at, ChecksumMode="ENABLED")
    assert got["ChecksumSHA256"] == checksum and same(got["Body"].read(), BODY)
    assert s3.head_object(**at, ChecksumMode="ENABLED")["ChecksumSHA256"] == checksum
    wanted = ["ETag", "Checksum", "ObjectSize"]
    ours = s3.get_object_attributes(**at, ObjectAttributes=wanted)
    theirs = origin.s3.get_object_attributes(**there, ObjectAttributes=wanted)
    assert all(ours[it] == theirs[it] for it in wanted)


def test_copy_to_the_cache_is_not_called_encrypted(s3, at):
    s3.put_object(**at, Body=BODY, **KMS)
    copy = {**at, "Bucket": "scratch"}
    s3.copy_object(**copy, CopySource=at)
    head = s3.head_object(**copy)
    assert "ServerSideEncryption" not in head and head["ETag"] == s3.put_object(**copy, Body=BODY)["ETag"]


@pytest.mark.parametrize(
    ("bucket", "options"),
    [
        ("x-minio", {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}),
        ("x-minio", {"ACL": "public-read"}),
        ("x-minio", {"ObjectLockLegalHoldStatus": "ON"}),
        ("scratch", KMS),
        ("x-files", KMS),
        ("x-files", {"Tagging": TAGGING}),
    ],
)
def test_what_would_not_happen_is_refused(s3, at, bucket, options):
    at["Bucket"] = bucket
    for start in s3.put_object, s3.create_multipart_upload:
        with refused(501, "NotImplemented"):
            start(**at, **options)
    assert keys(s3, *at.values()) == []
