"""A full backlog, quota or pool makes a save slower, but does not fail it."""

import io
import os
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from mirrors.system import MIB, WAIT_TIMEOUT

from .case import Case
from .origin import Relay, client

BYTES = random.Random(1).randbytes(25 * MIB)


class Saves(Case):
    def upload(self, key: str, body: bytes) -> None:
        self.s3.upload_fileobj(io.BytesIO(body), "ckpt", key)

    def save_together(self, save: Callable[[str, bytes], Any], objects: dict[str, bytes]) -> None:
        with ThreadPoolExecutor(10) as threads:
            list(threads.map(save, objects, objects.values()))

    def assert_flushes(self, objects: dict[str, bytes]) -> None:
        self.command("flush ckpt")
        self.assert_origin_has(objects)


class Full(Saves):
    signs_payloads = False

    def test_ranks_send_more_than_the_pool_holds(self) -> None:
        self.start()
        puts = {f"put-{rank}": BYTES[rank : 8 * MIB] for rank in range(10)}
        uploads = {f"upload-{rank}": BYTES[rank : 18 * MIB] for rank in range(4)}
        self.save_together(self.put, puts)
        self.save_together(self.upload, uploads)
        self.assert_flushes(puts | uploads)

    def test_upload_exceeds_its_quota(self) -> None:
        self.start(",survive=nodes,backlog=28MiB,quota=10MiB")
        self.upload("a", BYTES)
        self.assert_flushes({"a": BYTES})

    def test_saves_spare_the_only_copies_of_a_neighbour(self) -> None:
        self.start()
        for number in range(16):
            self.s3.put_object(Bucket="scratch", Key=str(number), Body=BYTES[: 4 * MIB])
        before = self.s3.list_objects_v2(Bucket="scratch")["Contents"]
        self.assertGreater(len(before), 12)
        objects = {f"small-{number}": BYTES[number:200_000] for number in range(30)} | {"put": BYTES[: 12 * MIB]}
        self.save_together(self.put, objects)
        self.upload("upload", BYTES[: 12 * MIB])
        self.assert_flushes(objects | {"upload": BYTES[: 12 * MIB]})
        self.assertEqual(self.s3.list_objects_v2(Bucket="scratch")["Contents"], before)

    def test_small_writes_enter_a_full_backlog(self) -> None:
        self.start(",survive=nodes,backlog=4MiB,flush-wait=1s")
        self.origin.fault = "deny"
        self.put("shard", BYTES[: 4 * MIB])
        self.put("commit")
        self.s3.delete_object(Bucket="ckpt", Key="old")
        self.assert_metric("writes_total", 3, ',mode="back"')
        with self.fails("SlowDown"):
            self.put("next", BYTES[:MIB])

    def test_small_objects_count_with_their_parity(self) -> None:
        self.start(",survive=nodes,flush-wait=1s")
        self.origin.fault = "deny"
        with self.fails("SlowDown"):
            for number in range(1000):
                self.put(str(number), BYTES[:30_000])
        # Three copies take twice the memory of the code 4+2.
        self.assertAlmostEqual(self.backlog()["bytes"] / self.backlog()["limit_bytes"], 0.45, delta=0.05)

    def test_condition_considers_a_write_on_its_way_to_the_origin(self) -> None:
        has_arrived = threading.Event()
        is_released = threading.Event()

        class Held(Relay):
            def do_PUT(self) -> None:
                has_arrived.set()
                is_released.wait(WAIT_TIMEOUT)
                self.relay()

        self.origin.RequestHandlerClass = Held
        self.start(",survive=nodes,backlog=1MiB,origin-timeout=60s")
        with ThreadPoolExecutor(1) as threads:
            first = threads.submit(self.put, "lock", BYTES[: 2 * MIB], IfNoneMatch="*")
            try:
                self.assertTrue(has_arrived.wait(WAIT_TIMEOUT))
                with self.fails("ServiceUnavailable"):
                    self.put("lock", IfNoneMatch="*")
            finally:
                is_released.set()
        self.put("lock", IfMatch=first.result())
        self.assert_flushes({"lock": b"small"})

    def test_metadata_that_the_origin_refuses_is_not_acknowledged(self) -> None:
        self.start()
        metadata = {"a": "x" * 2045}
        self.s3.put_object(Bucket="scratch", Key="source", Body=b"a", Metadata=metadata)
        with self.fails("MetadataTooLarge"):
            self.put("put", Metadata=metadata)
        with self.fails("MetadataTooLarge"):
            self.s3.copy_object(Bucket="ckpt", Key="copy", CopySource="scratch/source")
        self.put("fits", Metadata={"a": "x" * 2036})
        self.assert_flushes({"fits": b"small"})


