"""Tests downloads from upstreams that refuse HEAD, sign their links, lack ranges, throttle or are slow."""

import hashlib
import io
import itertools
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from .cache import IMPATIENT, mirror_of
from .case import Case, together
from .clients import Skopeo, bearer, fetch, fetch_from_registry
from .hub import Hub, random_model
from .images import Image, digest
from .registry import Registry
from .server import Reply
from .system import MIB, WAIT_TIMEOUT

WEIGHTS = "model.safetensors"
TARGET = f"/acme/model/resolve/main/{WEIGHTS}"
ALWAYS_ASKS = "ttl=0s,auth-ttl=0s"


def page(status, headers={}):
    return Reply(status, {"Content-Type": "text/html", **headers}, b"<html>Please come back later")


def intercept(server, change):
    """Replaces each reply of a server with the result of `change` for the request and the original function."""
    answer = server.answer
    server.answer = lambda request: change(request, answer)


def without_length(reply):
    """Returns a reply whose body ends with its connection."""
    body = reply.body if hasattr(reply.body, "read") else io.BytesIO(reply.body)
    headers = {name: value for name, value in reply.headers.items() if name != "Content-Length"}
    return Reply(reply.status, {**headers, "Connection": "close"}, body)


def bind_links(upstream, is_always=False):
    """Makes a link valid only for the Range that it was requested with. With `is_always`, that includes no Range."""

    def sign(request, answer):
        reply = answer(request)
        if reply.headers.get("Location", "").startswith(upstream.downloads.url):
            reply.headers["Location"] += f"&Range={quote(request.headers.get('range', 'none'))}"
        return reply

    def check(request, answer):
        (signed,) = request.query["Range"]
        is_valid = signed == request.headers.get("range", "none") or signed == "none" and not is_always
        return answer(request) if is_valid else Reply(403)

    intercept(upstream.main, sign)
    intercept(upstream.downloads, check)


def gets(server, part):
    return [it for it in server.requests if it.method == "GET" and part in it.path]


