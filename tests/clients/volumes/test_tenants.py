"""Tests what a pod's attributes and Secret can and cannot achieve."""

import hashlib

from mirrors.cache import Cache, mirror_of
from mirrors.clients import fetch
from mirrors.hub import Hub, random_model
from mirrors.server import Network, Reply, Server, json_reply
from mirrors.system import LOCAL

from .case import VolumeCase


class Tenants(VolumeCase):
    def test_mistakes_name_their_cause(self):
        self.start_host()
        for volume, pattern in [
            (self.volume("hf://acme/absent"), "^PermissionDenied.*acme/absent.*check the name"),
            (self.volume("hf://acme/model@absent"), "^NotFound.*acme/model@absent"),
            (self.volume(include="*.gguf"), "^NotFound.*patterns select none"),
            (self.volume("acme/model"), "^NotFound.*write hf://acme/model"),
            (self.volume("s3://absent/model"), "^NotFound(?!.*hf://).*NoSuchBucket"),
            (self.volume("hf://acme/model/config.json"), "^NotFound.*names a directory, and include"),
            (self.volume("s3://data/absent"), "^NotFound.*no such directory"),
            (self.volume(""), "^InvalidArgument.*expected hf://"),
            (self.volume("hf://acme/model/../.."), "^InvalidArgument.*expected hf://"),
            (self.volume("file:///etc"), "^InvalidArgument.*expected hf://"),
            (self.volume(model="a\nb"), '^InvalidArgument: unknown attribute "model"'),
            (self.volume(include="*" * 5000), "^InvalidArgument.*over 4096 bytes"),
            (self.volume(secret={"INFINICACHE_MIRROR_URL": " "}), "^InvalidArgument.*nodePublishSecretRef"),
        ]:
            with self.subTest(pattern):
                self.assert_refused(volume, pattern)
        self.assertEqual(self.host.metric('failures_total{reason="missing"}'), 6)
        self.assert_only_unused_files_remain()

    def test_existing_copy_of_a_gated_model_needs_a_token(self):
        files = random_model("gated") | {"README.md": b"card" * 1000, "LICENSE.txt": b"terms", "sample.png": b"image"}
        self.hub.add("acme/gated", files, access="gated", readers=["alice"])
        self.start_host()
        alice = {"HF_TOKEN": self.hub.token("alice") + "\r\n"}
        volume = self.volume("hf://acme/gated", alice).publish()
        self.assert_same(volume.read(), files)
        for secret in {}, {"HF_TOKEN": self.hub.token("bob")}, {"HF_TOKEN": "hf_wrong"}:
            # The public model card is the largest file of the second selection.
            for include in "*", "README.md,*.png":
                self.assert_refused(self.volume("hf://acme/gated", secret, include=include), "^PermissionDenied.*TOKEN")
        self.host.reboot()
        volume.secret["HF_TOKEN"] = self.hub.token("bob")
        self.assert_refused(volume, "^Unavailable.*access denied")
        self.assertNotIn(alice["HF_TOKEN"].strip(), self.host.log.read_text())

    def test_existing_copy_of_a_bucket_needs_its_key(self):
        origin = self.sandbox.directory()
        (origin / "weights").write_bytes(b"secret")
        keys = self.sandbox.directory() / "keys"
        keys.write_text(f"owner {'o' * 24} own:read\nother {'t' * 24} data:read\n")
        self.start_host(cache_flags=["--s3-keys-file", keys, f"--bucket=own=file://{origin}"])

        def with_key(name, secret):
            return self.volume("s3://own", {"INFINICACHE_ACCESS_KEY_ID": name, "INFINICACHE_SECRET_ACCESS_KEY": secret})

        self.assertEqual(with_key("owner", "o" * 24).publish().read(), {"weights": b"secret"})
        for volume in self.volume("s3://own"), with_key("other", "t" * 24), with_key("owner", "t" * 24):
            self.assert_refused(volume, "^PermissionDenied")

    def test_caches_share_no_files(self):
        """A tenant's own hub lists the digest of another tenant's file, but has other bytes."""
        self.start_host()
        hub = Hub(self.sandbox)
        repository = hub.add("acme/model", {"config.json": self.files["config.json"].upper()})
        file = repository.commits[repository.refs["main"]]["config.json"]
        file.etag = hashlib.sha1(b"blob %d\0" % len(file.content) + self.files["config.json"]).hexdigest()
        own = Cache(self.sandbox, mirror_of("huggingface", hub))
        self.host.caches.append(own.url)
        self.host.restart()
        self.volume().publish()
        self.assert_refused(self.volume(secret={"INFINICACHE_MIRROR_URL": own.url}), "^Unavailable")

    def test_cache_refuses_requests_for_another(self):
        self.start_host(cache_flags=["--cache-name=acme/media"])
        nameless = Cache(self.sandbox, [*mirror_of("huggingface", self.hub), "--bucket=data"])
        for cache, name, status in [
            (self.cache, "acme/media", 200),
            (self.cache, None, 200),
            (self.cache, "other/media", 421),
            (self.cache, "", 421),
            (nameless, "acme/media", 421),
        ]:
            headers = {} if name is None else {"x-infinicache-for-cache": name}
            for url, target in (cache.url, "/api/models/acme/model"), (cache.s3, "/data"):
                with self.subTest(name=name, url=url):
                    self.assertEqual(fetch(url, target, headers=headers).status, status)

    def test_authority_comes_from_the_secret(self):
        key, certificate = self.sandbox.root / "key.pem", self.sandbox.root / "certificate.pem"
        request = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=cache"
        request += f" -addext subjectAltName=IP:{LOCAL} -addext basicConstraints=CA:FALSE"
        self.sandbox.run([*request.split(), "-keyout", key, "-out", certificate])
        tls = ["--tls-only", "--tls-port", self.sandbox.port(), "--tls-cert-file", certificate, "--tls-key-file", key]
        self.start_host(cache_flags=tls)
        secret = {"INFINICACHE_MIRROR_URL": f"https://{self.cache.address}"}
        self.host.caches.append(secret["INFINICACHE_MIRROR_URL"])
        self.host.restart()
        volume = self.volume(secret=secret | {"ca.crt": certificate.read_text()})
        self.assert_same(volume.publish().read(), self.files)
        # No entry makes the plug-in read a file of its own.
        self.assert_refused(self.volume(secret=secret | {"INFINICACHE_CA_FILE": str(certificate)}), "(?i)certificate")

    def test_only_listed_addresses_are_contacted(self):
        self.start_host()
        bystander = Server(self.sandbox, Network(), lambda _: Reply(200))
        redirecting = Server(self.sandbox, Network(), lambda _: Reply(307, {"Location": bystander.url}))
        self.host.caches.append(redirecting.url)
        self.host.restart()
        for url, pattern in [
            (bystander.url, "^PermissionDenied.*allowedCaches"),
            (f"{self.cache.url}@{bystander.address}", "^PermissionDenied"),
            (f"{self.cache.s3},{bystander.url}", "^PermissionDenied"),
            (redirecting.url, ""),
        ]:
            for source in "hf://acme/model", "s3://data":
                self.assert_refused(self.volume(source, dict.fromkeys(self.secret, url)), pattern)
        self.assertNotEqual(redirecting.requests, [])
        self.assertEqual(bystander.requests, [])

    def test_names_stay_within_the_volume(self):
        self.start_host()
        outside = self.host.root / "outside"
        names = []

        def answer(request):
            if "/tree/" in request.path:
                return json_reply([{"type": "file", "path": name, "size": 0} for name in names])
            return json_reply({"sha": "a" * 40, "siblings": []})

        mirror = Server(self.sandbox, Network(), answer)
        self.host.caches.append(mirror.url)
        self.host.restart()
        for listed in ["../" * 5 + "outside"], [str(outside)], ["a/./b"], ["a\0"], ["a", "a/b"], ["a", "a"]:
            names[:] = listed
            self.assert_refused(self.volume(secret={"INFINICACHE_MIRROR_URL": mirror.url}), "^InvalidArgument")
        self.assertEqual(fetch(self.cache.s3, "/data/run/../../outside", method="PUT", body=b"").status, 200)
        self.assert_refused(self.volume("s3://data/run"), "^InvalidArgument.*not a valid file name")
        self.assertEqual(list(self.host.root.rglob("outside")), [])
        self.assert_only_unused_files_remain()
