"""Tests that an upstream's limits, outages and slowness cost only what is not cached."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from .cache import mirror_of
from .case import Case
from .clients import Skopeo, bearer, fetch, fetch_from_registry, hub_client
from .hub import Hub, data_set, random_model
from .images import Image
from .registry import Registry
from .server import Reply
from .system import WAIT_TIMEOUT, until

hf = hub_client()
CONFIG = "/acme/model/resolve/main/config.json"


class HubLimits(Case):
    def setUp(self):
        super().setUp()
        self.hub, self.files = Hub(self.sandbox), random_model("limits", 1000)
        self.hub.add("acme/model", self.files)

    def mirror(self, settings=""):
        return self.start(*mirror_of("huggingface", self.hub, settings)).wake()

    def test_clients_learn_the_wait_and_the_hub_is_not_asked_meanwhile(self):
        url = self.mirror().url
        for target, headers in [
            (CONFIG, {"RateLimit": '"resolvers";r=0;t=300'}),
            ("/api/models", {"Retry-After": 300}),
        ]:
            self.hub.intercept = lambda _: Reply(429, headers)

            def ask():
                for _ in range(3):
                    response = fetch(url, target)
                    wait = hf.utils.parse_ratelimit_headers(response.headers).reset_in_seconds
                    self.assertEqual((response.status, response.headers["Retry-After"]), (429, str(wait)))
                    self.assertTrue(300 - WAIT_TIMEOUT < wait <= 300, wait)

            self.assertEqual(len(self.hub.requests_during(ask)), 1)

    def test_one_clients_limit_stops_neither_others_nor_cached_files(self):
        alice, bob = self.hub.token("alice"), self.hub.token("bob")
        self.hub.add("acme/private", files := random_model("private", 1000), access="private", readers=["alice", "bob"])
        url = self.mirror("ttl=0s,auth-ttl=0s").url
        self.hub.until_cached(lambda: self.snapshot("acme/model"))
        limited = (None, f"Bearer {alice}")
        self.hub.intercept = lambda it: it.headers.get("authorization") in limited and Reply(429, {"Retry-After": 600})
        self.assertEqual(fetch(url, "/acme/private/resolve/main/config.json", bearer(alice)).status, 429)
        self.assert_same(self.snapshot("acme/private", token=bob), files)
        for token in (None, alice):
            self.assert_same(self.snapshot("acme/model", token=token), self.files)

    def test_a_warmed_repository_answers_as_the_hub_would(self):
        commit = self.hub.add("acme/squares", data_set(), kind="dataset").refs["main"]
        cache, options = self.mirror("ttl=0s,auth-ttl=0s"), {"repo_type": "dataset"}
        cache.warm("hf://datasets/acme/squares")

        def load(url):
            api, results = hf.HfApi(endpoint=url), []
            for revision in (None, commit):
                at = {**options, "revision": revision}
                for path, is_recursive in [(None, False), ("data", False), ("data", True), ("data/shards", False)]:
                    entries = api.list_repo_tree("acme/squares", path, recursive=is_recursive, expand=True, **at)
                    results.append([it.path for it in entries])
                with self.assertRaises(hf.errors.RemoteEntryNotFoundError):
                    list(api.list_repo_tree("acme/squares", "dat", **at))
                with self.assertRaises(hf.errors.RemoteEntryNotFoundError) as raised:
                    self.download("acme/squares", "data/absent.json", endpoint=url, **at)
                results.append(raised.exception.response.headers["X-Repo-Commit"])
                entries = api.get_paths_info("acme/squares", ["absent", "data", "data/train.csv"], **at)
                results.append([(it.path, type(it)) for it in entries])
                results.append(api.repo_info("acme/squares", files_metadata=True, **at).sha)
            return [*results, api.list_repo_refs("acme/squares", **options), api.auth_check("acme/squares", **options)]

        expected = load(self.hub.url)
        with self.hub.down():
            self.assertEqual(load(cache.url), expected)
            info = hf.HfApi(endpoint=cache.url).dataset_info("acme/squares", files_metadata=True)
            self.assertEqual(
                {it.rfilename: it.size for it in info.siblings}, {a: len(b) for a, b in data_set().items()}
            )
        self.hub.intercept = lambda _: Reply(429, {"Retry-After": 600})
        self.assertEqual(load(cache.url), expected)

    def test_a_retry_gains_from_a_request_that_is_still_running(self):
        url, is_released = self.mirror("origin-timeout=100s,revalidate-after=100ms").url, threading.Event()
        self.hub.intercept = lambda _: not is_released.wait(WAIT_TIMEOUT)
        with self.assertRaisesRegex(Exception, "timed out"):
            hf.get_session().head(url + CONFIG, timeout=0.5)
        until(lambda: self.hub.requests(), "the hub has the request")

        def requests_in_progress():
            metrics = fetch(self.cache.admin, "/metrics").body.decode()
            (line,) = [it for it in metrics.splitlines() if it.startswith("infinicache_proxy_mirror_active_requests ")]
            return int(line.split()[1])

        until(lambda: requests_in_progress() == 0, "the mirror has seen the client leave")
        with ThreadPoolExecutor() as pool:
            retry = pool.submit(fetch, url, CONFIG, method="HEAD")
            until(lambda: requests_in_progress() == 1, "the retry has arrived")
            is_released.set()
            self.assertEqual(retry.result().status, 200)
        self.assertEqual([it.path for it in self.hub.requests()].count(CONFIG), 1)


class RegistryLimits(Case):
    def test_a_pull_limit_stops_only_new_images(self):
        registry, skopeo = Registry(self.sandbox), Skopeo(self.sandbox)
        image = registry.push("team/app", Image("cached", [10]), readers=["alice"])
        alice = registry.credentials("alice")
        registry.push("team/app", Image("new", [10]), tag="new")
        cache = self.start(*mirror_of("oci", registry, "ttl=0s,auth-ttl=0s")).wake()

        def pull():
            self.assert_same(skopeo.pull(f"{cache.address}/team/app", credentials=alice), set(image.contents.values()))

        def is_pull(request):
            is_alice = registry.tokens.get(request.headers.get("authorization", "").removeprefix("Bearer "), [None])[0]
            return is_alice and request.method == "GET" and "/manifests/" in request.path

        until(lambda: not any(map(is_pull, registry.requests_during(pull))), "the manifests are cached")
        registry.intercept = lambda it: is_pull(it) and Reply(429, {"Retry-After": 600})
        for _ in range(2):
            response = fetch_from_registry(cache.url, "/v2/team/app/manifests/new", alice)
            self.assertEqual(response.status, 429)
            self.assertGreater(int(response.headers["Retry-After"]), 600 - WAIT_TIMEOUT)
        pull()
        self.assertEqual([it.status for it in registry.requests() if is_pull(it)].count(429), 1)

    def test_origin_timeout_allows_for_a_slow_upstream(self):
        registry, hub = Registry(self.sandbox), Hub(self.sandbox)
        registry.push("app", Image("slow", [10]))
        hub.add("acme/model", random_model("slow", 10))
        # Longer than the default timeout.
        slow = ("/v2/app/manifests/latest", "/api/models/acme/model")
        registry.intercept = lambda it: it.path in slow and "authorization" in it.headers and time.sleep(11)
        hub.intercept = lambda it: it.path in slow and time.sleep(11)
        url = self.start(*mirror_of("oci", registry, "origin-timeout=100s"), *mirror_of("huggingface", hub)).url
        with ThreadPoolExecutor() as pool:
            self.assertEqual([it.status for it in pool.map(lambda it: fetch_from_registry(url, it), slow)], [200, 200])
