"""Origins whose ETags are poor, that throttle, or that are configured wrongly."""

import json
import random
import re
import threading
import time
from collections.abc import Callable
from unittest import mock

from mirrors.system import MIB, until

from .case import VARIABLES
from .scripted import Reply, Request, ScriptedCase, error

# Two pages.
OLD = random.Random(5).randbytes(9 * MIB)
NEW = OLD[::-1]
ZEROS = f'"{"0" * 32}-1"'
LIKE_MD5 = f'"{"1f" * 16}"'
MONDAY = "Mon, 06 Jan 2020 00:00:00 GMT"
SUNDAY = "Sun, 05 Jan 2020 00:00:00 GMT"


class PoorEtags(ScriptedCase):
    def setUp(self) -> None:
        super().setUp()
        # These replace MinIO's headers, and `listed` its listed ETags. `None` removes one.
        self.headers: dict[str, str | None] = {}
        self.listed: str | None = None
        self.rules.append(self.rewrite)

    def rewrite(self, request: Request) -> Reply:
        status, headers, body = request.forward()
        if "list-type" in request.query:
            etag = f"<ETag>{self.listed}</ETag>" if self.listed else ""
            body = re.sub(rb"<ETag>.*?</ETag>", etag.encode(), body)
            if "last-modified" in self.headers:
                body = re.sub(rb"(?<=<LastModified>)[^<]*", b"2020-01-06T00:00:00.000Z", body)
            headers.pop("content-length", None)
        elif status < 300:
            headers = {name: value for name, value in (headers | self.headers).items() if value is not None}
        return status, headers, body

    def test_replaced_object_is_neither_old_nor_mixed(self) -> None:
        def match_any_version(request: Request) -> Reply | None:
            if "if-match" not in request.headers:
                return None
            part = self.minio.s3.get_object(Bucket=self.origin.bucket, Key=request.key, Range=request.headers["range"])
            return 206, {"content-range": part["ContentRange"], **self.headers}, part["Body"].read()

        self.rules.insert(0, match_any_version)
        # Only the response with the second page can show the change.
        self.start(",survive=nodes,revalidate-after=never")
        for number, (etag, change) in enumerate(
            [
                (ZEROS, {"last-modified": SUNDAY}),
                (LIKE_MD5, {"last-modified": SUNDAY}),
                (LIKE_MD5, {"x-amz-version-id": "second"}),
            ]
        ):
            with self.subTest(etag=etag, change=change):
                key = str(number)
                self.headers = {"etag": etag, "last-modified": MONDAY, "x-amz-version-id": "first"}
                self.origin.put(key, OLD)
                self.assertEqual(self.get(key, Range="bytes=0-9"), OLD[:10])
                self.origin.put(key, NEW)
                self.headers |= change
                self.assertEqual(self.get(key, Range="bytes=-10"), NEW[-10:])
                self.assertTrue(self.get(key) == NEW)

    def test_revalidation_sees_every_sign_of_a_change(self) -> None:
        self.start(",survive=nodes,revalidate-after=0s")
        for number, etag in enumerate([ZEROS, LIKE_MD5, 'W/"1"', None]):
            for change in {"last-modified": SUNDAY}, {"x-amz-version-id": "second"}:
                with self.subTest(etag=etag, change=change):
                    key = f"{number}/{next(iter(change))}"
                    self.headers = {"etag": etag, "last-modified": MONDAY, "x-amz-version-id": "first"}
                    self.origin.put(key, b"old")
                    # The later reads find the bytes on the nodes. boto3 verifies the checksum of each.
                    self.assertEqual([self.get(key) for _ in range(3)], [b"old"] * 3)
                    self.origin.put(key, b"new")
                    self.headers |= change
                    self.assertEqual([self.get(key) for _ in range(3)], [b"new"] * 3)

    def test_change_within_the_second_of_the_first_read_shows(self) -> None:
        self.start(",survive=nodes,revalidate-after=0s")
        self.headers = {"etag": ZEROS, "last-modified": SUNDAY, "date": SUNDAY}
        self.origin.put("a", b"old")
        self.assertEqual(self.get("a"), b"old")
        self.origin.put("a", b"new")
        self.headers["date"] = MONDAY
        self.assertEqual(self.get("a"), b"new")

    def test_clients_can_tell_the_versions_of_a_placeholder_apart(self) -> None:
        self.start(",survive=nodes,revalidate-after=0s")
        self.headers = {"etag": ZEROS, "last-modified": SUNDAY}
        self.origin.put("a", b"old")
        etag = self.head("a")["ETag"]
        self.origin.put("a", b"new")
        self.headers["last-modified"] = MONDAY
        self.assertEqual(self.get("a", IfNoneMatch=etag), b"new")
        with self.fails("PreconditionFailed"):
            self.get("a", IfMatch=etag)

    def test_listed_etag_names_its_version_and_no_other(self) -> None:
        self.start(",survive=nodes,revalidate-after=0s")
        for number, (own, self.listed) in enumerate(
            [(None, None), ('""', '""'), (LIKE_MD5, None), (None, LIKE_MD5), ('W/"1"', '"2"'), (ZEROS, ZEROS)]
        ):
            with self.subTest(own=own, listed=self.listed):
                key = str(number)
                self.headers = {"etag": own, "last-modified": MONDAY}
                self.origin.put(key, b"old")
                etag = self.s3.list_objects_v2(Bucket="ckpt", Prefix=key)["Contents"][0]["ETag"]
                self.assertEqual([self.get(key, IfMatch=etag) for _ in range(3)], [b"old"] * 3)
                self.origin.put(key, b"new")
                self.headers["last-modified"] = SUNDAY
                with self.fails("PreconditionFailed"):
                    self.get(key, IfMatch=etag)

    def test_if_match_finds_the_successor_of_a_small_cached_object(self) -> None:
        self.start(",survive=nodes,revalidate-after=never")
        self.origin.put("a", b"old")
        self.assertEqual([self.get("a") for _ in range(3)], [b"old"] * 3)
        self.origin.put("a", b"new")
        etag = self.minio.s3.head_object(Bucket=self.origin.bucket, Key="a")["ETag"]
        self.assertEqual(self.get("a", IfMatch=etag), b"new")

    def test_flushed_object_gives_way_to_its_replacement(self) -> None:
        self.start(",survive=nodes,revalidate-after=0s")
        for key, etag in ("placeholder", ZEROS), ("untagged", None):
            with self.subTest(key):
                self.headers = {"etag": etag, "last-modified": SUNDAY}
                written = self.put(key, b"old")
                self.flush()
                self.origin.put(key, b"new")
                self.headers["last-modified"] = MONDAY
                self.assertEqual(self.get(key), b"new")
                self.assertNotEqual(self.head(key)["ETag"], written)


