"""Tests the registry mirror with skopeo and containerd."""

import json

from .cache import mirror_of
from .case import Case, together
from .clients import Containerd, Skopeo, fetch_from_registry
from .images import DOCKER, Image
from .registry import Registry
from .server import OUTAGES, Network, Reply, Server
from .system import MIB, until

PLATFORMS = ("amd64", "arm64")
SMALL = (50_000, 10)


class RegistryMirror(Case):
    def setUp(self):
        super().setUp()
        self.registry, self.skopeo = Registry(self.sandbox), Skopeo(self.sandbox)

    def mirror(self, settings="", *flags):
        return self.start(*mirror_of("oci", self.registry, settings), *flags).wake()

    def get(self, path, **options):
        return fetch_from_registry(self.cache.url, f"/v2/{path}", **options)

    def assert_image(self, contents, image):
        self.assert_same(contents, set(image.contents.values()))

    def direct_requests(self, registry):
        """Returns the requests that clients have sent to a registry themselves."""
        clients = ("containerd", "skopeo", "Go-http-client")
        return [it.target for it in registry.requests() if it.headers.get("user-agent", "").startswith(clients)]

    def test_containerd_pulls_from_several_registries(self):
        other, containerd = Registry(self.sandbox, redirects=True), Containerd(self.sandbox)
        other.downloads.link_uses = 1
        cache = self.mirror("", *mirror_of("oci", other))
        for registry, types in [(self.registry, {}), (other, {"types": DOCKER})]:
            # The names are the same in both registries.
            image = registry.push("library/app", Image(registry.url, architectures=PLATFORMS, **types))
            name = f"{registry.address}/library/app"
            with self.subTest(registry.redirects):
                self.assert_image(containerd.pull(f"{name}:latest", cache.url), image)
                registry.until_cached(
                    lambda: self.assert_image(containerd.pull(f"{name}@{image.digest}", cache.url), image)
                )
                self.assertEqual(self.direct_requests(registry), [])

    def test_registries_conf_selects_a_registry_by_its_namespace(self):
        other = Registry(self.sandbox, redirects=True)
        cache = self.mirror("namespace=first.test", *mirror_of("oci", other, "namespace=second.test"))
        for registry, namespace in [(self.registry, "first.test"), (other, "second.test")]:
            image = registry.push("a/manifests/blobs", Image(namespace, architectures=PLATFORMS))
            for reference in (":latest", f"@{image.digest}"):
                name = f"{registry.address}/a/manifests/blobs{reference}"
                self.assert_image(self.skopeo.pull(name, mirror=f"{cache.address}/{namespace}"), image)
            self.assertEqual(self.direct_requests(registry), [])

    def test_clients_pull_private_images_with_their_credentials(self):
        image = self.registry.push("team/app", Image("private", SMALL), readers=["alice"])
        alice, bob = self.registry.credentials("alice"), self.registry.credentials("bob")
        cache, containerd = self.mirror("auth-ttl=0s"), Containerd(self.sandbox)
        name = f"{self.registry.address}/team/app:latest"
        self.assert_image(containerd.pull(name, cache.url, credentials=alice), image)
        self.registry.expire_tokens()
        self.assert_image(self.skopeo.pull(f"{cache.address}/team/app", credentials=alice), image)
        for credentials in (None, bob, "alice:wrong"):
            result, contents = containerd.try_pull(name, cache.url, credentials)
            self.assertEqual((result.returncode, contents), (1, set()), result.stdout)
            result, directory = self.skopeo.copy(f"{cache.address}/team/app", credentials)
            self.assertEqual((result.returncode, {it.name for it in directory.iterdir()} - {"version"}), (1, set()))
        self.assertEqual(self.direct_requests(self.registry), [])

    def test_manifests_are_unchanged_and_only_tags_are_revalidated(self):
        old = self.registry.push("app", Image("old", SMALL))
        self.mirror("ttl=0s,auth-ttl=1h")

        def check(reference, image):
            for method in ("HEAD", "GET"):
                response = self.get(f"app/manifests/{reference}?ns={self.registry.address}", method=method)
                headers = [response.headers[it] for it in ("Docker-Content-Digest", "Content-Type", "Content-Length")]
                self.assertEqual(headers, [image.digest, image.manifests[image.digest][0], str(len(image.index))])
            self.assertEqual(response.body, image.index)

        check("latest", old)
        new = self.registry.push("app", Image("new", SMALL, types=DOCKER))
        # The mirror serves the old manifest if the registry takes seconds to answer.
        until(lambda: self.get("app/manifests/latest").body == new.index, "the tag moves")
        check("latest", new)
        until(lambda: self.get(f"app/manifests/{old.digest}").headers["X-Cache"] == "HIT", "the manifest is cached")
        self.assertEqual([it.target for it in self.registry.requests_during(lambda: check(old.digest, old))], [])
        self.assertEqual(json.loads(self.get("app/tags/list").body)["tags"], ["latest"])
        for path, code in [("manifests/absent", "MANIFEST_UNKNOWN"), (f"blobs/sha256:{'0' * 64}", "BLOB_UNKNOWN")]:
            response = self.get(f"app/{path}")
            self.assertEqual((response.status, json.loads(response.body)["errors"][0]["code"]), (404, code))

    def test_ranges(self):
        image = self.registry.push("app", Image("ranges", [17 * MIB]))
        self.mirror()
        content, path = image.blobs[image.layer], f"app/blobs/{image.layer}"
        size = len(content)
        ranges = {"8388600-8388699": (8388600, 8388700), "-9": (size - 9, size), "0-0": (0, 1), "999-": (999, size)}
        for text, (start, end) in [*ranges.items()] * 2:
            response = self.get(path, headers={"Range": f"bytes={text}", "Accept-Encoding": "gzip"})
            self.assertEqual((response.status, response.headers["Content-Encoding"]), (206, None))
            self.assertEqual(response.headers["Content-Range"], f"bytes {start}-{end - 1}/{size}")
            self.assert_same(response.body, content[start:end])
        self.assertEqual(self.get(path, headers={"Range": f"bytes={size}-"}).status, 416)

    def test_a_corrupt_blob_is_neither_served_whole_nor_kept(self):
        self.mirror()
        for size, position in [(10, 20), (MIB, -1), (17 * MIB, 0), (17 * MIB + 1, 9 * MIB), (17 * MIB + 2, -1)]:
            image = self.registry.push("app", Image(f"corrupt {size}", [size]))
            path = f"app/blobs/{image.layer}"
            with self.subTest(size=size, position=position):
                with self.registry.corrupt(image.layer, position), self.assert_rejects():
                    for response in together(3, lambda _: self.get(path)):
                        self.assertFalse(response.status == 200 and response.is_complete)
                        # A client would resume like this.
                        rest = self.get(path, headers={"Range": f"bytes={len(response.body)}-"})
                        self.assertFalse(response.status == 200 and rest.status < 300 and rest.is_complete)
                self.assert_same(self.get(path).body, image.blobs[image.layer])

    def test_a_corrupt_blob_cannot_be_assembled_from_ranges(self):
        image = self.registry.push("app", Image("assembled", [17 * MIB]))
        self.mirror()
        path, size = f"app/blobs/{image.layer}", len(image.blobs[image.layer])
        with self.registry.corrupt(image.layer, 100), self.assert_rejects():
            ranges = [f"bytes={start}-{min(size, start + 6 * MIB) - 1}" for start in range(0, size, 6 * MIB)]
            responses = [self.get(path, headers={"Range": it}) for it in ranges]
        self.assertEqual([it.status == 206 and it.is_complete for it in responses], [True, True, False])
        self.assert_same(self.get(path).body, image.blobs[image.layer])

    def test_clients_fail_on_a_corrupt_image_until_it_is_repaired(self):
        image = self.registry.push("app", Image("repaired"))
        cache, containerd = self.mirror(), Containerd(self.sandbox)
        with self.registry.corrupt(image.digest, image.index.index(b"amd64")), self.assert_rejects():
            self.assertGreaterEqual(self.get(f"app/manifests/{image.digest}").status, 400)
        with self.registry.corrupt(image.layer, MIB), self.assert_rejects():
            self.assertEqual(containerd.try_pull(f"{self.registry.address}/app:latest", cache.url)[0].returncode, 1)
        self.assert_image(self.skopeo.pull(f"{cache.address}/app"), image)

    def test_clients_fall_back_to_the_registry(self):
        image, containerd = self.registry.push("app", Image("fallback", SMALL)), Containerd(self.sandbox)
        # Only the mirror's way to the registry is broken.
        broken = Server(self.sandbox, Network(), None)
        settings = f"namespace={self.registry.address},origin-timeout=1s"
        cache, name = self.start("--mirror", f"oci={broken.url},{settings}"), f"{self.registry.address}/app:latest"
        for outage in OUTAGES:
            with self.subTest(outage), broken.down(outage):
                self.assertIn(self.get("app/manifests/latest").status, (502, 503, 504))
                if outage == "refused":
                    self.assert_image(containerd.pull(name, cache.url, fallback=True), image)
                    self.assert_image(self.skopeo.pull(name, mirror=cache.address), image)
        self.assertTrue(self.direct_requests(self.registry))

    def test_a_blob_that_is_throttled_after_its_head_gets_an_error_status(self):
        """A runtime does not fall back once a reply has begun."""
        image = self.registry.push("app", Image("limited", SMALL))
        self.registry.redirects = True
        self.registry.downloads.answer = lambda _: Reply(429, {"Retry-After": 600})
        self.mirror()
        self.assertEqual(self.get(f"app/blobs/{image.layer}", method="HEAD").status, 200)
        self.assertEqual(self.get(f"app/blobs/{image.layer}").status, 429)

    def test_containerd_falls_back_for_a_registry_without_a_mirror(self):
        other = Registry(self.sandbox)
        image = other.push("app", Image("unlisted", SMALL))
        self.registry.push("app", Image("listed", SMALL))
        contents = Containerd(self.sandbox).pull(f"{other.address}/app:latest", self.mirror().url, fallback=True)
        self.assert_image(contents, image)

    def test_containerd_can_resolve_tags_at_the_registry(self):
        image = self.registry.push("app", Image("digests", SMALL))
        name, options = f"{self.registry.address}/app:latest", {"fallback": True, "capabilities": ["pull"]}
        self.assert_image(Containerd(self.sandbox).pull(name, self.mirror().url, **options), image)
        direct = {it for it in self.direct_requests(self.registry) if not it.startswith("/token")}
        self.assertEqual(direct, {"/v2/app/manifests/latest"})

    def test_public_images_are_served_while_the_registry_is_down(self):
        image = self.registry.push("app", Image("down"))
        cache, containerd = self.mirror("ttl=0s,auth-ttl=0s"), Containerd(self.sandbox)
        name = f"{self.registry.address}/app:latest"
        self.registry.until_cached(lambda: containerd.pull(name, cache.url))
        with self.registry.down():
            self.assert_image(containerd.pull(name, cache.url), image)
            self.assert_image(self.skopeo.pull(f"{cache.address}/app"), image)

    def test_warm(self):
        public = self.registry.push("library/app", Image("warm", architectures=PLATFORMS))
        private = self.registry.push("team/app", Image("warm private", SMALL), tag="v1", readers=["alice"])
        cache, alice = self.mirror("namespace=registry.test"), self.registry.credentials("alice")
        refused = cache.warm("oci://registry.test/team/app:v1", check=False)
        self.assertTrue(refused.returncode and "401" in refused.stdout, refused.stdout)
        cache.warm("oci://registry.test/library/app", "--platform", "all")
        cache.warm("oci://registry.test/team/app:v1", "--platform", "linux/amd64", INFINICACHE_REGISTRY_AUTH=alice)

        def pull():
            self.assert_image(self.skopeo.pull(f"{cache.address}/library/app"), public)
            self.assert_image(self.skopeo.pull(f"{cache.address}/team/app:v1", credentials=alice), private)

        self.assertEqual(self.registry.downloads_during(pull), [])

    def test_16_clients_of_3_proxies_cost_one_pull(self):
        image = self.registry.push("app", Image("together", [17 * MIB, 3 * MIB, 10]))
        # Slow enough that the clients overlap.
        self.registry.network.rate = 40 * MIB
        leader, followers = self.mirror("", "--proxies", "3").roles()
        addresses = [it["mirror"] for it in [leader, *followers]]

        def client(number):
            self.assert_image(self.skopeo.pull(f"{addresses[number % 3]}/app"), image)

        self.assertLessEqual(self.registry.cost(lambda: together(16, client)), 1.05 * image.size)
