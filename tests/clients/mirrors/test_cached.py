"""Tests `cached`, `evict`, `stat` and the status page's list."""

import json

from .cache import NO_RECHECKS, mirror_of
from .case import Case
from .clients import bearer, fetch
from .hub import MIB, Hub, random_model
from .images import Image
from .registry import Registry
from .system import LOCAL, kill, until


def size(files):
    return sum(map(len, files.values()))


class Cached(Case):
    def command(self, line, status=0, server=None, **environment):
        environment = {"INFINICACHE_SERVERS": server or f"{LOCAL}:{self.cache.port}", **environment}
        result = self.sandbox.run([self.cache.binary, *line.split()], check=False, **environment)
        self.assertEqual(result.returncode, status, f"{line}: {result.stdout}")
        return result.stdout

    def json(self, line, **options):
        return json.loads(self.command(f"{line} --json", **options))

    def entries(self, arguments="", **options):
        return {it["name"]: it for it in self.json(f"cached {arguments}", **options)["entries"]}

    def assert_has(self, document, **fields):
        self.assertEqual({name: document[name] for name in fields}, fields, document)

    def page_with(self, text, admin=None):
        """Waits for the page's list to be renewed."""

        def find():
            page = fetch(admin or self.cache.admin, "/").body.decode()
            return text in page and page

        return until(find, f"the page shows {text}")

    def origin(self, files):
        directory = self.sandbox.directory()
        for name, length in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(bytes(length))
        return directory

    def test_a_model_is_listed_and_freed_also_after_a_failover(self):
        hub, files, other = Hub(self.sandbox), random_model("tiny"), random_model("other", MIB)
        hub.add("acme/tiny", files)
        hub.add("acme/tiny-2", other)
        cache = self.start(*mirror_of("huggingface", hub), "--proxies", "2").wake()
        cache.warm("hf://acme/tiny")
        cache.warm("--pin", "hf://acme/tiny-2")
        whole = {"objects": 3, "size": size(files), "cached_bytes": size(files), "pinned_bytes": 0}
        self.assert_has(self.entries()["hf://acme/tiny"], kind="model", **whole)
        self.assertIsNotNone(self.entries()["hf://acme/tiny"]["last_read"])
        self.assert_has(self.json("stat hf://acme/tiny"), **whole)
        self.assertEqual(list(self.entries("hf://ACME/tiny")), [f"hf://acme/tiny/{name}" for name in sorted(files)])
        self.assertRegex(self.command("cached"), r"hf://acme/tiny-2 +3 +1.00 MiB +100% .* pinned")
        leader, (follower,) = cache.roles()
        page = self.page_with("hf://acme/tiny-2", f"http://{leader['admin']}")
        self.assertRegex(page, r"fetched from origins</dt><dd>10\b")
        self.assertEqual(page.count("hit ratio"), 1)
        self.assertNotIn("unknown host", page)

        # The size still includes a file of which nothing is left.
        self.command("evict hf://acme/tiny/*.md")
        rest = size(files) - len(files["README.md"])
        self.assert_has(self.entries()["hf://acme/tiny"], size=size(files), cached_bytes=rest)
        self.assert_has(self.json("stat hf://acme/tiny"), size=size(files), cached_bytes=rest, health="partial")

        kill(leader["pid"])
        until(lambda: b'role="leader"} 1' in fetch(f"http://{follower['admin']}", "/metrics").body, "a new leader")
        cache.roles()
        self.assert_has(self.entries()["hf://acme/tiny"], size=size(files), cached_bytes=rest, last_read=None)
        self.assertIn("`infinicache pin rm hf://acme/tiny-2`", self.command("evict hf://acme/tiny-2", 5))
        self.assertIn("freed 9.00 MiB", self.command("evict hf://acme/tiny@main"))
        self.assert_has(self.entries("hf://")["hf://acme/tiny-2"], cached_bytes=size(other), pinned_bytes=size(other))
        self.assertEqual(list(self.entries("hf://")), ["hf://acme/tiny-2"])
        self.assert_has(self.json("stat hf://acme/tiny"), size=size(files), cached_bytes=0)
        self.command("pin rm hf://acme/tiny-2")
        self.command("evict hf://acme/tiny-2")
        self.assertEqual(self.entries("hf://"), {})
        self.assert_same(self.snapshot("acme/tiny"), files)

    def test_nodes_stop_without_files_and_the_next_download_stores_its_responses_again(self):
        hub, files = Hub(self.sandbox), random_model("tiny", MIB)
        hub.add("acme/tiny", files)
        # The leader's copies of the responses stay fresh, so it does not fetch them again.
        mirror = mirror_of("huggingface", hub, NO_RECHECKS)
        cache = self.start(*mirror, "--proxies", "2", "--min-nodes", "0", "--idle-window", "3s").wake()
        cache.redis(b"DEL wake")
        leader, (follower,) = cache.roles()
        leader_url, follower_url = (f"http://{proxy['mirror']}" for proxy in (leader, follower))

        def report():
            return json.loads(fetch(f"http://{leader['admin']}", "/report").body)

        self.get_directory("hf://acme/tiny", INFINICACHE_MIRROR_URL=leader_url)
        until(lambda: self.json("cached")["total"]["cached_bytes"] == size(files), "all pages are stored")
        self.command("evict hf://acme/tiny")
        until(lambda: all(it["state"] == "asleep" for it in report()["nodes"]), "the nodes stop", interval=0.5)

        self.get_directory("hf://acme/tiny", INFINICACHE_MIRROR_URL=leader_url)
        with hub.down():
            target = self.sandbox.directory() / "model"
            words = ["get", "hf://acme/tiny", target]
            until(
                lambda: cache.command(*words, check=False, INFINICACHE_MIRROR_URL=follower_url).returncode == 0,
                "the follower serves the model",
            )
        self.assertEqual((target / "README.md").read_bytes(), files["README.md"])

    def test_files_count_for_each_model_that_reads_them(self):
        hub, base = Hub(self.sandbox), random_model("base", MIB)
        base |= {f"shard-{number}.bin": b"%d" % number for number in range(20)}
        tuned = base | {"config.json": b"{}"}
        hub.add("acme/base", base)
        hub.add("team/tuned", tuned)
        hub.add("team/gated", base, access="gated", readers=["alice"])
        cache = self.start(*mirror_of("huggingface", hub)).wake()
        cache.warm("hf://acme/base")
        shared = size(tuned) - 2
        until(lambda: self.json("stat hf://team/tuned")["cached_bytes"] == shared, "the base model's files count")
        cache.warm("--pin", "hf://team/tuned")
        self.assert_has(self.json("stat hf://team/tuned"), cached_bytes=size(tuned), pinned_bytes=size(tuned))
        # Of a gated model, only the card is shared.
        gated = self.json("stat hf://team/gated", HF_TOKEN=hub.token("alice"))
        self.assert_has(gated, cached_bytes=len(base["README.md"]))

        hub.add("acme/renamed", base)
        hub.renamed["acme/base"] = "acme/renamed"
        self.assert_has(self.json("stat hf://acme/renamed"), health="cached", pinned_bytes=shared)
        self.assertIn("under that name", self.command("evict hf://acme/renamed"))

    def test_private_content_is_named_only_to_those_whom_its_upstream_allows(self):
        hub, registry = Hub(self.sandbox), Registry(self.sandbox)
        for access in ("gated", "private", "public"):
            hub.add(f"acme/{access}-model", random_model(access, 1000), access=access, readers=["alice"])
        registry.push("team/open", Image("open", [10]))
        registry.push("team/closed", Image("closed", [10]), readers=["alice"])
        mirrors = [*mirror_of("huggingface", hub), *mirror_of("oci", registry, "namespace=r.test")]
        cache = self.start(*mirrors).wake()
        alice, bob = ({"HF_TOKEN": hub.token(name)} for name in ("alice", "bob"))
        cache.warm("hf://acme/gated-model", "hf://acme/private-model", "hf://acme/public-model", **alice)
        cache.warm("oci://r.test/team/open")
        cache.warm("oci://r.test/team/closed", INFINICACHE_REGISTRY_AUTH=registry.credentials("alice"))
        public = {"hf://acme/public-model", "oci://r.test/team/open"}
        for token in ({}, bob):
            self.assertEqual(set(self.entries(**token)) - {""}, public)
            for name in ("hf://acme/gated-model", "hf://acme/gated-model/README.md", "oci://r.test/team/closed"):
                self.assertEqual(self.json(f"cached {name}", **token)["total"]["size"], 0)
        self.assertEqual(set(self.entries(**alice)) - public - {""}, {"hf://acme/gated-model", "hf://acme/private-model"})
        self.assertEqual(self.json("cached", **alice)["total"]["size"], self.json("cached")["total"]["size"])
        self.assertEqual(len(self.entries("hf://acme/private-model", **alice)), 3)
        self.assert_has(self.json("stat hf://acme/gated-model", **alice), health="cached")
        self.assert_has(self.json("stat hf://acme/gated-model", **bob), cached_bytes=0)
        self.assertIn("shows only with HF_TOKEN", self.command("stat hf://acme/gated-model"))
        for headers in ({}, bearer(bob["HF_TOKEN"])):
            reply = fetch(cache.url, "/api/infinicache/cached?name=hf://", headers=headers)
            self.assertEqual((reply.status, json.loads(reply.body)["entries"]), (200, []))
        request = b"""IC.CACHED hf:// '{"scope":{"models":{"path":""}},"with_private":true}'"""
        self.assertRegex(cache.redis(request), b"^-NOPERM")
        self.assertNotRegex(self.page_with("team/open"), "gated-model|private-model|team/closed")
        self.command("evict oci://team/open:latest hf://acme/gated-model")
        self.assertEqual(set(self.entries(**alice)) - {""}, {"hf://acme/public-model", "hf://acme/private-model"})

    def test_only_what_an_origin_has_is_evicted(self):
        models = self.origin({"llama/a": 20 * MIB, "llama/cold": 5, "llama-2/a": MIB, "top": 7})
        # A file is in the way of the flush.
        saved = self.origin({"stuck": 1})
        buckets = [f"models=file://{models}", f"ckpt=file://{saved},write=back,survive=nodes", "jobs"]
        cache = self.start(*(f"--bucket={it}" for it in buckets)).wake()
        cache.warm("models/llama/a", "models/top")
        cache.warm("--pin", "models/llama-2/")
        for target in ("/ckpt/done/a", "/jobs/run/a"):
            self.assertEqual(fetch(cache.s3, target, method="PUT", body=bytes(9 * MIB)).status, 200)
        self.assertEqual(fetch(cache.s3, "/ckpt/read/a", method="PUT", body=bytes(9 * MIB)).status, 200)
        fetch(cache.s3, "/ckpt/read/a", headers={"Range": "bytes=0-0"})
        self.command("flush ckpt")
        self.assertEqual(fetch(cache.s3, "/ckpt/stuck/a", method="PUT", body=bytes(MIB)).status, 200)

        entries = self.entries()
        self.assert_has(entries["models/llama/"], objects=1, size=20 * MIB, cached_bytes=20 * MIB, pinned_bytes=0)
        self.assert_has(entries["models/"], kind="top_level", size=7)
        self.assert_has(entries["models/llama-2/"], pinned_bytes=MIB)
        self.assert_has(entries["ckpt/done/"], objects=1, cached_bytes=9 * MIB, unflushed_bytes=0, last_read=None)
        self.assertIsNotNone(entries["ckpt/read/"]["last_read"])
        self.assert_has(entries["ckpt/stuck/"], objects=1, unflushed_bytes=MIB)
        self.assert_has(entries["jobs/run/"], only_copy_bytes=9 * MIB, last_read=None)
        self.page_with("ckpt/stuck/")
        for name, state in [
            ("models/llama-2/a", "pinned"),
            ("s3://models/llama/a", "evictable"),
            ("infinicache://models/llama/cold", "only at its origin"),
            ("ckpt/done/a", "flushed"),
            ("ckpt/stuck/a", "unflushed"),
        ]:
            self.assertIn(f"state    {state}\n", self.command(f"stat {name}"))
        self.assertNotIn("parked", self.command("stat jobs/run/a"))
        self.assert_has(self.json("stat s3://models/llama"), objects=2, size=20 * MIB + 5, cached_bytes=20 * MIB)
        self.command("stat models/absent", 3)

        self.assertIn("freed 20.00 MiB", self.command("evict s3://models/llama"))
        self.assertIn("`infinicache pin rm models/llama-2/`", self.command("evict models", 5))
        self.assertIn("`infinicache flush ckpt`", self.command("evict ckpt", 5))
        self.assertIn("`infinicache del`", self.command("evict jobs/run", 5))
        self.assertEqual(set(self.entries()) - {""}, {"models/llama-2/", "ckpt/stuck/", "jobs/run/"})
        for target, length in [
            ("/models/llama/a", 20 * MIB),
            ("/ckpt/done/a", 9 * MIB),
            ("/ckpt/stuck/a", MIB),
            ("/jobs/run/a", 9 * MIB),
        ]:
            self.assert_same(fetch(cache.s3, target).body, bytes(length))
        self.assertIsNotNone(self.entries()["jobs/run/"]["last_read"])

    def test_each_caller_sees_and_evicts_only_what_is_its_own(self):
        hub = Hub(self.sandbox)
        hub.add("acme/tiny", random_model("tiny", 1000))
        origin = self.origin({"own-dir/a": 10, "own-dir/hidden": 20, "other-dir/a": 30})
        for name, text in {
            "users": "user default on >pw ~* &* +@all\nuser app on >pw ~one/own-dir/a +@all\n"
            "user reader on >pw %R~* +@all\n",
            "keys": "writer secret-1 one:write two:read\n",
            "pw": "pw",
        }.items():
            (self.sandbox.root / name).write_text(text)
        buckets = [f"--bucket={name}=file://{origin}" for name in ("one", "two", "three")]
        buckets.append(f"--bucket=open=file://{origin},public=true")
        cache = self.start(*mirror_of("huggingface", hub), *buckets, "--acl-file=users", "--s3-keys-file=keys")
        cache.warm("--password-file=pw", "one/", "two/", "three/", "open/other-dir/", "hf://acme/tiny")

        app = "--user=app --password-file=pw"
        self.assert_has(self.json(f"cached {app}")["total"], objects=1, size=10)
        self.assertEqual(list(self.entries(app)), ["one/own-dir/"])
        for line in ("cached hf://", "evict hf://acme/tiny", "evict two"):
            self.command(f"{line} {app}", 5)
        for name in ("one", "hf://acme/tiny"):
            self.command(f"evict {name} --user=reader --password-file=pw", 5)
        self.command("cached", 5)

        key = {"server": cache.s3, "INFINICACHE_ACCESS_KEY_ID": "writer", "INFINICACHE_SECRET_ACCESS_KEY": "secret-1"}
        self.assertEqual({name.split("/")[0] for name in self.entries(**key)}, {"hf:", "one", "two", "open"})
        self.assert_has(self.json("stat s3://two/own-dir/a", **key), cached_bytes=10)
        for line in ("cached three", "stat s3://three/own-dir/a", "evict two", "evict hf://acme/tiny"):
            self.command(line, 5, **key)
        self.command("evict one", **key)
        self.assertEqual(self.json("cached --password-file=pw")["total"]["objects"], 3 + 3 + 1 + 3)

        page = self.page_with("hf://acme/tiny")
        self.assertIn("open/other-dir/", page)
        self.assertNotRegex(page, "own-dir|(two|three)/other-dir")

    def test_a_model_keeps_its_name_in_the_backing_store(self):
        hub, files = Hub(self.sandbox), random_model("tiny", MIB)
        hub.add("acme/tiny", files)
        flags = [*mirror_of("huggingface", hub), "--store", self.sandbox.directory(), "--backup-after", "0s"]
        cache = self.start(*flags).wake()
        cache.warm("hf://acme/tiny")
        cache.process.terminate()
        cache.process.wait(60)
        self.start(*flags)
        self.assert_has(self.entries()["hf://acme/tiny"], cached_bytes=0, parked_bytes=size(files))
        self.assert_same(self.snapshot("acme/tiny"), files)
        self.assert_has(self.entries()["hf://acme/tiny"], objects=3, size=size(files))
        self.command("evict hf://acme/tiny")
        self.assertEqual(self.entries("hf://"), {})
