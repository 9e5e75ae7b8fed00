"""Tests pins, quotas and usage figures of mirrors."""

import json
import re

from .cache import mirror_of
from .clients import bearer, fetch
from .hub import MIB, Hub, random_model
from .images import Image
from .registry import Registry
from .server import json_reply
from .system import LOCAL, ROOT, until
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

    def test_a_pin_does_not_ask_again_about_the_files_of_its_commit(self):
        hub = Hub(self.sandbox)
        hub.add("acme/model", random_model("unchanged", 1000))
        self.start(*mirror_of("huggingface", hub, "auth-ttl=0s,ttl=0s"), "--pin-interval", "1s").wake()
        self.command("warm", "--pin", "hf://acme/model")

        def three_rounds():
            before = len(hub.main.requests)
            until(lambda: sum("/revision/" in it.path for it in hub.main.requests[before:]) >= 3, "the pin is checked")

        self.assertEqual([it.path for it in hub.requests_during(three_rounds) if "resolve" in it.path], [])

    def test_the_users_token_fetches_what_the_mirror_may_not(self):
        hub, files = Hub(self.sandbox), random_model("gated", MIB)
        # The gated model's card is public, and so is read from the pages of this one.
        hub.add("acme/public", {"README.md": files["README.md"]})
        repository = hub.add("acme/gated", files, access="gated", readers=["alice"])
        hub.add("acme/private", files, access="private", readers=["alice"])
        hub.add("acme/large", random_model("large", 13 * MIB), access="private", readers=["alice"])
        alice, bob = hub.token("alice"), hub.token("bob")
        cache = self.start(*mirror_of("huggingface", hub, "quota=12MiB"), "--pin-interval=1s").wake()
        cache.warm("hf://acme/public")
        self.assertIn("your own token", cache.warm("--pin", "hf://acme/private", check=False).stdout)
        self.assertEqual(cache.warm("--pin", "hf://acme/private", check=False, HF_TOKEN=bob).returncode, 3)
        refused = cache.warm("--pin", "hf://acme/large", check=False, HF_TOKEN=alice)
        self.assertEqual((refused.returncode, "quota" in refused.stdout), (5, True), refused.stdout)
        self.assertNotIn("hf://", self.command("pin", "ls").stdout)

        result = cache.warm("--pin", "hf://acme/gated", "hf://acme/private", HF_TOKEN=alice)
        self.assertIn("pinned 6 objects", result.stdout)
        self.assertRegex(self.command("pin", "ls").stdout, r"hf://acme/gated +3 .* cached \(not updated\)")
        self.assertEqual(self.pinned(), 2 * sum(map(len, files.values())))
        self.assertNotIn(alice, cache.logged())
        target = "/acme/gated/resolve/main/model.safetensors"
        self.assertEqual([fetch(cache.url, target, headers=it).status for it in ({}, bearer(bob))], [401, 403])
        self.assertEqual(fetch(cache.url, target, headers=bearer(alice)).headers["x-cache"], "HIT")

        newer = random_model("newer", 2 * MIB)
        repository.commit(newer)
        self.command("pin", "rm", "hf://acme/private")

        def is_updated():
            cache.warm("--pin", "hf://acme/gated", HF_TOKEN=alice)
            return self.pinned() == sum(map(len, newer.values()))

        until(is_updated, "the pin has the new commit")

    def test_a_pin_of_the_users_token_says_when_it_needs_that_again(self):
        hub, files = Hub(self.sandbox), random_model("gated", MIB)
        hub.add("acme/gated", files, access="gated", readers=["alice"])
        alice = hub.token("alice")
        # A restart keeps the list of pins, and loses the files.
        (self.sandbox.root / "policies").write_text("mirror/* backup-after=never\n")
        flags = [*mirror_of("huggingface", hub), "--policy-file=policies", "--store", self.sandbox.directory()]
        self.start(*flags).wake().warm("--pin", "hf://acme/gated", HF_TOKEN=alice)
        self.cache.process.terminate()
        self.cache.process.wait(60)
        cache = self.start(*flags)
        until(lambda: "needs credentials" in self.command("pin", "ls").stdout, "the loss is reported")
        self.assertIn("your own token", cache.warm("--pin", "hf://acme/gated", check=False).stdout)
        cache.warm("--pin", "hf://acme/gated", HF_TOKEN=alice)
        self.assertEqual(self.pinned(), sum(map(len, files.values())))

    def test_the_example_starts_vllm_for_a_gated_model(self):
        hub, programs = Hub(self.sandbox), self.sandbox.directory()
        hub.add("acme/gated", random_model("gated", 1000), access="gated", readers=["alice"])
        cache = self.start(*mirror_of("huggingface", hub)).wake()
        (programs / "infinicache").symlink_to(cache.binary)
        (programs / "vllm").symlink_to("/bin/echo")
        variables = {
            "PATH": f"{programs}:/usr/bin:/bin",
            "INFINICACHE_SERVERS": f"{LOCAL}:{cache.port}",
            "HF_TOKEN": hub.token("alice"),
        }
        result = self.sandbox.run([ROOT / "examples/serve_vllm.sh", "acme/gated"], **variables)
        self.assertIn("serve acme/gated", result.stdout)
        self.assertEqual(self.pinned(), 1000)

    def test_a_rate_limit_is_announced_and_waited_out(self):
        hub = Hub(self.sandbox)
        for name in ("listing", "files", "bucket"):
            hub.add(f"acme/{name}", random_model(name, 1000))
        cache = self.start(*mirror_of("huggingface", hub), hub.bucket("model", "acme/bucket")).wake()
        limited = json_reply({"error": "Too Many Requests"}, 429, {"Retry-After": 1, "RateLimit": '"api";r=0;t=1'})
        for name, route in [("hf://acme/listing", "/api/"), ("hf://acme/files", "/resolve/"), ("model/", "/")]:
            log = self.sandbox.directory() / "log"
            hub.intercept = lambda request, route=route: limited if route in request.path else None
            words = [cache.binary, "warm", "--pin", name, "--server", f"{LOCAL}:{cache.port}"]
            command = self.sandbox.start(words, log)
            until(lambda log=log: "rate limit" in log.read_text(), f"the pin of {name} says that it waits")
            hub.intercept = lambda _: None
            self.assertEqual(command.wait(90), 0, log.read_text())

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