class Registries(Case):
    def setUp(self):
        super().setUp()
        self.registry, self.names = Registry(self.sandbox), (f"app{it}" for it in itertools.count())

    def mirror(self, settings="", *flags):
        self.start(*mirror_of("oci", self.registry, settings), *flags).wake()

    def pull(self, sizes=(50_000,), credentials=None, **options):
        """Pulls a new image."""
        name = next(self.names)
        image = self.registry.push(name, Image(name, sizes), **options)
        contents = Skopeo(self.sandbox).pull(f"{self.cache.address}/{name}", credentials=credentials)
        self.assert_same(contents, set(image.contents.values()))
        return name, image

    def test_any_refusal_of_a_head_is_checked_with_a_get(self):
        challenge = {"WWW-Authenticate": f'Bearer realm="{self.registry.auth.url}/token",service="test-registry"'}
        replies = {str(status): Reply(status) for status in (400, 403, 404, 405, 500, 501, 503)}
        replies |= {"length 0": Reply(200), "no length": without_length(Reply(200))}
        # The mirror sends no HEAD for a blob after this one.
        replies["401"] = Reply(401, challenge)
        refused = []

        def refuse(request, answer):
            if request.method != "HEAD":
                return answer(request)
            refused.append(request.path)
            return Reply(reply.status, dict(reply.headers), io.BytesIO() if name == "no length" else b"")

        intercept(self.registry.main, refuse)
        self.mirror()
        for name, reply in replies.items():
            with self.subTest(name):
                refused.clear()
                self.pull()
                self.assertEqual({it.split("/")[3] for it in refused}, {"manifests", "blobs"})

        name, image = self.pull(credentials=self.registry.credentials("alice"), readers=["alice"])
        self.assertEqual(fetch_from_registry(self.cache.url, f"/v2/{name}/blobs/{image.layer}").status, 401)
        self.assertEqual(fetch_from_registry(self.cache.url, f"/v2/app0/blobs/{image.layer}").status, 404)

    def test_links_may_be_signed_for_get_only_and_expire(self):
        def redirect(request, answer):
            if "/blobs/" in request.path:
                request = type(request)("GET", request.target, request.headers, b"")
            return answer(request)

        intercept(self.registry.main, redirect)
        intercept(self.registry.downloads, lambda it, answer: answer(it) if it.method == "GET" else Reply(403))
        self.registry.redirects, self.registry.downloads.link_uses = True, 2
        self.mirror()
        self.pull([25 * MIB])
        self.assertIn("HEAD", [it.method for it in self.registry.downloads.requests])

    def test_a_registry_may_lack_ranges_and_lengths(self):
        def ignore(request, answer):
            request.headers.pop("range", None)
            return answer(request)

        behaviours = {
            "ignores ranges": ignore,
            "refuses ranges": lambda request, answer: Reply(416) if "range" in request.headers else answer(request),
            "states no length": lambda request, answer: without_length(ignore(request, answer)),
        }

        def change(request, answer):
            if "/blobs/" not in request.path:
                return answer(request)
            return Reply(405) if request.method == "HEAD" else behaviour(request, answer)

        intercept(self.registry.main, change)
        self.mirror()
        for name, behaviour in behaviours.items():
            with self.subTest(name):
                repository, image = self.pull([9 * MIB])
                target = f"/v2/{repository}/blobs/{image.layer}"
                response = fetch_from_registry(self.cache.url, target, headers={"Range": "bytes=-9"})
                self.assertEqual(response.body, image.blobs[image.layer][-9:])

    def test_a_maintenance_or_error_page_replaces_nothing(self):
        self.mirror(ALWAYS_ASKS)
        name, image = self.pull()
        expected = {f"blobs/{image.layer}": image.blobs[image.layer]}
        expected |= {f"manifests/{it}": image.index for it in ("latest", image.digest)}
        expected["tags/list"] = fetch_from_registry(self.cache.url, f"/v2/{name}/tags/list").body

        def read():
            for path, content in expected.items():
                self.assert_same(fetch_from_registry(self.cache.url, f"/v2/{name}/{path}").body, content)

        self.registry.until_cached(read)
        self.registry.intercept = lambda _: page(200)
        read()
        self.assertEqual(fetch_from_registry(self.cache.url, f"/v2/{name}/manifests/other").status, 502)

        self.registry.intercept = lambda _: page(404)
        self.assertEqual(fetch_from_registry(self.cache.url, f"/v2/{name}/manifests/latest").status, 404)
        self.registry.intercept, self.registry.auth.answer = lambda _: None, lambda _: page(404)
        self.registry.expire_tokens()
        read()

    def test_a_tag_is_resolved_again_if_its_manifest_is_not_found(self):
        target = "/v2/app/manifests/latest"
        self.registry.push("app", Image("old", [10]))
        self.mirror("ttl=1h,revalidate-after=never")
        self.assertEqual(fetch_from_registry(self.cache.url, target, method="HEAD").status, 200)
        image = self.registry.push("app", Image("new", [10]))
        self.registry.intercept = lambda it: "/manifests/sha256" in it.path and Reply(404)
        self.assert_same(fetch_from_registry(self.cache.url, target).body, image.index)

    def test_a_registry_may_challenge_only_at_its_root(self):
        def hide(request, answer):
            reply = answer(request)
            return Reply(status) if reply.status == 401 and request.path != "/v2/" else reply

        intercept(self.registry.main, hide)
        self.mirror()
        for status in (401, 403, 404):
            with self.subTest(status):
                self.pull()
                name, image = self.pull(credentials=self.registry.credentials("alice"), readers=["alice"])
                self.assertEqual(fetch_from_registry(self.cache.url, f"/v2/{name}/blobs/{image.layer}").status, status)

    def test_a_download_host_may_redirect_often_and_state_no_total(self):
        def download(request, answer):
            if request.target.count("&hop") < 9:
                return Reply(302, {"Location": f"{request.target}&hop"})
            reply = answer(request)
            if reply.status == 206:
                reply.headers["Content-Range"] = re.sub(r"/\d+", "/*", reply.headers["Content-Range"])
            return reply

        self.registry.redirects = True
        intercept(self.registry.downloads, download)
        self.mirror()
        self.pull([9 * MIB])

    def test_a_blob_may_be_empty(self):
        image = Image("empty", [10])
        image.blobs[digest(b"")] = b""
        self.registry.push("app", image)
        self.mirror()
        response = fetch_from_registry(self.cache.url, f"/v2/app/blobs/{digest(b'')}")
        self.assertEqual((response.status, response.body, response.is_complete), (200, b"", True))

    def test_one_link_serves_all_pages_of_a_layer(self):
        self.registry.redirects = True
        bind_links(self.registry)
        self.mirror()
        _, image = self.pull([49 * MIB])
        self.assertEqual({it.status for it in self.registry.downloads.requests}, {200, 206})
        self.assertLess(len(gets(self.registry.main, image.layer)), 7)

    def test_a_registry_that_has_its_blobs_is_asked_only_for_ranges(self):
        self.mirror()
        _, image = self.pull([17 * MIB])
        self.assertEqual({it.status for it in gets(self.registry.main, image.layer)}, {206})

    def test_the_wait_for_a_blob_follows_origin_timeout(self):
        """The delay exceeds what the default allows."""

        def delay(request, answer):
            if request.method == "GET" and "/blobs/" in request.path:
                time.sleep(max(0, ready_at - time.monotonic()))
            return answer(request)

        image = self.registry.push("app", Image("slow", [10]))
        intercept(self.registry.main, delay)
        self.mirror("origin-timeout=90s", "--mirror-cache-timeout", "1s")
        ready_at = time.monotonic() + 16
        response = fetch_from_registry(self.cache.url, f"/v2/app/blobs/{image.layer}")
        self.assert_same(response.body, image.blobs[image.layer])


