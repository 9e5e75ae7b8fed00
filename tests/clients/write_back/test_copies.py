"""Copies and renames in a write-back bucket, which the origin makes itself."""

import random
import threading

from mirrors.system import MIB, until

from .scripted import Reply, Request, ScriptedCase, error

# boto3 copies this in two parts.
LARGE = random.Random(3).randbytes(9 * MIB)
SMALL = LARGE[:1000]


class Copies(ScriptedCase):
    def copy(self, source: str, key: str) -> None:
        self.s3.copy({"Bucket": "ckpt", "Key": source}, "ckpt", key)

    def rename(self, source: str, key: str) -> None:
        self.copy(source, key)
        self.s3.delete_object(Bucket="ckpt", Key=source)

    def assert_copies_are_conditional(self) -> None:
        copies = [request for request in self.requests if request.kind == "copy"]
        self.assertEqual({"x-amz-copy-source-if-match" in request.headers for request in copies}, {True})

    def test_uncached_source_is_copied_before_the_acknowledgement(self) -> None:
        self.start()
        for key, body in ("small ü+", SMALL), ("large", LARGE):
            self.origin.put(key, body)
            self.once("copy", lambda _: error(500, "InternalError"))
            self.copy(key, f"new/{key}")
            self.assertEqual(self.backlog()["written_back"], 0)
            self.assertTrue(self.origin.get(f"new/{key}")["Body"].read() == body)
        # The cache knows a version that the origin no longer has.
        self.once("copy", lambda _: self.origin.put("small ü+", b"newer"))
        self.s3.copy_object(Bucket="ckpt", Key="later", CopySource="ckpt/small ü+")
        self.assertEqual(self.origin.get("later")["Body"].read(), b"newer")
        self.assertEqual(self.moved_bytes, 0)
        self.assert_copies_are_conditional()

    def test_copy_that_arrives_late_undoes_no_later_write(self) -> None:
        self.start(",survive=nodes,origin-timeout=2s")
        self.origin.put("source", SMALL)
        late: list[Reply] = []

        def delay(request: Request) -> Reply:
            threading.Timer(3, lambda: late.append(request.forward())).start()
            return error(504)

        self.once("copy", delay)
        self.s3.copy_object(Bucket="ckpt", Key="copy", CopySource="ckpt/source")
        self.put("copy", b"newer")
        self.flush()
        until(lambda: late, "the first attempt arrives")
        self.assert_origin_has({"source": SMALL, "copy": b"newer"})

    def test_written_source_is_renamed_without_the_origin_and_uploaded_once(self) -> None:
        self.start(",survive=nodes,backlog=30MiB")
        self.hold_writes()
        self.put("1/small", SMALL, Metadata={"step": "1"})
        self.put("1/large", LARGE)
        # First unflushed sources, and then flushed ones.
        for step in 1, 2:
            self.hold_writes()
            for name in "small", "large":
                self.rename(f"{step}/{name}", f"{step + 1}/{name}")
            self.rules.clear()
            self.flush()
        self.s3.copy_object(
            Bucket="ckpt", Key="3/large", CopySource="ckpt/3/large", MetadataDirective="REPLACE", ContentType="a/b"
        )
        self.flush()
        self.assert_origin_has({"3/small": SMALL, "3/large": LARGE})
        self.assertEqual(self.origin.get("3/small")["Metadata"], {"step": "1"})
        self.assertEqual(self.origin.get("3/large")["ContentType"], "a/b")
        # And evicted ones.
        self.redis("FLUSHALL")
        for name in "small", "large":
            self.rename(f"3/{name}", name)
        self.flush()
        self.assert_origin_has({"small": SMALL, "large": LARGE})
        self.assertEqual(self.moved_bytes, len(SMALL) + len(LARGE))
        self.assert_copies_are_conditional()

    def test_flush_copies_a_larger_source_in_parts_unless_it_is_replaced(self) -> None:
        self.start(",survive=nodes,backlog=30MiB")
        body = LARGE * 2
        self.put("a", body)
        self.on("copy", lambda _: self.origin.put("a", body[::-1]), "c")
        for key in "b", "c":
            self.flush()
            self.assertEqual(self.moved_bytes, len(body))
            self.s3.copy_object(Bucket="ckpt", Key=key, CopySource="ckpt/a")
        self.flush()
        self.assertEqual(self.kinds("b").count("copy"), 3)
        self.assert_origin_has({"a": body[::-1], "b": body, "c": body})

    def test_copy_keeps_its_source_across_a_failover(self) -> None:
        self.start(",survive=nodes,backlog=30MiB")
        self.put("a", LARGE)
        self.on("copy", lambda _: error(503, "SlowDown"))
        self.s3.copy_object(Bucket="ckpt", Key="b", CopySource="ckpt/a")
        self.command("flush ckpt/a")
        self.restart()
        self.rules.clear()
        self.flush()
        self.assert_origin_has({"a": LARGE, "b": LARGE})
        self.assertEqual(self.moved_bytes, len(LARGE))

    def test_copy_that_outgrows_the_backlog_moves_no_bytes(self) -> None:
        self.start(",survive=nodes,backlog=12MiB")
        self.put("a", LARGE)
        upload = {"Bucket": "ckpt", "Key": "twice"}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload)["UploadId"]
        parts = []
        for number in 1, 2:
            source = {"CopySource": "ckpt/a", "CopySourceRange": f"bytes={number}-{len(LARGE) - 1}"}
            result = self.s3.upload_part_copy(**upload, **source, PartNumber=number)["CopyPartResult"]
            parts.append({"PartNumber": number, "ETag": result["ETag"]})
        self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        self.assert_origin_has({"a": LARGE, "twice": LARGE[1:] + LARGE[2:]})
        self.assertEqual(self.moved_bytes, len(LARGE))

    def test_replaced_source_does_not_change_the_copy(self) -> None:
        self.start(",survive=nodes,backlog=30MiB")
        for key, body in ("small", SMALL), ("large", LARGE):
            self.put(key, body)
            self.on("copy", lambda _, key=key, body=body: self.origin.put(key, body[::-1]), f"new/{key}")
            self.copy(key, f"new/{key}")
        self.flush()
        self.assert_origin_has({"small": SMALL[::-1], "large": LARGE[::-1], "new/small": SMALL, "new/large": LARGE})

    def test_abandoned_source_does_not_change_the_copy(self) -> None:
        self.origin.put("a", SMALL[::-1])
        self.start()
        self.on("put", lambda _: error(400, "InvalidArgument"), "a")
        self.put("a", SMALL)
        self.copy("a", "b")
        until(lambda: "rejects" in (self.backlog()["failure"] or ""), "the origin rejects the source")
        self.command("flush ckpt --skip-lost")
        self.assert_origin_has({"a": SMALL[::-1], "b": SMALL})

    def test_origin_without_copies_gets_the_bytes(self) -> None:
        self.origin.put("small", SMALL)
        self.origin.put("large", LARGE)
        self.start()
        self.on("copy", lambda _: error(501, "NotImplemented"))
        for key in "small", "large":
            self.rename(key, f"new/{key}")
        self.flush()
        self.assert_origin_has({"new/small": SMALL, "new/large": LARGE})

    def test_source_above_5_gib_is_copied_in_parts(self) -> None:
        size = 5 * 1024 * MIB + 1
        ranges = {}

        def copy_part(request: Request) -> Reply:
            first, last = request.headers["x-amz-copy-source-range"].removeprefix("bytes=").split("-")
            ranges[int(request.query["partNumber"])] = int(first), int(last) + 1
            return 200, {}, b"<CopyPartResult><ETag>part</ETag></CopyPartResult>"

        self.start()
        head = {"etag": f'"{"1" * 32}-9"', "content-length": str(size), "accept-ranges": "bytes", "x-amz-meta-a": "b"}
        self.on("head", lambda _: (200, head, b""), "huge")
        self.on("copy", copy_part)
        self.on("complete", lambda _: (200, {}, b"<Result><ETag>whole</ETag></Result>"))
        self.s3.copy_object(Bucket="ckpt", Key="copy", CopySource="ckpt/huge")
        starts, ends = zip(*(ranges[number] for number in sorted(ranges)), strict=True)
        self.assertEqual((*starts, size), (0, *ends))
        created, completed = (request for request in self.requests if request.method == "POST")
        self.assertEqual(created.headers["x-amz-meta-a"], "b")
        self.assertEqual(completed.body.count(b"<Part>"), len(ranges))
        self.assert_copies_are_conditional()
