"""Tests that a pod gets its version again after a reboot if it may, and can end in any case."""

import shutil

from mirrors.clients import fetch
from mirrors.server import Network, Reply, Server
from mirrors.system import MIB, until

from .case import VolumeCase


class Reboots(VolumeCase):
    def assert_waits_and_can_end(self, volume, pattern):
        for _ in range(2):
            self.assert_refused(volume, f"^Unavailable.*{pattern}")
        volume.unpublish()

    def test_deleted_prefix_or_bucket(self):
        origin = self.sandbox.directory()
        (origin / "run").mkdir()
        (origin / "run/weights").write_bytes(b"bytes")
        self.start_host(cache_flags=["--s3-create-buckets", f"--bucket=own=file://{origin},ttl=1ms"])
        for target in "/made", "/made/run/weights", "/data/run/weights":
            body = b"" if target == "/made" else b"bytes"
            self.assertEqual(fetch(self.cache.s3, target, method="PUT", body=body).status, 200)
        sources = [f"s3://{bucket}/run" for bucket in ("data", "made", "own")]
        volumes = [self.volume(source).publish() for source in sources]
        for target in "/made/run/weights", "/made", "/data/run/weights":
            self.assertEqual(fetch(self.cache.s3, target, method="DELETE").status, 204)
        shutil.rmtree(origin / "run")
        self.host.reboot()
        for source, volume in zip(sources, volumes):
            with self.subTest(source):
                self.assert_refused(self.volume(source), "^NotFound")
                self.assertEqual(volume.publish().read(), {"weights": b"bytes"})
                volume.unpublish()

    def test_deleted_files_or_commit_of_a_gated_model(self):
        repository = self.hub.add("acme/gated", self.files, access="gated", readers=["alice", "bob"])
        self.start_host(settings="revalidate-after=0s,ttl=1ms,auth-ttl=0s")
        alice, bob = (
            self.volume("hf://acme/gated/sub dir", {"HF_TOKEN": self.hub.token(user)}).publish()
            for user in ("alice", "bob")
        )
        old = repository.refs["main"]
        repository.commit({"config.json": b"[]"})
        self.host.reboot()
        self.assertEqual(alice.publish().read(), {"é": b"nested"})

        del repository.commits[old]
        repository.readers = ["alice"]
        self.host.reboot()
        self.assertEqual(alice.publish().read(), {"é": b"nested"})
        self.assert_waits_and_can_end(bob, "access denied")

    def test_private_model_that_seems_missing_is_refused(self):
        repository = self.hub.add("acme/private", self.files, access="private", readers=["alice"])
        self.start_host(settings="revalidate-after=0s,auth-ttl=0s")
        volume = self.volume("hf://acme/private", {"HF_TOKEN": self.hub.token("alice")}).publish()
        repository.readers = []
        self.host.reboot()
        self.assert_waits_and_can_end(volume, "acme/private")

    def test_revoked_key_or_changed_secret(self):
        origin = self.sandbox.directory()
        (origin / "weights").write_bytes(b"secret")
        keys = self.sandbox.directory() / "keys"
        keys.write_text(f"owner {'o' * 24} own:read\n")
        self.start_host(cache_flags=["--s3-keys-file", keys, f"--bucket=own=file://{origin}"])
        key = {"INFINICACHE_ACCESS_KEY_ID": "owner", "INFINICACHE_SECRET_ACCESS_KEY": "o" * 24}
        changes = {
            "check the volume's Secret": {"INFINICACHE_ACCESS_KEY_ID": "revoked"},
            # This is also what a deleted Cache looks like.
            "not that of a cache": {"INFINICACHE_SERVERS": "http://deleted.acme.svc:9000"},
            "no Secret with": {"INFINICACHE_SERVERS": ""},
        }
        volumes = [self.volume("s3://own", key).publish() for _ in changes]
        (origin / "weights").unlink()
        self.host.reboot()
        for volume, (pattern, change) in zip(volumes, changes.items()):
            with self.subTest(pattern):
                volume.secret |= change
                self.assert_waits_and_can_end(volume, pattern)
        self.assert_only_unused_files_remain()

    def test_ingress_without_its_cache_authorizes_nobody(self):
        self.start_host()
        self.assertEqual(fetch(self.cache.s3, "/data/run/weights", method="PUT", body=b"bytes").status, 200)

        def forward(request):
            reply = fetch(self.cache.s3, request.target, method=request.method, headers=request.headers)
            return Reply(reply.status, dict(reply.headers), reply.body)

        ingress = Server(self.sandbox, Network(), forward)
        self.host.caches.append(ingress.url)
        self.host.restart()
        volume = self.volume("s3://data/run", {"INFINICACHE_SERVERS": ingress.url}).publish()
        ingress.answer = lambda _: Reply(404)
        self.host.reboot()
        self.assert_waits_and_can_end(volume, "")

    def test_reboot_during_the_first_fill(self):
        self.start_host()
        self.hub.network.rate = MIB // 8
        volume = self.volume()
        self.state_of(volume)
        until(lambda: self.host.stored("scratch"), "the volume is fetching")
        self.host.reboot()
        volume.secret["INFINICACHE_MIRROR_URL"] = "http://deleted.acme.svc:9001"
        self.assert_waits_and_can_end(volume, "not that of a cache")
        self.assertFalse(volume.path.exists())
