"""Objects after their flush or write through. The pool holds about 60 MiB."""

import json
import os
import re

from mirrors.clients import fetch
from mirrors.system import LOCAL, MIB, until

from .case import Case

THROUGH = {"Metadata": {"infinicache-write": "through"}}
SHARD = os.urandom(4 * MIB)
LARGE = os.urandom(20 * MIB + 3)
# Every read finds the time to live over.
EXPIRED = ",survive=nodes,ttl=1ms"


def metric(page: str, name: str) -> float:
    values = re.findall(rf"^infinicache_{name}\S* (\S+)$", page, re.MULTILINE)
    assert values, name
    return sum(map(float, values))


class WrittenCase(Case):
    def save(self, key: str, body: bytes = SHARD) -> str:
        etag = self.put(key, body)
        self.command("flush ckpt")
        return etag

    def upload(self, key: str, body: bytes, **options: object) -> None:
        """Uploads parts that do not end where pages do."""
        target = {"Bucket": "ckpt", "Key": key}
        target["UploadId"] = self.s3.create_multipart_upload(**target, **options)["UploadId"]
        size = 5 * MIB + 1
        parts = []
        for number, start in enumerate(range(0, len(body), size), 1):
            part = self.s3.upload_part(**target, PartNumber=number, Body=body[start : start + size])
            parts.append({"PartNumber": number, "ETag": part["ETag"]})
        self.s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})

    def received(self) -> float:
        """Returns the bytes that all nodes have received."""
        pages = [fetch(f"http://{LOCAL}:{self.port + 10 + node}", "/metrics") for node in range(len(self.nodes))]
        return sum(metric(page.body.decode(), "node_received_bytes_total") for page in pages)

    def assert_reads(self, objects: dict[str, bytes]) -> None:
        self.assertEqual([key for key, body in objects.items() if self.get(key) != body], [])

    def assert_unavailable(self, key: str) -> None:
        with self.fails("503"):
            self.head(key)


class Reads(WrittenCase):
    def test_outage_and_failover_leave_them_readable(self) -> None:
        self.start(",survive=nodes,ttl=2s,backlog=24MiB")
        objects = {"empty": b"", "small": b"small", "large": LARGE}
        etags = {key: self.save(key, body) for key, body in objects.items()}
        objects["through"] = SHARD
        etags["through"] = self.put("through", SHARD, **THROUGH)
        self.origin.put("foreign", b"foreign")
        self.get("foreign")
        self.origin.fault = "down"
        until(lambda: self.redis("EXISTS ckpt/foreign").strip() == "0", "the time to live is over")
        self.assert_reads(objects)
        self.assert_unavailable("foreign")
        self.restart(nodes=1)
        self.assert_reads(objects)
        self.assertEqual({key: self.head(key)["ETag"] for key in objects}, etags)

    def test_replaced_or_deleted_object_is_not_served_in_an_outage(self) -> None:
        self.start(EXPIRED)
        for key in "replaced", "deleted", "kept":
            self.save(key, b"old")
        self.origin.put("replaced", b"new")
        self.minio.s3.delete_object(Bucket=self.origin.bucket, Key="deleted")
        self.assert_reads({"replaced": b"new", "kept": b"old"})
        with self.fails("404"):
            self.head("deleted")
        self.origin.fault = "revoked"
        with self.fails("403"):
            self.head("kept")
        self.origin.fault = "down"
        self.assert_unavailable("replaced")
        self.restart()
        self.assert_unavailable("replaced")
        self.assert_unavailable("deleted")
        self.assert_reads({"kept": b"old"})

    def test_explicit_stale_if_error_wins(self) -> None:
        self.start(EXPIRED + ",stale-if-error=0s")
        self.save("shard")
        self.origin.fault = "down"
        self.assert_unavailable("shard")

    def test_new_metadata_at_the_origin_shows_without_a_download(self) -> None:
        self.start(EXPIRED)
        etag = self.save("small", b"small")
        target = {"Bucket": self.origin.bucket, "Key": "small"}
        self.minio.s3.copy_object(**target, CopySource=target, MetadataDirective="REPLACE", Metadata={"a": "b"})
        head = self.head("small")
        self.assertEqual((head["ETag"], head["Metadata"]), (etag, {"a": "b"}))
        self.assertEqual((self.get("small"), self.origin.downloads), (b"small", 0))


