"""Tests the commands that take a directory, while a part of it is unflushed."""

import json

from mirrors.system import MIB, until

from .case import Case

LARGE = bytes(range(256)) * (MIB // 256)


class Directories(Case):
    def setUp(self) -> None:
        super().setUp()
        self.start(hosts="a" * 8, flags="--pin-interval 1s --node-dead-after 15s --recovery-deadline 5s")
        for name in ("uncached", "replaced", "deleted"):
            self.origin.put(f"step/{name}", b"old")
        self.origin.fault = "deny"
        self.put("step/replaced", b"newer")
        self.put("step/new/shard", LARGE)
        self.s3.delete_object(Bucket="ckpt", Key="step/deleted")

    def assert_pinned_by_the_flush(self) -> None:
        self.origin.fault = ""
        self.command("flush ckpt")
        until(
            lambda: json.loads(self.page("/report")).get("kept", {}).get("pinned_bytes") == MIB, "the shard is pinned"
        )
        until(lambda: "retrying" not in self.command("pin ls"), "the pin is complete")

    def test_get_and_warm_see_the_origin_and_the_backlog(self) -> None:
        copy = self.sandbox.directory()
        self.command(f"get --recursive ckpt/step {copy}")
        files = {str(path.relative_to(copy)): path.read_bytes() for path in copy.rglob("*") if path.is_file()}
        self.assertTrue(files == {"uncached": b"old", "replaced": b"newer", "new/shard": LARGE}, list(files))
        self.assertIn("warmed 3 objects", self.command("warm ckpt/step/"))

    def test_get_fails_if_a_file_is_lost(self) -> None:
        self.restart(nodes=3)
        until(lambda: self.backlog()["lost_objects"], "the loss is known")
        output = self.command(f"get --recursive ckpt/step {self.sandbox.directory()}", succeeds=False)
        self.assertIn("was lost before its flush", output)

    def test_unflushed_objects_can_be_pinned(self) -> None:
        self.assertIn("pinned 2 objects", self.command("warm --pin ckpt/step/new/shard ckpt/step/new/"))
        self.assert_pinned_by_the_flush()

    def test_a_pin_is_accepted_during_an_outage(self) -> None:
        self.origin.fault = "down"
        self.assertIn("the pin stays", self.command("warm --pin ckpt/step/new/", succeeds=False))
        self.assert_pinned_by_the_flush()
