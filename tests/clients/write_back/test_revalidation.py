"""Listings that replace the revalidations of many objects."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError
from mirrors.system import until

from .case import Case

KEYS = [f"table/{number:02}" for number in range(40)]
# A little more than the default of revalidate-after. Waiting longer cannot fail a test.
REVALIDATED = 2.1


class Revalidation(Case):
    def setUp(self) -> None:
        super().setUp()
        for key in KEYS:
            self.origin.put(key, b"old")
        self.start(",ttl=1h")
        self.read_later(KEYS)

    def read_later(self, keys: list[str]) -> list[bytes]:
        time.sleep(REVALIDATED)
        with ThreadPoolExecutor(8) as threads:
            return list(threads.map(self.get, keys))

    def count(self, name: str) -> int:
        return int(re.findall(rf"^infinicache_proxy_read_through_{name}_total (\d+)", self.page("/metrics"), re.M)[0])

    def until_listed(self) -> None:
        def is_listed() -> bool:
            before = self.count("revalidations")
            self.read_later(KEYS)
            return self.count("revalidations") == before

        until(is_listed, "a query needs no single revalidation")

    def test_every_change_shows_in_time(self) -> None:
        self.until_listed()
        self.origin.put(KEYS[1], b"new")
        self.minio.s3.put_object(Bucket=self.origin.bucket, Key=KEYS[2], Body=b"old", ContentType="text/new")
        self.minio.s3.delete_object(Bucket=self.origin.bucket, Key=KEYS[3])
        self.assertEqual(self.read_later(KEYS[:3]), [b"old", b"new", b"old"])
        self.assertEqual(self.head(KEYS[2])["ContentType"], "text/new")
        with self.fails("NoSuchKey"):
            self.get(KEYS[3])

    def test_refused_listings_and_an_outage_fail_no_read(self) -> None:
        self.until_listed()
        self.origin.put(KEYS[0], b"new")
        for self.origin.fault in "unlisted", "down":
            self.assertEqual(self.read_later(KEYS), [b"new"] + [b"old"] * 39)

    def test_a_refusal_is_no_outage(self) -> None:
        self.origin.fault = "revoked"
        time.sleep(REVALIDATED)
        with self.assertRaises(ClientError):
            self.get(KEYS[0])
        self.origin.fault = ""
        self.assertEqual(self.get(KEYS[0]), b"old")

    def test_an_unusable_reply_is_an_outage(self) -> None:
        self.origin.fault = "malformed"
        self.assertEqual(self.read_later(KEYS[:1]), [b"old"])

    def test_sparse_reads_use_a_clients_listing_and_cause_none(self) -> None:
        self.read_later(KEYS[:10])
        self.assertEqual((self.count("revalidations"), self.count("listings")), (10, 0))
        self.s3.list_objects_v2(Bucket="ckpt")
        self.assertEqual(self.count("listed"), len(KEYS))
