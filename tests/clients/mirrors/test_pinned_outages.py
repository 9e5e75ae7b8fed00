"""Tests that pinned content loads while its origin or hub is down."""

import contextlib
import threading
import time

from .cache import Cache, mirror_of
from .case import Case, together
from .clients import bearer, fetch, take_files
from .hub import MIB, Hub, error, random_model
from .images import Image
from .registry import Registry
from .server import Reply
from .system import LOCAL, until

# Every read finds the time to live over, as it does late in an outage.
EXPIRED = ",ttl=1ms"
# Only the tests decide what the cache learns about a change.
ONE_ROUND = "--pin-interval=1h"
KEYS = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
    "AWS_REGION": "us-east-1",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def model(seed):
    return random_model(seed, 100_000) | {"code/__init__.py": b"", "code/model.py": seed.encode()}


class Outages(Case):
    def command(self, *words, check=True, cache=None):
        cache = cache or self.cache
        return self.sandbox.run([cache.binary, *words, "--server", f"{LOCAL}:{cache.port}"], check=check)

    def load(self, name):
        target = self.sandbox.directory() / "model"
        self.command("get", "-r", name, target)
        files = take_files(target)
        del files[".infinicache.json"]
        return files

    def status(self, target, **options):
        return fetch(self.cache.s3, target, **options).status

    def write(self, directory, files):
        for name, content in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(content)

    @contextlib.contextmanager
    def unmounted(self, directory):
        gone = directory.rename(directory.with_suffix(".gone"))
        yield
        gone.rename(directory)


class Buckets(Outages):
    def test_a_model_in_s3_loads(self):
        files, source = model("s3"), self.sandbox.directory()
        self.write(source, files)
        store = Cache(self.sandbox, ["--bucket=store"])
        self.command("put", "s3://store/llama", source, cache=store)
        self.start(f"--bucket=models=s3://store,origin-endpoint={store.s3}{EXPIRED}", **KEYS).wake()
        self.command("warm", "--pin", "models/llama/")
        store.process.terminate()
        store.process.wait(60)
        self.assert_same(self.load("s3://models/llama"), files)

    def test_only_pins_without_a_setting_outlast_their_directory(self):
        files, origin = model("directory"), self.sandbox.directory()
        for name in ("pinned", "warmed", "partly"):
            self.write(origin / name, files)
        buckets = [f"--bucket=models=file://{origin}", f"--bucket=strict=file://{origin},stale-if-error=0s"]
        self.start(*(it + EXPIRED for it in buckets), "--preload-pinned=models/pinned/").wake()
        self.command("warm", "--pin", "strict/pinned/", "models/partly/model")
        self.command("warm", "models/warmed/")
        until(lambda: "cached (declared)" in self.command("pin", "ls").stdout, "the declared pin is complete")
        with self.unmounted(origin):
            self.assert_same(self.load("s3://models/pinned"), files)
            expected = {
                "/models/pinned/code/__init__.py": 200,
                "/models/pinned/absent.json": 404,
                "/models/pinned": 404,
                "/models?list-type=2&prefix=pinned/&delimiter=/": 200,
                "/models/partly/model.safetensors": 200,
                "/models?list-type=2&prefix=partly/": 503,
                "/models/warmed/config.json": 503,
                "/models?list-type=2&prefix=warmed/": 503,
                "/strict/pinned/config.json": 503,
                "/strict?list-type=2&prefix=pinned/": 503,
            }
            actual = together(len(expected), lambda index: self.status(list(expected)[index]))
            self.assertEqual(dict(zip(expected, actual, strict=True)), expected)

    def test_a_listing_has_one_version_or_fails(self):
        origin, newer = self.sandbox.directory(), model("the second")
        for name in ("unseen", "mixed", "loaded", "grown"):
            self.write(origin / name, model("first"))
        self.start(f"--bucket=models=file://{origin}{EXPIRED}", ONE_ROUND).wake()
        self.command("warm", "--pin", "models/")
        for name in ("unseen", "mixed", "loaded"):
            self.write(origin / name, newer)
        self.write(origin / "grown", {"second.safetensors": b"never read"})
        self.assertEqual(fetch(self.cache.s3, "/models/mixed/code/model.py").body, newer["code/model.py"])
        self.assertEqual(self.status("/models?list-type=2&prefix=grown/"), 200)
        self.assert_same(self.load("s3://models/loaded"), newer)
        with self.unmounted(origin):
            self.assert_same(self.load("s3://models/unseen"), model("first"))
            self.assert_same(self.load("s3://models/loaded"), newer)
            queries = ["mixed/", "mixed/&delimiter=/", "mixed/&max-keys=1", "grown/"]
            statuses = together(4, lambda index: self.status(f"/models?list-type=2&prefix={queries[index]}"))
            self.assertEqual(statuses, [503] * 4)

    def test_a_hub_may_forbid_the_list_of_branches(self):
        hub, files = Hub(self.sandbox), model("branches")
        hub.add("acme/open", files)
        hub.refs = lambda *_: error(403, None, "This path is not allowed")
        cache = self.start(*mirror_of("huggingface", hub, "auth-ttl=1s"), ONE_ROUND).wake()
        cache.warm("--pin", "hf://acme/open")
        self.assertEqual(fetch(cache.url, "/api/models/acme/open/refs").status, 403)
        time.sleep(1.1)
        with hub.down():
            self.assert_same(self.load("hf://acme/open"), files)

    def test_a_slow_or_refusing_hub_is_not_down(self):
        hub, files, newer = Hub(self.sandbox), model("first"), model("the second")
        repository = hub.add("acme/model", files)
        self.start(hub.bucket("model", "acme/model") + EXPIRED, ONE_ROUND).wake()
        self.command("warm", "--pin", "model/")
        with hub.down():
            self.assert_same(self.load("s3://model/"), files)
        # The outage ends with the hub's reply, not with the request. Only a new version shows that it has arrived.
        between = model("in between")
        repository.commit(between)
        until(lambda: self.read().body == between["config.json"], "the outage has ended")

        repository.commit(newer)
        is_first = threading.Semaphore()
        # Longer than a bucket with `stale-if-error` waits.
        hub.intercept = lambda _: time.sleep(3) if is_first.acquire(blocking=False) else None
        self.assertEqual(self.read().body, newer["config.json"])
        hub.intercept = lambda _: error(403, "GatedRepo", "Access is restricted")
        self.assertEqual((self.read().status, self.status("/model?list-type=2")), (403, 403))
        hub.intercept = lambda _: error(404, "EntryNotFound", "Entry not found")
        self.assertEqual(self.read().status, 404)

    def read(self):
        return fetch(self.cache.s3, "/model/config.json")


