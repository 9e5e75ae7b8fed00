"""Tests mirrors in a cache with disk nodes."""

import json
import time

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import MIB, Hub, random_model
from .system import until


class Disks(Case):
    def start_with_disks(self, settings, *flags):
        hub, self.files = Hub(self.sandbox), random_model("on disk", 5 * MIB)
        hub.add("acme/model", self.files)
        self.size = sum(map(len, self.files.values()))
        disks = ["--disks", f"64MiB:{self.sandbox.directory()}", "--keep-free-percent=0"]
        self.start(*mirror_of("huggingface", hub, settings), *disks, *flags)

    def report(self):
        return json.loads(fetch(self.cache.admin, "/report").body)

    def disk_bytes(self):
        return json.loads(self.cache.command("cached", "hf://acme/model", "--json").stdout)["total"]["disk_bytes"]

    def has_memory_nodes(self):
        return any(it["name"].startswith("node") and it["member"] is not None for it in self.report()["nodes"])

    def test_a_pinned_model_moves_to_disk_and_loads_without_memory_nodes(self):
        self.start_with_disks("", "--demote-after", "2s", "--idle-window", "3s", "--pin-interval", "1s")
        self.cache.command("warm", "--pin", "hf://acme/model")
        until(lambda: self.disk_bytes() == self.size and not self.has_memory_nodes(), "the memory nodes to stop")
        self.assertRegex(fetch(self.cache.admin, "/").body.decode(), "acme/model.*on disk")
        fetched = self.report()["collections"][0]["fetched_bytes"]
        self.assert_same(self.snapshot("acme/model"), self.files)
        # The pin is checked meanwhile. Waiting longer cannot fail this.
        time.sleep(3)
        self.assertFalse(self.has_memory_nodes())
        self.assertEqual(self.report()["collections"][0]["fetched_bytes"], fetched)

    def test_a_mirror_takes_a_class(self):
        self.start_with_disks("class=disk")
        self.cache.command("warm", "hf://acme/model")
        until(lambda: self.disk_bytes() == self.size, "the model to be on disk")

    def test_the_settings_of_a_mirror_combine_with_a_policy(self):
        (policies := self.sandbox.directory() / "policies").write_text("* class=disk\n")
        self.start_with_disks("keep-unread=7d,quota=32MiB", "--policy-file", str(policies))
        self.cache.command("warm", "hf://acme/model")
        until(lambda: self.disk_bytes() == self.size, "the model to be on disk")
