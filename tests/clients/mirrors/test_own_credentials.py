"""Tests the settings `allow`, `credentials-file` and `publish`."""

import json

from .cache import mirror_of
from .case import Case
from .clients import Skopeo, bearer, fetch, fetch_from_registry
from .hub import Hub, random_model
from .images import Image
from .registry import Registry, basic
from .server import Reply
from .system import LOCAL, until

SECRET = "a secret that is only for tests"
LIMITED = {"Retry-After": 600}


class OwnCredentials(Case):
    def credentials_file(self, text):
        """Replaces the file as Kubernetes does, and returns its setting."""
        new = self.sandbox.root / "new"
        new.write_bytes(text.encode())
        new.replace(self.sandbox.root / "credentials")
        return "credentials-file=credentials"


class HubCredentials(OwnCredentials):
    def setUp(self):
        super().setUp()
        self.hub, self.files = Hub(self.sandbox), {}
        self.token = self.hub.token("mirror")
        self.setting = self.credentials_file(f'\ufeff# The mirror\r\n"{self.token}"\r\n')
        for name, access in [("acme/public", "public"), ("acme/gated", "gated"), ("acme/private", "private")]:
            self.files[name] = random_model(name, 1000)
            self.hub.add(name, self.files[name], access=access, readers=["mirror"])

    def status(self, name, url=None, **options):
        return fetch(url or self.cache.url, f"/{name}/resolve/main/config.json", **options).status

    def test_they_download_public_files_and_open_nothing_else(self):
        self.start(*mirror_of("huggingface", self.hub, self.setting)).wake()
        self.assert_same(self.snapshot("acme/public"), self.files["acme/public"])
        downloads = [it for it in self.hub.main.requests if it.method == "GET" and "/resolve" in it.path]
        self.assertEqual({it.headers.get("authorization") for it in downloads}, {f"Bearer {self.token}"})
        for headers in ({}, bearer(self.hub.token("bob"))):
            for name in ("acme/gated", "acme/private"):
                self.assertIn(self.status(name, headers=headers), (401, 403, 404))
        for target in ("/api/whoami-v2", "/api/models/acme/private", "/acme/private/raw/main/config.json"):
            self.assertEqual(fetch(self.cache.url, target).status, 401)

        # Public files do not depend on them.
        self.hub.revoke(self.token)
        self.hub.add("acme/later", files := random_model("later", 1000))
        self.assert_same(self.snapshot("acme/later"), files)
        self.assertIn("refuses the credentials in credentials-file", self.cache.logged())
        self.assertNotIn(self.token, self.cache.logged())

    def test_only_what_is_known_to_be_open_is_served_while_anonymous_clients_are_throttled(self):
        limited = ["/resolve/"]

        def limit(request):
            if "authorization" not in request.headers and any(it in request.path for it in limited):
                return Reply(429, LIMITED)

        self.hub.intercept = limit
        self.hub.add("acme/unseen", random_model("unseen", 1000))
        self.start(*mirror_of("huggingface", self.hub, f"{self.setting},ttl=0s")).wake()
        self.assert_same(self.snapshot("acme/public"), self.files["acme/public"])
        self.assertEqual([self.status("acme/gated"), self.status("acme/private")], [429, 429])

        limited.append("/api/")
        self.assertEqual([self.status("acme/public"), self.status("acme/unseen")], [200, 429])
        repository = self.hub.repositories["model", "acme/public"]
        repository.access, repository.readers = "private", {"mirror"}
        repository.commit({"config.json": b"secret"})
        self.assertNotEqual(fetch(self.cache.url, "/acme/public/resolve/main/config.json").body, b"secret")

    def test_publishing_is_limited_to_its_patterns_and_its_process(self):
        self.hub.add("acme/private", {"config.json": b"rows"}, kind="dataset", access="private", readers=["mirror"])
        self.hub.add("other/private", self.files["acme/private"], access="private", readers=["mirror"])
        self.hub.renamed["acme/moved"] = "other/private"
        flags = mirror_of("huggingface", self.hub, f"{self.setting},publish=ACME/*")
        cache = self.start(*flags, INFINICACHE_SECRET=SECRET).wake()
        for name, files in self.files.items():
            self.hub.until_cached(lambda: self.assert_same(self.snapshot(name), files))
        self.assertEqual(self.status("acme/gated", headers=bearer(self.hub.token("bob"))), 200)
        for name in ("datasets/acme/private", "other/private", "acme/moved", "acme/..%2Fother/private"):
            self.assertIn(self.status(name), (400, 401), name)
        self.assertEqual(fetch(cache.url, "/acme/private/raw/main/config.json").status, 401)

        # This front shares the cache, and publishes nothing.
        port, flags = self.sandbox.port(), mirror_of("huggingface", self.hub, self.setting)
        words = f"front --server {LOCAL}:{cache.port} --listen {LOCAL}:{self.sandbox.port()} --mirror-port {port}"
        self.sandbox.start([cache.binary, *words.split(), *flags], cache.log, INFINICACHE_SECRET=SECRET)
        url = f"http://{LOCAL}:{port}"
        until(lambda: fetch(url, "/healthz").status == 200, "the front is running")
        with self.hub.down():
            self.assertEqual([self.status(it, url) for it in self.files], [200, 502, 502])
        self.assertEqual([self.status(it, url) for it in self.files], [200, 401, 401])

    def test_only_allowed_repositories_reach_the_hub(self):
        self.hub.add("other/model", self.files["acme/public"])
        self.hub.add("acme/public", self.files["acme/public"], kind="dataset")
        url = self.start(*mirror_of("huggingface", self.hub, "allow=acme/pub*,allow=acme/moved")).wake().url
        targets = ["/other/model/resolve/main/config.json", "/other/model/raw/main/config.json", "/api/models"]
        targets += ["/api/models/%6fther/model", "/api/datasets/acme/public", "/v2/other/model/manifests/latest"]
        targets += [f"/api/resolve-cache/models/other/model/{'0' * 40}/config.json", "/acme/private.git/info/refs"]
        self.assertEqual({fetch(url, it).status for it in targets}, {403})
        self.assertEqual(self.hub.requests(), [])

        self.hub.renamed["acme/moved"] = "other/model"
        for action in ("resolve", "raw"):
            self.assertEqual(fetch(url, f"/acme/moved/{action}/main/config.json").status, 403)
            self.assertEqual(fetch(url, f"/acme/public/{action}/main/config.json").status, 200)
        self.assertEqual(fetch(url, "/api/whoami-v2", bearer(self.token)).status, 200)
        self.assertEqual([it.target for it in self.hub.requests() if "other" in it.path], [])

    def test_mistakes_stop_the_start(self):
        for settings, flags, message in [
            ("credentials-file=absent", [], "credentials-file absent"),
            ("publish=acme/*", [], "publish requires credentials-file"),
            (f"{self.setting},publish=acme/*", ["--hibernate-after", "1h"], "--hibernate-after"),
        ]:
            with self.assertRaisesRegex(AssertionError, message):
                self.start(*mirror_of("huggingface", self.hub, settings), *flags)


