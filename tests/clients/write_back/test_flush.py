"""The flush against origins that demand checksums, damage bytes, lose replies and refuse conditions."""

import io
import random
import re
from pathlib import Path

from botocore.exceptions import ClientError
from mirrors.cache import BINARY
from mirrors.system import MIB, until

from .scripted import Reply, Request, ScriptedCase, error

LARGE = random.Random(2).randbytes(9 * MIB)
MEDIUM = LARGE[: 2 * MIB]
# A gateway does not buffer a part of this size.
STREAMED = LARGE * 2


def lose_reply(request: Request) -> Reply:
    reply = request.forward()
    return error(504) if reply[0] == 200 else reply


def demand_checksum(request: Request) -> Reply | None:
    has_one = any(name.startswith(("content-md5", "x-amz-checksum-", "x-amz-trailer")) for name in request.headers)
    return None if has_one else error(400, "InvalidRequest", "Object Lock requires a checksum")


def damage(request: Request) -> None:
    request.body = request.body[:20] + bytes([request.body[20] ^ 1]) + request.body[21:]


class Flush(ScriptedCase):
    def test_damaged_bytes_are_sent_again(self) -> None:
        self.start()
        self.once("part", lambda _: error(400, "IncompleteBody"))
        for kind in "put", "part":
            self.on(kind, demand_checksum)
            self.once(kind, damage)
        objects = {"small": LARGE[:100], "empty": b"", "large": LARGE}
        for key, body in objects.items():
            self.put(key, body)
        self.flush()
        self.assert_origin_has(objects)
        self.assertEqual(self.kinds("empty"), ["head", "put"])
        self.assertEqual((self.kinds("large").count("create"), self.kinds("large").count("part")), (1, 4))

    def test_parts_beyond_the_backlog_have_checksums(self) -> None:
        self.start(",survive=nodes,backlog=4MiB")
        self.on("part", demand_checksum)
        self.once("create", lambda _: error(500, "InternalError"))
        self.on("complete", lose_reply)
        self.s3.upload_fileobj(io.BytesIO(LARGE), "ckpt", "large")
        upload = {"Bucket": "ckpt", "Key": "streamed"}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload)["UploadId"]
        self.s3.upload_part(**upload, PartNumber=1, Body=STREAMED)
        self.on("part", damage)
        with self.fails("ServiceUnavailable"):
            self.s3.upload_part(**upload, PartNumber=2, Body=STREAMED)
        with self.fails("ServiceUnavailable"):
            self.s3.upload_fileobj(io.BytesIO(LARGE), "ckpt", "damaged")
        self.assert_origin_has({"large": LARGE})

    def test_origin_without_trailers_gets_an_md5(self) -> None:
        self.start(",survive=nodes,backlog=1MiB")
        self.on("part", lambda request: None if "content-md5" in request.headers else error(501, "NotImplemented"))
        upload = {"Bucket": "ckpt", "Key": "a"}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload)["UploadId"]
        self.s3.upload_part(**upload, PartNumber=1, Body=LARGE)
        with self.fails("ServiceUnavailable"):
            self.s3.upload_part(**upload, PartNumber=1, Body=STREAMED)
        part = {"PartNumber": 1, "ETag": self.s3.upload_part(**upload, PartNumber=1, Body=STREAMED)["ETag"]}
        self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        self.assert_origin_has({"a": STREAMED})

    def test_lost_reply_stores_nothing_twice(self) -> None:
        self.start()
        self.on("put", lose_reply)
        self.on("complete", lose_reply)
        self.put("small")
        self.put("large", MEDIUM)
        self.flush()
        self.assertEqual(self.kinds("small"), ["head", "put", "head"])
        self.assertEqual([kind for kind in self.kinds("large") if kind in ("part", "get")], ["part"])

        # As with KMS, the ETag says nothing about the bytes.
        def encrypted(request: Request) -> Reply | None:
            if "put" not in self.kinds("opaque"):
                return None
            return 200, {"etag": f'"{"1" * 32}"', "content-length": "5"}, b"small" * (request.kind == "get")

        self.on("head", encrypted, "opaque")
        self.on("get", encrypted, "opaque")
        self.put("opaque")
        self.flush()
        self.assertEqual(self.kinds("opaque"), ["head", "put", "head", "get"])

    def test_same_size_or_same_bytes_prove_nothing(self) -> None:
        def drop_upload(request: Request) -> Reply:
            upload = {"Bucket": self.origin.bucket, "Key": request.key, "UploadId": request.query["uploadId"]}
            self.minio.s3.abort_multipart_upload(**upload)
            if request.key == "foreign":
                self.origin.put("foreign", MEDIUM[:-1] + bytes([MEDIUM[-1] ^ 1]))
            return error(504)

        self.start()
        self.put("replaced", MEDIUM[::-1])
        self.put("relabelled", MEDIUM, Metadata={"step": "1"})
        self.flush()
        keys = "replaced", "relabelled", "foreign"
        for key in keys:
            self.once("complete", drop_upload, key)
            self.put(key, MEDIUM)
        self.flush()
        self.assert_origin_has(dict.fromkeys(keys, MEDIUM))
        self.assertEqual(self.origin.get("relabelled")["Metadata"], {})

    def test_upload_that_never_completes_is_reported_and_can_be_given_up(self) -> None:
        self.start()
        self.on("complete", lambda _: error(409, "ConditionalRequestConflict", "try later"))
        self.put("stuck", MEDIUM)
        # Longer than any pause between attempts, so repeated parts would keep the command waiting.
        self.assertRegex(self.command("flush ckpt --timeout 7s", succeeds=False), "ckpt/stuck.*try later")
        self.assertEqual(self.kinds("stuck")[:6], ["create", "part", "head", "complete", "complete", "abort"])

        self.rules[:] = [lambda request: error(403, "AccessDenied", "policy") if request.kind == "complete" else None]
        until(lambda: "AccessDenied: policy" in (self.backlog()["failure"] or ""), "the denial is reported")
        self.requests.clear()
        self.assertIn("gave up 0", self.command("flush ckpt --skip-lost --timeout 1s", succeeds=False))
        self.command("flush ckpt --discard-held")
        until(lambda: "abort" in self.kinds("stuck"), "the upload is aborted")
        self.assertNotIn("part", self.kinds("stuck"))

    def test_one_server_error_fails_no_writer(self) -> None:
        # A late request is awaited for three timeouts, which is longer than a writer waits.
        self.start(",survive=nodes,origin-timeout=2s,flush-wait=4s")
        for key, reply in ("answered", error(500, "InternalError")), ("unanswered", error(502)):
            self.once("put", lambda _, reply=reply: reply, key)
            self.put(key)
            self.s3.delete_object(Bucket="ckpt", Key=key)
            self.once("put", lambda _: error(500, "InternalError"), "other")
            self.put("other", Metadata={"infinicache-write": "through"})
            self.assert_origin_has({"other": b"small"})

    def test_waiting_writer_gets_the_message_of_the_origin(self) -> None:
        self.start("", hosts="aaa")
        self.on("put", lambda _: error(400, "InvalidRequest", "not on Sundays"))
        with self.assertRaisesRegex(ClientError, "not on Sundays"):
            self.put("a")

    def test_failed_write_does_not_count_as_stored(self) -> None:
        self.start(",flush-wait=1s", hosts="aaa")
        directory = self.sandbox.directory()
        (directory / "a").write_bytes(b"small")
        self.hold_writes()
        with self.fails("SlowDown"):
            self.put("run/a")
        upload = f"put s3://ckpt/run {directory} --nx"
        self.assertIn("that --nx has skipped", self.command(f"{upload} --timeout 2s", succeeds=False))
        self.rules.clear()
        self.command(upload)
        self.assert_origin_has({"run/a": b"small"})

    def test_form_of_conditions_is_remembered(self) -> None:
        self.origin.put("a", b"old")
        self.start()
        self.on("put", lambda request: error(412) if '"' in request.headers.get("if-match", "") else None)
        self.on("put", lambda request: error(501) if "if-none-match" in request.headers else None)
        for new in "b", "c":
            self.requests.clear()
            self.put("a", new.encode())
            self.put(new)
            self.flush()
        self.assertEqual(self.kinds("a") + self.kinds("c"), ["head", "put"] * 2)
        self.assertTrue(any("if-match" in request.headers for request in self.requests))
        self.assert_origin_has({"a": b"c", "b": b"small", "c": b"small"})

    def test_directories_are_synced(self) -> None:
        files = self.sandbox.directory().resolve()
        trace = self.sandbox.root / "trace"
        traced = self.sandbox.root / "traced"
        traced.write_text(f'#!/bin/sh\nexec strace -D -f -y -e trace=fsync -o "{trace}" "{BINARY}" "$@"\n')
        traced.chmod(0o755)
        self.hosts, self.flags = "aaa", ""
        self.nodes = self.start_nodes(3)
        self.proxy = self.start_proxy(f"ckpt=file://{files},write=back,survive=nodes", binary=traced)
        self.until_ready()
        with trace.open() as lines:

            def synced() -> set[Path]:
                self.flush()
                return set(map(Path, re.findall(r"fsync\(\d+<(.*?)>", lines.read())))

            self.put("run/step/shard")
            self.assertLessEqual({files, files / "run", files / "run/step"}, synced())
            self.put("run/marker/", b"")
            self.assertLessEqual({files / "run", files / "run/marker"}, synced())
            self.s3.delete_object(Bucket="ckpt", Key="run/step/shard")
            self.assertIn(files / "run", synced())