class DirectoryOrigin(Saves):
    signs_payloads = False

    def test_upload_to_a_directory_exceeds_its_quota_and_the_bound(self) -> None:
        files = self.sandbox.directory()
        self.origin.url = f"file://{files}"
        self.start(",survive=nodes,quota=10MiB")
        self.upload("a", BYTES)
        self.assertTrue((files / "a").read_bytes() == BYTES)

    def test_upload_to_a_directory_exceeds_the_pool(self) -> None:
        files = self.sandbox.directory()
        self.origin.url = f"file://{files}"
        self.start()
        # The pool holds 64 MiB.
        huge = BYTES * 3
        self.s3.put_object(Bucket="scratch", Key="neighbour", Body=BYTES)
        self.upload("back", huge)
        self.assert_metric("writes_total", 1, ',mode="backlog"')
        self.assertTrue(self.s3.get_object(Bucket="scratch", Key="neighbour")["Body"].read() == BYTES)
        self.restart(bucket=f"ckpt={self.origin.url},write=through")
        self.upload("through", huge)
        self.assertEqual(sorted(os.listdir(files)), ["back", "through"])
        for key in ("back", "through"):
            self.assertTrue((files / key).read_bytes() == self.get(key) == huge)

    def test_part_files_are_hidden_and_end_with_their_upload(self) -> None:
        files = self.sandbox.directory()
        abandoned = files / ".infinicache-upload-parts/abandoned"
        abandoned.mkdir(parents=True)
        os.utime(abandoned, (0, 0))
        self.origin.url = f"file://{files}"
        self.start(",survive=nodes,quota=1MiB")
        uploads = [{"Bucket": "ckpt", "Key": key} for key in ("aborted", "completed")]
        for upload in uploads:
            upload["UploadId"] = self.s3.create_multipart_upload(**upload)["UploadId"]
            for body in (BYTES[: 6 * MIB], BYTES[1 : 6 * MIB]):
                etag = self.s3.upload_part(**upload, PartNumber=1, Body=body)["ETag"]
        self.assertEqual(len(os.listdir(abandoned.parent)), 3)
        self.assertEqual(self.s3.list_objects_v2(Bucket="ckpt", Delimiter="/")["KeyCount"], 0)
        self.restart()
        self.s3.abort_multipart_upload(**uploads[0])
        self.assertEqual(os.listdir(abandoned.parent), [uploads[1]["UploadId"]])
        self.s3.complete_multipart_upload(**uploads[1], MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
        self.assertEqual(os.listdir(files), ["completed"])
        self.assertTrue((files / "completed").read_bytes() == body)


class SlowFlush(Saves):
    def test_clients_wait_longer_than_their_timeout(self) -> None:
        is_released = threading.Event()

        class Slow(Relay):
            def do_PUT(self) -> None:
                if "/slow-" in self.path:
                    is_released.wait(1)
                self.relay()

        self.origin.RequestHandlerClass = Slow
        self.start(",survive=nodes,backlog=13MiB,flush-wait=12s")
        # These make the flush progress for over a minute, but free next to no room.
        earlier = {f"slow-{number}": b"small" for number in range(90)} | {"shard": BYTES[: 12 * MIB]}
        for key, body in earlier.items():
            self.put(key, body)
        self.s3 = client(self.s3.meta.endpoint_url, connect_timeout=25, read_timeout=25)
        later = dict.fromkeys(["put", "upload", "copy"], earlier["shard"]) | {"huge": BYTES, "tagged": b"small"}
        with ThreadPoolExecutor(5) as threads:
            saves = [
                threads.submit(self.put, "put", later["put"], Metadata={"step": "7"}, IfNoneMatch="*"),
                threads.submit(self.put, "huge", BYTES),
                threads.submit(self.put, "tagged", Tagging="a=b"),
                threads.submit(self.upload, "upload", later["upload"]),
                threads.submit(self.s3.copy_object, Bucket="ckpt", Key="copy", CopySource="ckpt/shard"),
            ]
            # By then a silent gateway would have lost its clients.
            time.sleep(38)
            self.assertNotIn("shard", self.origin.changed)
            is_released.set()
            for save in saves:
                save.result()
        self.assert_flushes(earlier | later)
        self.assertEqual(self.origin.changed[: len(earlier)], list(earlier))
        self.assertEqual(self.origin.get("put")["Metadata"], {"step": "7"})