class RegistryCredentials(OwnCredentials):
    def setUp(self):
        super().setUp()
        self.registry, self.skopeo = Registry(self.sandbox), Skopeo(self.sandbox)
        self.login = self.registry.credentials("mirror")
        self.images = {"public": self.registry.push("public", Image("public", [10]))}
        for name in ("team/app", "secret/app"):
            self.images[name] = self.registry.push(name, Image(name, [10]), readers=["mirror"])

    def assert_pulls(self, name):
        self.assert_same(self.skopeo.pull(f"{self.cache.address}/{name}"), set(self.images[name].contents.values()))

    def statuses(self, name):
        image = self.images[name]
        paths = ["manifests/latest", f"manifests/{image.digest}", f"blobs/{image.layer}", "tags/list"]
        return {fetch_from_registry(self.cache.url, f"/v2/{name}/{it}").status for it in paths}

    def test_public_images_are_pulled_while_anonymous_pulls_are_throttled(self):
        methods = ["GET"]

        def limit(request):
            grant = self.registry.tokens.get(request.headers.get("authorization", "").removeprefix("Bearer "))
            if grant and not grant[0] and request.method in methods and "/tags/" not in request.path:
                return Reply(429, LIMITED)

        self.registry.intercept = limit
        config = json.dumps({"auths": {self.registry.url: {"auth": basic(self.login).split()[1]}}})
        self.start(*mirror_of("oci", self.registry, self.credentials_file(config))).wake()
        self.assert_pulls("public")
        self.assertLessEqual(self.statuses("team/app"), {401, 429})
        methods.append("HEAD")
        self.assertLessEqual(self.statuses("secret/app"), {401, 429})

    def test_published_images_follow_a_new_password(self):
        settings = f"{self.credentials_file(self.login)},publish=team/*,allow=*/app,auth-ttl=0s"
        self.start(*mirror_of("oci", self.registry, settings)).wake()
        self.assert_pulls("team/app")
        self.assertEqual([self.statuses("secret/app"), self.statuses("public")], [{401}, {403}])
        for target, status in [
            ("/v2/_catalog", 403),
            ("/v2/public/_oci/ext", 403),
            ("/v2/team/app/blobs/uploads/1", 401),
        ]:
            self.assertEqual(fetch_from_registry(self.cache.url, target).status, status, target)

        self.registry.revoke(self.login)
        self.assertEqual(self.statuses("team/app"), {401})
        self.credentials_file(f"{self.registry.credentials('mirror')}\n")
        until(lambda: self.statuses("team/app") == {200}, "the new password is used", interval=0.5)
