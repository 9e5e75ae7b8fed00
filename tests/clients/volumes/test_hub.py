"""Tests that a volume loads within a hub's limits, and reports the hub's errors."""

from mirrors.cache import NO_RECHECKS
from mirrors.hub import EXPIRED_TOKEN, random_model
from mirrors.models import sharded_model
from mirrors.system import MIB, until

from .case import VolumeCase
from .kubelet import Refused


class HubRules(VolumeCase):
    def limited_volume(self, user, seconds):
        """Returns a volume whose user must wait for `seconds`."""
        self.hub.add(f"acme/{user}", random_model(user, MIB), access="private", readers=[user])
        self.hub.limits.exhaust("resolvers", seconds, user=user)
        return self.volume(f"hf://acme/{user}", {"HF_TOKEN": self.hub.token(user)})

    def test_a_cold_volume_resolves_each_file_once(self):
        self.start_host(settings=NO_RECHECKS)
        self.cache.wake()
        for name, secret in ("acme/anonymous", {}), ("acme/user", {"HF_TOKEN": self.hub.token("alice")}):
            with self.subTest(name):
                self.hub.add(name, files := sharded_model(name, 1, 24 * MIB))
                self.assert_same(self.volume(f"hf://{name}", secret).publish().read(), files)
                self.hub.assert_few_requests(name)

    def test_a_call_waits_out_a_rate_limit(self):
        self.start_host()
        # Other failures are retried for 10 s.
        volume = self.limited_volume("alice", 12).publish()
        self.assert_same(volume.read(), random_model("alice", MIB))
        self.assertIn(self.hub.refusals_of("alice"), range(1, 7))

    def test_an_unfinished_call_names_the_rate_limit(self):
        self.start_host()
        volume = self.limited_volume("alice", 14 * 60)

        def error():
            with self.assertRaisesRegex(Refused, "still") as raised:
                volume.publish(seconds=1)
            return str(raised.exception)

        until(lambda: "rate limit" in error(), "the call names the rate limit")

    def test_errors_keep_their_cause(self):
        self.hub.add("acme/gated", self.files, access="gated", readers=["alice"])
        damaged = self.hub.add("acme/damaged", random_model("damaged", MIB))
        damaged.commits[damaged.refs["main"]]["model.safetensors"].etag = "0" * 64
        self.start_host()
        for message, volume in {
            "Access to model acme/gated is restricted": self.volume("hf://acme/gated"),
            EXPIRED_TOKEN: self.volume("hf://acme/gated", {"HF_TOKEN": self.hub.token("alice", seconds=0)}),
            "Invalid rev id: absent": self.volume("hf://acme/model@absent"),
            "digest": self.volume("hf://acme/damaged"),
            # A wait above 15 minutes fails the call before its deadline.
            "^(?!.*still).*rate limit": self.limited_volume("bob", 1000),
        }.items():
            with self.subTest(message):
                self.assert_refused(volume, message)

    def test_a_name_may_have_a_control_character(self):
        self.hub.add("acme/icon", files := {"Icon\r": b"icon", "config.json": b"{}"})
        self.start_host()
        self.assertEqual(self.volume("hf://acme/icon").publish().read(), files)

    def test_a_pinned_model_is_mounted_while_its_hub_is_down(self):
        self.hub.add("acme/gated", self.files, access="gated", readers=["alice"])
        secret = {"HF_TOKEN": self.hub.token("alice")}
        self.start_host(settings="auth-ttl=0s", cache_flags=[self.hub.bucket("repo", "acme/model") + ",ttl=1ms"])
        self.cache.wake().warm("--pin", "hf://acme/model", "hf://acme/gated", "repo/", **secret)
        with self.hub.down():
            for source in "hf://acme/model", "s3://repo":
                with self.subTest(source):
                    self.assert_same(self.volume(source).publish().read(), self.files)
            self.assert_refused(self.volume("hf://acme/gated", secret), "the origin is unavailable")