class Throttling(ScriptedCase):
    def refuse_for(self, seconds: float, is_trigger: Callable[[Request], bool], reply: Reply) -> None:
        """Answers all requests with `reply` for a while, from the first one that `is_trigger`."""
        ends: list[float] = []
        lock = threading.Lock()

        def rule(request: Request) -> Reply | None:
            with lock:
                if not ends and is_trigger(request):
                    ends.append(time.monotonic() + seconds)
                return reply if ends and time.monotonic() < ends[0] else None

        self.rules.append(rule)

    def test_pin_outlasts_throttled_listings_lookups_and_pages(self) -> None:
        for number in range(12):
            self.origin.put(f"set/{number}", b"%d" % number)
        self.start()
        # A single request is repeated for up to 5 s.
        self.refuse_for(5.5, lambda request: "list-type" in request.query, error(503, "SlowDown"))
        self.refuse_for(3, lambda request: request.kind == "head", error(503, "SlowDown"))
        self.refuse_for(3, lambda request: request.kind == "get" and bool(request.key), error(503))
        self.assertIn("pinned 12 objects", self.command("warm --pin ckpt/set/"))

    def test_pin_stays_through_an_outage(self) -> None:
        self.origin.put("set/a", b"a")
        self.start()
        self.on("head", lambda _: error(500))
        self.assertIn("the pin stays", self.command("warm --pin ckpt/set/", succeeds=False))
        self.assertIn("retrying", self.command("pin ls"))
        self.rules.clear()
        until(lambda: self.command("pin ls").strip().endswith("cached"), "the pin is complete")

    def test_each_request_of_a_large_copy_is_repeated(self) -> None:
        size = 6 << 30
        described = {"etag": LIKE_MD5, "last-modified": MONDAY, "content-length": str(size)}
        self.start()
        self.on("head", lambda _: (200, described, b""), "huge")
        for kind, reply in [
            ("create", error(503, "SlowDown")),
            ("copy", error(503, "SlowDown")),
            ("copy", error(200, "SlowDown")),
            ("copy", (429, {"retry-after": "1"}, b"")),
            ("complete", error(429, "TooManyRequests")),
        ]:
            self.once(kind, lambda _, reply=reply: reply)
        for kind in "copy", "complete":
            self.on(kind, lambda _: (200, {}, f"<Result><ETag>{LIKE_MD5}</ETag></Result>".encode()))
        self.s3.copy_object(Bucket="ckpt", Key="copy", CopySource="ckpt/huge")
        self.assertEqual([self.kinds("copy").count(kind) for kind in ("create", "copy", "complete")], [2, 24 + 3, 2])