class Mirrors(Outages):
    def test_a_pin_recovers_from_a_short_refusal(self):
        hub, files = Hub(self.sandbox), model("refused")
        hub.add("acme/open", files)
        cache = self.start(*mirror_of("huggingface", hub, "auth-ttl=1s"), ONE_ROUND).wake()
        cache.warm("--pin", "hf://acme/open")
        time.sleep(1.1)
        hub.intercept = lambda _: error(403, None, "Try again later")
        self.assertEqual(fetch(cache.url, "/acme/open/resolve/main/config.json").status, 403)
        hub.intercept = lambda _: None
        # A repeated request starts the pin's next round.
        cache.warm("--pin", "hf://acme/open")
        time.sleep(1.1)
        with hub.down():
            self.assert_same(self.load("hf://acme/open"), files)

    def test_a_registry_may_forbid_the_list_of_tags(self):
        registry = Registry(self.sandbox)
        image = registry.push("team/app", Image("tags", [10]))
        registry.intercept = lambda request: request.path.endswith("/tags/list") and Reply(403)
        cache = self.start(*mirror_of("oci", registry, "auth-ttl=1s"), ONE_ROUND).wake()
        cache.warm("--pin", "oci://team/app")
        self.assertEqual(fetch(cache.url, "/v2/team/app/tags/list").status, 403)
        time.sleep(1.1)
        with registry.down():
            for digest, content in image.blobs.items():
                self.assertEqual(fetch(cache.url, f"/v2/team/app/blobs/{digest}").body, content)

    def test_metadata_outlasts_a_full_pool_and_a_policy(self):
        hub, files = Hub(self.sandbox), model("pinned")
        for name in ("whole", "pattern"):
            hub.add(f"acme/{name}", files)
        hub.add("acme/gated", files, access="gated", readers=["alice"])
        (self.sandbox.root / "policies").write_text("* ttl=1s\n")
        (self.sandbox.root / "token").write_text(hub.token("alice"))
        mirror = mirror_of("huggingface", hub, "credentials-file=token,auth-ttl=1s")
        pool = "--nodes 3 --data 2 --parity 1 --memory 16MiB"
        cache = self.start(*mirror, "--policy-file=policies", "--bucket=other,ttl=1h", ONE_ROUND, pool=pool).wake()
        cache.warm("--pin", "hf://acme/whole", "hf://acme/pattern/*.safetensors", "hf://acme/gated")
        for number in range(60):
            self.assertEqual(self.status(f"/other/{number}", method="PUT", body=bytes(MIB)), 200)
        self.assertEqual(self.status("/other/0"), 404)
        cache.redis(b"SET later value")
        until(lambda: cache.redis(b"EXISTS later") == b":0\r\n", "the policy has expired a later value")
        with hub.down():
            self.assert_same(self.load("hf://acme/whole"), files)
            weights = {"model.safetensors": files["model.safetensors"]}
            self.assert_same(self.load("hf://acme/pattern/*.safetensors"), weights)
            self.assert_same(self.snapshot("acme/whole"), files)
            reply = fetch(cache.url, "/acme/gated/resolve/main/config.json", headers=bearer(hub.token("alice")))
            self.assertEqual(reply.status, 502)