class Hubs(Case):
    def setUp(self):
        super().setUp()
        self.hub = Hub(self.sandbox)

    def mirror(self, settings="", *flags):
        self.start(*mirror_of("huggingface", self.hub, settings), *flags).wake()

    def cached_model(self, settings):
        """Returns the weights of a small model, once they are cached."""
        self.hub.add("acme/model", files := random_model("cached", 1000))
        self.mirror(settings)
        self.hub.until_cached(lambda: fetch(self.cache.url, TARGET))
        return files[WEIGHTS]

    def test_only_a_refusal_that_may_be_the_hubs_own_withdraws_a_file(self):
        self.cached_model(ALWAYS_ASKS)
        # Each has the status during the refusal, and the one during an outage after it.
        for refusal, statuses in [
            (page(404), [404, 200]),
            (page(401), [401, 502]),
            (page(403), [403, 502]),
            (page(404, {"X-Error-Code": "RepoNotFound"}), [404, 502]),
            (page(403, {"X-Error-Code": "GatedRepo", "Retry-After": 1}), [403, 502]),
            (page(403, {"Retry-After": 1}), [200, 200]),
        ]:
            with self.subTest(refusal):
                self.hub.intercept = lambda _: None
                self.assertEqual(fetch(self.cache.url, TARGET).status, 200)
                self.hub.intercept = lambda _, refusal=refusal: refusal
                during = fetch(self.cache.url, TARGET).status
                with self.hub.down("503"):
                    self.assertEqual([during, fetch(self.cache.url, TARGET).status], statuses)

    def test_a_cached_file_does_not_wait_for_a_long_timeout(self):
        content = self.cached_model(f"{ALWAYS_ASKS},origin-timeout=1h")
        with self.hub.down("silent"):
            self.assert_same(fetch(self.cache.url, TARGET).body, content)

    def test_a_branch_is_resolved_again_if_its_commit_is_deleted(self):
        repository = self.hub.add("acme/model", random_model("old", 1000))
        self.mirror("ttl=1h,revalidate-after=never")
        self.assertEqual(fetch(self.cache.url, TARGET, method="HEAD").status, 200)
        repository.commits.clear()
        self.hub.downloads.links.clear()
        repository.commit(files := random_model("new", 1000))
        self.assert_same(fetch(self.cache.url, TARGET).body, files[WEIGHTS])

    def test_an_etag_may_be_a_plain_sha1(self):
        repository = self.hub.add("acme/model", {"right.json": b"[1]", "wrong.json": b"[2]"})
        for file in repository.commits[repository.refs["main"]].values():
            file.etag = hashlib.sha1(b"[1]").hexdigest()
        self.mirror()
        self.assertEqual(fetch(self.cache.url, "/acme/model/resolve/main/wrong.json").status, 502)
        self.assertEqual(fetch(self.cache.url, "/acme/model/resolve/main/right.json").body, b"[1]")

    def test_clients_share_a_download_whose_first_byte_is_late(self):
        self.hub.add("acme/model", files := random_model("late", MIB))
        intercept(self.hub.downloads, lambda it, answer: time.sleep(5) or answer(it))
        self.mirror("origin-timeout=100s", *IMPATIENT)
        self.assert_same(set(together(8, lambda _: fetch(self.cache.url, TARGET).body)), {files[WEIGHTS]})
        self.assertLess(len(self.hub.downloads.requests), 8)

    def test_one_link_serves_all_pages_of_a_file(self):
        bind_links(self.hub)
        self.mirror()
        self.hub.add("acme/model", files := random_model("pages", 49 * MIB))
        self.assert_same(self.download("acme/model", WEIGHTS), files[WEIGHTS])
        # The link is that of the HEAD.
        self.assertEqual(gets(self.hub.main, "/resolve/"), [])
        self.assertEqual({it.status for it in self.hub.downloads.requests}, {206})

    def test_a_link_may_serve_no_other_range_than_its_own(self):
        bind_links(self.hub, is_always=True)
        self.hub.add("acme/model", files := random_model("bound", 25 * MIB))
        self.mirror()
        self.assert_same(fetch(self.cache.url, TARGET).body, files[WEIGHTS])

    def test_a_hub_may_serve_some_large_files_itself(self):
        files = random_model("itself", 17 * MIB)
        files["table.csv"] = files[WEIGHTS][::-1]
        self.hub.add("acme/model", files)
        self.mirror()
        for name in (WEIGHTS, "table.csv"):
            self.assert_same(self.download("acme/model", name), files[name])
        statuses = [it.status for it in gets(self.hub.main, "/api/resolve-cache/")]
        self.assertEqual(statuses.count(206), 3)
        self.assertLessEqual(statuses.count(200), 2)

    def test_a_download_follows_no_redirect_to_a_repository_that_is_not_allowed(self):
        def rename(request, answer):
            if request.method == "GET" and request.path.startswith("/acme/model/"):
                return Reply(307, {"Location": request.target.replace("/acme/", "/other/")})
            return answer(request)

        repository = self.hub.add("acme/model", random_model("renamed"))
        self.hub.repositories["model", "other/model"] = repository
        intercept(self.hub.main, rename)
        self.mirror("allow=acme/*")
        self.assertEqual(fetch(self.cache.url, TARGET, method="HEAD").status, 200)
        # The download needs a new link.
        self.hub.downloads.links.clear()
        self.assertEqual(fetch(self.cache.url, TARGET).status, 403)
        self.assertEqual(gets(self.hub.main, "/other/"), [])