class Mistakes(ScriptedCase):
    def failures(self) -> dict[str, str]:
        return json.loads(self.page("/report")).get("origin_failures", {})

    def test_report_has_the_error_of_an_origin_until_it_works(self) -> None:
        self.origin.put("a", b"a")
        self.start()
        for reply, text in (error(404, "NoSuchBucket"), "bucket does not exist"), (error(403), "denied"):
            self.rules[:] = [lambda _, reply=reply: reply]
            with self.fails("AccessDenied"):
                self.get("a")
            self.assertIn(text, self.failures()["ckpt/*"])
            self.assertIn(text, self.page("/"))
        self.rules.clear()
        self.assertEqual((self.get("a"), self.failures()), (b"a", {}))
        # Now a refusal is about its key.
        self.rules.append(lambda _: error(403))
        with self.fails("AccessDenied"):
            self.get("b")
        self.assertEqual(self.failures(), {})

    def test_missing_bucket_is_reported_at_the_start_and_its_backlog_outlasts_a_restart(self) -> None:
        self.minio.s3.delete_bucket(Bucket=self.origin.bucket)
        self.start()
        until(lambda: "bucket does not exist" in self.failures().get("ckpt/*", ""), "the report has the origin")
        until(lambda: "origin_check_failed" in self.log.read_text(), "the log has the origin")
        self.put("a")
        self.restart()
        self.assertEqual(self.get("a"), b"small")
        self.minio.s3.create_bucket(Bucket=self.origin.bucket)
        until(lambda: not self.failures() and self.origin.objects() == {"a": b"small"}, "the origin works")

    def test_declared_pin_does_not_fail_before_the_nodes_have_started(self) -> None:
        self.origin.put("a", b"a")
        self.hosts = "aaaaaa"
        self.flags = "--preload-pinned ckpt/a"
        with mock.patch.dict(VARIABLES, INFINICACHE_LOG="info,infinicache_proxy::pins=debug"):
            self.start_proxy(f"ckpt={self.origin.url}")

        def source() -> dict:
            return json.loads(self.page("/report"))["preload"][0]

        until(lambda: "cannot update the list of pins" in self.log.read_text(), "an attempt has failed")
        self.assertIsNone(source()["failure"])
        self.start_nodes(len(self.hosts))
        until(lambda: source()["complete"], "the pin is complete")
