"""Tests how files get from an upstream into the cache, and from there to clients."""

import io
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

from .cache import IMPATIENT, mirror_of
from .case import Case, together
from .clients import bearer, fetch, hub_client
from .hub import Hub, random_model
from .registry import Registry, basic
from .server import Reply
from .system import MIB, WAIT_TIMEOUT, until

WEIGHTS = "model.safetensors"
TARGET = f"/acme/model/resolve/main/{WEIGHTS}"


class Breaking(io.BytesIO):
    """A body whose connection breaks after its bytes."""

    def read(self, length):
        if piece := super().read(length):
            return piece
        raise ConnectionResetError


class Fetching(Case):
    def setUp(self):
        super().setUp()
        self.hub, self.files = Hub(self.sandbox), random_model("fetched", 26 * MIB)
        self.content = self.files[WEIGHTS]
        self.repository = self.hub.add("acme/model", self.files)

    def mirror(self, *flags):
        return self.start(*mirror_of("huggingface", self.hub), *flags).wake()

    def get(self, target=TARGET, headers={}, url=None):
        self.assert_same(fetch(url or self.cache.url, target, headers).body, self.content)

    def corrupt(self):
        """Changes a byte of each page at the hub, but not the file's hash. Returns the file."""
        file = self.repository.commits[self.repository.refs["main"]][WEIGHTS]
        etag, content = file.etag, bytearray(self.content)
        content[::MIB] = bytes(it ^ 1 for it in content[::MIB])
        file.content, file.etag = bytes(content), etag
        return file

    def test_a_host_that_ignores_ranges_sends_a_file_once(self):
        def answer(request):
            request.headers.pop("range", None)
            return self.hub.downloads.download(request)

        self.hub.downloads.answer = answer
        self.mirror()
        self.assertLessEqual(self.hub.cost(lambda: together(4, lambda _: self.get())), 1.05 * len(self.content))
        self.hub.until_cached(self.get)

    def test_broken_transfers_are_resumed(self):
        def answer(request):
            reply = self.hub.downloads.download(request)
            if len(reply.body) <= MIB:
                return reply
            return Reply(reply.status, {**reply.headers, "Content-Length": len(reply.body)}, Breaking(reply.body[:MIB]))

        self.hub.downloads.answer = answer
        self.mirror()
        self.get()

    def test_a_revoked_token_does_not_fail_others_who_share_its_fetch(self):
        self.repository.access, self.repository.readers = "private", ["alice", "bob"]
        alice, bob = self.hub.token("alice"), self.hub.token("bob")
        is_fetching, has_bob_asked, numbers = threading.Event(), threading.Event(), itertools.count()

        def answer(request):
            if next(numbers):
                return self.hub.downloads.download(request)
            is_fetching.set()
            has_bob_asked.wait(WAIT_TIMEOUT)
            self.hub.revoke(alice)
            return Reply(403)

        self.hub.downloads.answer = answer
        self.mirror()
        with ThreadPoolExecutor() as pool:
            pool.submit(fetch, self.cache.url, TARGET, bearer(alice))
            self.assertTrue(is_fetching.wait(WAIT_TIMEOUT))
            download = pool.submit(self.get, headers=bearer(bob))
            until(lambda: bob in str(self.hub.main.requests), "Bob's permission is checked")
            has_bob_asked.set()
            download.result()

    def test_a_client_waits_for_a_page_that_another_proxy_fetches_slowly(self):
        is_fetching, is_released, numbers = threading.Event(), threading.Event(), itertools.count()

        def answer(request):
            if not next(numbers):
                is_fetching.set()
                is_released.wait(WAIT_TIMEOUT)
            return self.hub.downloads.download(request)

        self.hub.downloads.answer = answer
        leader, (follower,) = self.mirror("--proxies", "2", "--origin-timeout", "100s", *IMPATIENT).roles()
        with ThreadPoolExecutor() as pool:
            first = pool.submit(self.get, url=f"http://{leader['mirror']}")
            self.assertTrue(is_fetching.wait(WAIT_TIMEOUT))
            # The page arrives only after the other proxy has sent a byte without it.
            with hub_client().get_session().stream("GET", f"http://{follower['mirror']}{TARGET}") as response:
                pieces = response.iter_raw()
                start = next(pieces)
                is_released.set()
                self.assert_same(start + b"".join(pieces), self.content)
            first.result()

    def test_a_hubs_client_fails_on_a_corrupt_file_until_it_is_repaired(self):
        file = self.corrupt()
        self.mirror()
        with self.assertRaisesRegex(OSError, "does not match its digest"):
            self.download("acme/model", WEIGHTS)
        file.content = self.content
        self.assert_same(self.download("acme/model", WEIGHTS), self.content)

    def test_a_verified_file_is_checked_again_after_an_eviction(self):
        cache = self.start(*mirror_of("huggingface", self.hub), pool="--nodes 3 --data 2 --parity 1 --memory 32MiB")
        cache.wake().warm("hf://acme/model")
        self.corrupt()
        numbers, keys = itertools.count(), itertools.count()

        def is_cut():
            # More with each attempt, because each read makes the pages recently used.
            for _ in range(next(numbers) * 8):
                cache.redis(b"*3\r\n$3\r\nSET\r\n$8\r\n%08d\r\n$%d\r\n%s" % (next(keys), MIB, bytes(MIB)))
            body = fetch(cache.url, TARGET).body
            self.assertTrue(len(body) < len(self.content) or body == self.content)
            return len(body) < len(self.content)

        until(is_cut, "a page is evicted and fetched again")
        self.assertIn("mirror_digest_mismatch", cache.logged())

    def test_a_resumed_download_of_a_corrupt_file_fails_even_if_its_start_is_not_cached(self):
        self.corrupt()
        self.mirror()
        with self.assert_rejects():
            response = fetch(self.cache.url, TARGET, {"Range": f"bytes={len(self.content) - 10}-"})
        self.assertFalse(response.status == 206 and response.is_complete)

    def test_a_name_of_another_registry_does_not_fall_back_to_docker_hub(self):
        registry = Registry(self.sandbox)
        self.start(*mirror_of("oci", registry, "namespace=docker.io"))
        target, headers = "/v2/other.example/app/manifests/latest", {"Authorization": basic("user:password")}
        before = len(registry.requests())
        self.assertEqual(fetch(self.cache.url, target, headers).status, 404)
        self.assertEqual(len(registry.requests()), before)

    def test_public_repositories_share_a_verified_file(self):
        self.hub.add("acme/copy", self.files)
        self.mirror().warm("hf://acme/model")
        self.assertEqual(self.hub.downloads_during(lambda: self.get(TARGET.replace("model/", "copy/"))), [])

    def test_files_are_served_after_a_failover_while_the_hub_is_down(self):
        leader, (follower,) = self.mirror("--proxies", "2").roles()
        self.cache.warm("hf://acme/model")
        url = f"http://{follower['mirror']}"
        with self.hub.down():
            self.cache.kill_two_nodes_and(leader)
            until(lambda: fetch(url, TARGET).body == self.content, "the new leader serves the file")

    def test_files_are_served_from_the_backing_store_while_the_hub_is_down(self):
        idle = ["--backup-after", "1s", "--park-after", "1s", "--idle-window", "1s", "--hibernate-after", "5s"]
        cache = self.mirror("--store", self.sandbox.directory(), *idle)
        cache.warm("hf://acme/model")
        until(lambda: not cache.proxies(), "the cache hibernates")
        with self.hub.down():
            until(lambda: fetch(cache.url, TARGET).body == self.content, "the file is restored")