class Memory(WrittenCase):
    signs_payloads = False

    def test_saves_evict_earlier_saves_first(self) -> None:
        self.start(flags="--protect-recent 0s")
        self.s3.put_object(Bucket="scratch", Key="value", Body=SHARD)
        self.origin.put("model", SHARD)
        self.get("model")
        etags = [self.save(f"step-{step}") for step in range(20)]
        self.s3.head_object(Bucket="scratch", Key="value")
        self.assert_reads({"model": SHARD, "step-19": SHARD})
        self.assertEqual(self.origin.downloads, 1)
        self.assertTrue(self.get("step-0", IfMatch=etags[0]) == SHARD)
        self.assertEqual(self.origin.downloads, 2)

    def test_objects_are_evicted_in_part(self) -> None:
        self.start(",survive=nodes,quota=22MiB,backlog=24MiB")
        for write in self.put, self.upload:
            for options in {}, THROUGH:
                with self.subTest(write=write.__name__, options=options):
                    self.redis("FLUSHALL")
                    write("large", LARGE, **options)
                    self.command("flush ckpt")
                    etag = self.head("large")["ETag"]
                    self.save("next")
                    self.assertNotIn('mode="backlog"} 1', self.page("/metrics"))
                    self.restart()
                    self.origin.downloads = 0
                    self.assertTrue(self.get("large", Range=f"bytes={8 * MIB}-") == LARGE[8 * MIB :])
                    self.assertEqual(self.origin.downloads, 0)
                    self.assertTrue(self.get("large", IfMatch=etag) == LARGE)
                    self.assertGreater(self.origin.downloads, 0)

    def test_pin_keeps_what_is_written_or_renamed_into_it(self) -> None:
        self.start(",survive=nodes,quota=18MiB")
        self.save("best/before")
        self.command("warm --pin ckpt/best/")
        self.save("best/after")
        self.put("temporary", SHARD)
        self.s3.copy_object(Bucket="ckpt", Key="best/renamed", CopySource="ckpt/temporary")
        self.s3.delete_object(Bucket="ckpt", Key="temporary")
        for step in range(5):
            self.save(f"step-{step}")
        self.assertEqual(json.loads(self.page("/report"))["kept"]["pinned_bytes"], 3 * len(SHARD))
        self.assert_reads({f"best/{name}": SHARD for name in ("before", "after", "renamed")})
        self.assertEqual(self.origin.downloads, 0)

    def test_bytes_of_a_write_through_reach_the_nodes_once(self) -> None:
        self.start()
        for url in self.origin.url, f"file://{self.sandbox.directory()}":
            self.restart(bucket=f"ckpt={url},write=through")
            for write in self.put, self.upload:
                with self.subTest(url=url, write=write.__name__):
                    before = self.received()
                    write("large", LARGE)
                    self.assert_reads({"large": LARGE})
                    self.assertAlmostEqual((self.received() - before) / len(LARGE), 1.5, delta=0.1)
                    self.assertEqual(metric(self.page("/metrics"), "proxy_origin_read_bytes_total"), 0)

    def test_put_that_outgrows_the_pool_goes_through(self) -> None:
        self.start(",survive=nodes,backlog=30MiB")
        for number in range(11):
            self.s3.put_object(Bucket="scratch", Key=str(number), Body=SHARD)
        self.put("large", LARGE)
        self.assert_origin_has({"large": LARGE})
        self.assertEqual(self.s3.list_objects_v2(Bucket="scratch")["KeyCount"], 11)
