"""Tests that a download that starts after a branch or a tag has moved gets only the new version."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from .cache import mirror_of
from .case import Case, together
from .clients import bearer, fetch, fetch_from_registry
from .hub import Hub
from .images import Image
from .registry import Registry
from .system import WAIT_TIMEOUT, until

NAMES = [f"part-{it}.bin" for it in range(6)]
# The default of `revalidate-after`, and the value of the tests that set it.
DEFAULT, SHORT = 2, 0.2
QUICK = "ttl=1h,auth-ttl=1h,revalidate-after=200ms,origin-timeout=100s"


def version(word):
    return {name: f"{word} {name}".encode() for name in NAMES}


class Versions(Case):
    def setUp(self):
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.repository = self.hub.add("acme/model", version("old"))

    def mirror(self, settings, *flags):
        return self.start(*mirror_of("huggingface", self.hub, settings), *flags).wake()

    def read(self, name, url=None, headers={}):
        return fetch(url or self.cache.url, f"/acme/model/resolve/main/{name}", headers).body

    def test_files_ranges_and_tags_at_several_proxies(self):
        registry = Registry(self.sandbox)
        registry.push("app", Image("old", [10]))
        leader, followers = self.mirror("ttl=1h", "--proxies", "2", *mirror_of("oci", registry, "ttl=1h")).roles()
        urls = [f"http://{it['mirror']}" for it in [leader, *followers]]

        def keep_reading():
            return [(self.read(NAMES[0], it), fetch_from_registry(it, "/v2/app/manifests/latest").body) for it in urls]

        keep_reading()
        self.read(NAMES[1], urls[1])
        self.repository.commit(version("new"))
        image, start = registry.push("app", Image("new", [10])), time.monotonic() + DEFAULT
        while time.monotonic() <= start:
            keep_reading()
            time.sleep(0.1)
        for name in NAMES[1:]:
            parts = [self.read(name, url, {"Range": f"bytes={it}"}) for url, it in zip(urls, ("0-1", "2-"))]
            self.assertEqual(b"".join(parts), version("new")[name])
        self.assertEqual(keep_reading(), [(version("new")[NAMES[0]], image.index)] * 2)

    def test_a_slow_hub_is_waited_for_and_its_late_answer_is_not_shared(self):
        self.mirror(QUICK)
        self.read(NAMES[0])
        time.sleep(SHORT)
        is_answered, is_released, answer = threading.Event(), threading.Event(), self.hub.main.answer

        def delay(request):
            reply = answer(request)
            if not is_answered.is_set():
                is_answered.set()
                is_released.wait(WAIT_TIMEOUT)
            elif request.method == "HEAD" and request.path.endswith(f"main/{NAMES[0]}"):
                # An answer about a commit would be replaced by an older one after 2 s.
                time.sleep(2.5)
            return reply

        self.hub.main.answer = delay
        with ThreadPoolExecutor() as pool:
            early = pool.submit(self.read, NAMES[0])
            self.assertTrue(is_answered.wait(WAIT_TIMEOUT))
            self.repository.commit(version("new"))
            time.sleep(SHORT)
            try:
                self.assertEqual(self.read(NAMES[0]), version("new")[NAMES[0]])
            finally:
                is_released.set()
            early.result()
        with self.hub.down():
            self.assertEqual(self.read(NAMES[0]), version("new")[NAMES[0]])

    def test_one_request_confirms_all_files_of_a_branch(self):
        self.mirror(QUICK.replace("200ms", "3s"))
        self.hub.until_cached(lambda: self.snapshot("acme/model"))
        for headers in ({}, bearer(self.hub.token("alice"))):
            time.sleep(3)
            began = time.monotonic()
            requests = self.hub.requests_during(lambda: together(6, lambda it: self.read(NAMES[it], headers=headers)))
            self.assertIn(len(requests), range(1, 2 + int((time.monotonic() - began) / 3)))

    def test_an_outage_does_not_mix_in_files_of_an_older_commit(self):
        self.mirror("ttl=0s")
        self.hub.until_cached(lambda: [self.read(it) for it in NAMES[:2]])
        self.repository.commit(version("new"))
        self.hub.until_cached(lambda: self.read(NAMES[0]))
        with self.hub.down():
            self.assertEqual(self.read(NAMES[0]), version("new")[NAMES[0]])
            self.assertEqual(fetch(self.cache.url, f"/acme/model/resolve/main/{NAMES[1]}").status, 502)

    def test_never_leaves_a_branch_to_its_ttl(self):
        self.mirror("ttl=1h,auth-ttl=1h,revalidate-after=never")
        until(lambda: not self.hub.requests_during(lambda: self.read(NAMES[0])), "the file is cached")
        self.repository.commit(version("new"))
        time.sleep(DEFAULT + SHORT)
        self.assertEqual(self.read(NAMES[0]), version("old")[NAMES[0]])
