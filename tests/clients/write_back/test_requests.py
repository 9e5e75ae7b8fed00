"""What clients see of a write-back bucket."""

import io
import random

from boto3.s3.transfer import TransferConfig
from mirrors.system import MIB, until

from .case import Case

LARGE = random.Random(1).randbytes(9 * MIB)


class Requests(Case):
    def test_writes_show_immediately_and_arrive_in_order(self) -> None:
        self.origin.put("old", b"old")
        self.start(",survive=nodes,backlog=20MiB")
        self.assertEqual(self.get("old"), b"old")
        self.origin.fault, self.origin.downloads = "deny", 0
        headers = {"Metadata": {"step": "7"}, "ContentType": "a/b", "CacheControl": "no-store"}
        self.s3.upload_fileobj(io.BytesIO(LARGE), "ckpt", "parts", headers)
        self.put("a b+ü&", b"first")
        self.s3.copy_object(Bucket="ckpt", Key="copy", CopySource="ckpt/parts")
        self.put("a b+ü&", b"second", **headers)
        self.s3.delete_objects(Bucket="ckpt", Delete={"Objects": [{"Key": "old"}, {"Key": "absent"}]})
        self.put("empty", b"")
        objects = {"parts": LARGE, "copy": LARGE, "a b+ü&": b"second", "empty": b""}
        etags = {key: self.head(key)["ETag"] for key in objects}

        def check(status: str) -> None:
            for key, body in objects.items():
                self.assertEqual(self.head(key)["ReplicationStatus"], status)
                self.assertTrue(self.get(key, IfMatch=etags[key]) == body, key)
            listed = self.s3.list_objects_v2(Bucket="ckpt")["Contents"]
            self.assertEqual({it["Key"]: it["ETag"] for it in listed}, etags)
            self.assertEqual(self.s3.get_object_tagging(Bucket="ckpt", Key="parts")["TagSet"], [])
            with self.fails("404"):
                self.head("old")

        check("PENDING")
        self.assertEqual(self.redis("GET ckpt/empty"), "\n")
        self.assertRegex(self.page("/"), r"Write-back.*18(\.0+)? MiB")
        self.command("flush ckpt/other")
        self.origin.fault = ""
        self.command("flush ckpt")
        self.assertEqual(self.origin.changed, ["parts", "a b+ü&", "copy", "a b+ü&", "old", "empty"])
        self.assert_origin_has(objects)
        for key in "parts", "copy", "a b+ü&":
            self.assertEqual({name: self.origin.get(key)[name] for name in headers}, headers)
        check("COMPLETED")
        # Only the empty object is not kept.
        self.assertLessEqual(self.origin.downloads, 1)
        self.origin.put("a b+ü&", b"foreign")
        until(lambda: self.get("a b+ü&") == b"foreign", "the copy is revalidated")
        self.redis("FLUSHALL")
        self.assertTrue(self.get("parts", IfMatch=etags["parts"]) == LARGE)

    def test_listings_are_the_same_before_and_after_the_flush(self) -> None:
        for key in "a/1", "a/2", "b/1", "b/2", "c", "d/e/1", "f", "z":
            self.origin.put(key, b"old")
        self.start()
        self.origin.fault = "deny"
        for key in "0", "b/3", "c", "d/f", "e/1", "e/2", "gone/1", "zz":
            self.put(key)
        for key in "a/1", "a/2", "b/1", "d/e/1", "gone/1", "z":
            self.s3.delete_object(Bucket="ckpt", Key=key)

        def listing(**options: object) -> list[tuple[str, int]]:
            pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket="ckpt", **options)
            found = pages.build_full_result()
            prefixes = [(it["Prefix"], 0) for it in found.get("CommonPrefixes", [])]
            return [(it["Key"], it["Size"]) for it in found.get("Contents", [])] + prefixes

        cases = [(prefix, slash, size) for prefix in ("", "a/", "d/") for slash in ("", "/") for size in (1, 3, 1000)]
        before = [listing(Prefix=it[0], Delimiter=it[1], MaxKeys=it[2]) for it in cases]
        self.origin.fault = ""
        self.command("flush ckpt")
        self.assertEqual(before, [listing(Prefix=it[0], Delimiter=it[1]) for it in cases])

    def test_conditions_consider_the_origin_and_the_backlog(self) -> None:
        self.origin.put("old", b"old")
        self.start()
        self.origin.fault = "deny"
        etag = self.put("new", LARGE[: 2 * MIB], IfNoneMatch="*")
        for key in "old", "new":
            with self.fails("PreconditionFailed"):
                self.put(key, IfNoneMatch="*")
        replaced = self.put("old", IfMatch=self.head("old")["ETag"])
        with self.fails("PreconditionFailed"):
            self.s3.delete_object(Bucket="ckpt", Key="old", IfMatch=etag)
        self.s3.delete_object(Bucket="ckpt", Key="old", IfMatch=replaced)
        self.put("old", b"again", IfNoneMatch="*")
        self.origin.fault = ""
        self.put("new", b"through", IfMatch=etag, Metadata={"infinicache-write": "Through"})
        self.assert_origin_has({"old": b"again", "new": b"through"})
        self.put("tagged", Tagging="a=b")
        self.assertEqual(self.origin.get("tagged")["TagCount"], 1)
        self.assert_metric("writes_total", 2, ',mode="requested"')
        with self.fails("InvalidArgument"):
            self.put("typo", Metadata={"infinicache-write": "thru"})
        # The origin refuses this key, so it must not be acknowledged.
        with self.fails(r"\w+"):
            self.put("x" * 300)
        self.assertIn("write=back", self.command("flush scratch", succeeds=False))

    def test_backlog_is_bounded_and_larger_uploads_complete(self) -> None:
        self.start(",survive=nodes,backlog=12MiB,flush-wait=3s")
        self.origin.fault = "throttle"
        self.put("first", LARGE)
        with self.fails("SlowDown"):
            self.put("refused", LARGE)
        self.origin.fault = ""
        self.command("flush ckpt")
        self.put("single", 2 * LARGE)
        # The pool holds 64 MiB.
        huge = 8 * LARGE
        self.s3.upload_fileobj(io.BytesIO(huge), "ckpt", "parts", Config=TransferConfig(max_concurrency=2))
        self.assert_origin_has({"first": LARGE, "single": 2 * LARGE, "parts": huge})
        self.assert_metric("writes_total", 2, ',mode="backlog"')

    def test_failing_origin_and_full_cache_lose_nothing(self) -> None:
        self.start(",survive=nodes,ttl=1s,quota=1MiB,keep-unread=1s")
        for fault, cause in ("down", "unavailable"), ("deny", "403"), ("throttle", "limiting"):
            self.origin.fault = fault
            self.put(fault, LARGE[: 2 * MIB])
            until(lambda cause=cause: cause in (self.backlog()["failure"] or ""), "the failure is reported")
            self.assert_metric("failing", 1)
        self.assertIn("3 writes left", self.command("flush ckpt --timeout 2s", succeeds=False))
        for number in range(9):
            self.s3.put_object(Bucket="scratch", Key=str(number), Body=LARGE)
        self.assertIn("belongs to an origin", self.redis("SET ckpt/down x"))
        self.assertIn("only cached copies", self.command("del --prefix ckpt/"))
        for line in "PEXPIRE ckpt/down 1", "DEL ckpt/deny", "RENAME ckpt/throttle x", "FLUSHALL":
            self.redis(line)
        self.origin.fault = ""
        self.command("flush ckpt")
        self.assert_origin_has(dict.fromkeys(["down", "deny", "throttle"], LARGE[: 2 * MIB]))
        self.assert_metric("failing", 0)

    def test_writes_go_through_on_one_host(self) -> None:
        self.start("", hosts="aaa")
        self.put("a")
        self.assert_origin_has({"a": b"small"})
        self.s3.delete_object(Bucket="ckpt", Key="a")
        self.assert_origin_has({})
        self.assert_metric("writes_total", 2, ',mode="hosts"')

    def test_writes_on_three_hosts_survive_one(self) -> None:
        self.start("", hosts="abc")
        self.origin.fault = "deny"
        self.put("a", LARGE[: 2 * MIB])
        self.assert_metric("writes_total", 1, ',mode="back"')
        self.restart(nodes=1)
        self.origin.fault = ""
        self.command("flush ckpt")
        self.assert_origin_has({"a": LARGE[: 2 * MIB]})

    def test_directory_origin(self) -> None:
        files = self.sandbox.directory()
        self.origin.url = f"file://{files}"
        self.start()
        self.s3.upload_fileobj(io.BytesIO(LARGE), "ckpt", "a/b")
        self.put("a/b/impossible")
        self.put("c")
        until(lambda: "rejects" in (self.backlog()["failure"] or ""), "the origin rejects a write")
        self.assertIn("gave up 1 write", self.command("flush ckpt --skip-lost"))
        self.assertTrue((files / "a/b").read_bytes() == self.get("a/b") == LARGE)
        self.assertEqual((files / "c").read_bytes(), b"small")
