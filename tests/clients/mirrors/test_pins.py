"""Tests pins, quotas and usage figures of mirrors."""

import json
import re

from .cache import mirror_of
from .clients import bearer, fetch
from .hub import MIB, Hub, random_model
from .images import Image
from .registry import Registry
from .system import LOCAL, until
from .test_own_credentials import OwnCredentials


class Pins(OwnCredentials):
    def command(self, *arguments, check=True):
        return self.sandbox.run([self.cache.binary, *arguments, "--server", f"{LOCAL}:{self.cache.port}"], check=check)

    def report(self):
        return json.loads(fetch(self.cache.admin, "/report").body)

    def pinned(self):
        return self.report().get("kept", {}).get("pinned_bytes", 0)

    def test_a_private_model_is_pinned_with_the_mirrors_credentials_and_stays_private(self):
        hub, files = Hub(self.sandbox), random_model("pinned", 5 * MIB)
        repository = hub.add("acme/private", files, access="private", readers=["mirror", "alice"])
        hub.add("acme/secret", files, access="private", readers=["alice"])
        hub.add("acme/other", random_model("other", 20 * MIB))
        settings = self.credentials_file(hub.token("mirror")) + ",quota=12MiB"
        self.start(*mirror_of("huggingface", hub, settings), "--pin-interval", "1s").wake()
        self.assertIn(f"pinned {len(files)} objects", self.command("warm", "--pin", "hf://acme/private").stdout)
        size = sum(map(len, files.values()))
        self.assertEqual(self.pinned(), size)
        self.assertNotEqual(self.command("warm", "--pin", "hf://acme/secret", check=False).returncode, 0)
        refused = self.command("warm", "--pin", "hf://acme/other", check=False)
        self.assertEqual(refused.returncode, 5, refused.stdout)
        self.assertIn("quota", refused.stdout)

        self.snapshot("acme/other")
        for name, content in files.items():
            target = f"/acme/private/resolve/main/{name}"
            self.assertEqual(fetch(self.cache.url, target).status, 401)
            reply = fetch(self.cache.url, target, headers=bearer(hub.token("alice")))
            self.assertEqual((reply.body == content, reply.headers["x-cache"]), (True, "HIT"))
        until(lambda: size <= self.report()["collections"][0]["stored_bytes"] <= 12 * MIB, "the quota to hold")
        self.assertGreaterEqual(self.report()["collections"][0]["fetched_bytes"], size + 20 * MIB)
        until(lambda: self.report()["collections"][0]["hit_bytes"] >= size, "the hits to be counted")

        newer = random_model("newer", 3 * MIB)
        repository.commit(newer)
        until(lambda: self.pinned() == sum(map(len, newer.values())), "the pin to follow its branch")

    def test_small_files_are_refused_with_the_capacity_that_holds_them(self):
        directory = self.sandbox.directory()
        count, size = 600, 30_000
        for number in range(count):
            (directory / str(number)).write_bytes(bytes(size))
        bucket = f"--bucket=set=file://{directory}"
        pool = "--nodes 6 --data 4 --parity 2 --capacity"
        self.start(bucket, pool=f"{pool} {count * size}")
        refused = self.command("warm", "--pin", "set/", check=False)
        self.assertEqual(refused.returncode, 5, refused.stdout)
        advised = re.search(r"small files.* to at least (\w+)", refused.stdout)[1]
        self.start(bucket, pool=f"{pool} {advised}")
        self.command("warm", "--pin", "set/")
        self.assertEqual(self.pinned(), count * size)

    def test_an_image_is_pinned_and_unpinned(self):
        registry = Registry(self.sandbox)
        registry.push("team/app", Image("pinned", [2 * MIB, 10]))
        self.start(*mirror_of("oci", registry, "namespace=r.test")).wake()
        self.assertIn("pinned 3 objects", self.command("warm", "--pin", "oci://r.test/team/app").stdout)
        self.assertGreater(self.pinned(), 2 * MIB)
        self.assertRegex(self.command("pin", "ls").stdout, r"oci://r.test/team/app +3 .* cached")
        self.command("pin", "rm", "oci://r.test/team/app")
        until(lambda: self.pinned() == 0, "the pin to end")