class Limits(Case):
    """The download host limits Alice's links after her first page."""

    def setUp(self):
        super().setUp()
        self.hub, files = Hub(self.sandbox), random_model("limited", 25 * MIB)
        # The link to a public file would belong to nobody.
        self.hub.add("acme/model", files, access="gated", readers=["alice", "bob"])
        self.content, self.alice, self.bob = files[WEIGHTS], self.hub.token("alice"), self.hub.token("bob")
        self.is_limited, self.waits = threading.Event(), itertools.repeat(300)

        def sign(request, answer):
            reply = answer(request)
            if self.alice in request.headers.get("authorization", "") and reply.status == 302:
                reply.headers["Location"] += "&User=alice"
            return reply

        def limit(request, answer):
            is_later = not request.headers["range"].startswith("bytes=0-")
            if "User" in request.query and is_later and (wait := next(self.waits, None)):
                self.is_limited.set()
                return Reply(429, {"Retry-After": wait})
            return answer(request)

        intercept(self.hub.main, sign)
        intercept(self.hub.downloads, limit)
        self.start(*mirror_of("huggingface", self.hub)).wake()

    def get(self, token, headers={}):
        return fetch(self.cache.url, TARGET, bearer(token) | headers)

    def test_a_client_learns_how_long_to_wait_and_still_gets_cached_bytes(self):
        response = self.get(self.alice, {"Range": "bytes=-9"})
        self.assertEqual(response.status, 429)
        self.assertIn(int(response.headers["Retry-After"]), range(300 - WAIT_TIMEOUT, 301))
        self.assert_same(self.get(self.bob).body, self.content)
        self.assert_same(self.get(self.alice).body, self.content)

    def test_a_download_that_has_begun_waits_and_holds_up_nobody(self):
        with ThreadPoolExecutor() as pool:
            has_begun = threading.Event()
            limited = pool.submit(fetch, self.cache.url, TARGET, bearer(self.alice), midway=has_begun.set)
            self.assertTrue(self.is_limited.wait(WAIT_TIMEOUT) and has_begun.wait(WAIT_TIMEOUT))
            self.assert_same(self.get(self.bob).body, self.content)
            # It continues with the pages that Bob has fetched.
            self.assert_same(limited.result().body, self.content)

    def test_a_download_continues_after_its_limit(self):
        self.waits = iter([4])
        self.assert_same(self.get(self.alice).body, self.content)
        self.assertTrue(self.is_limited.is_set())
