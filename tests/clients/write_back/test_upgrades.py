"""Rollbacks and upgrades with a backlog. `scripts/test-full upgrade` builds the earlier releases."""

import os
from pathlib import Path

from mirrors.cache import BINARY, mirror_of
from mirrors.clients import fetch
from mirrors.hub import Hub, random_model
from mirrors.system import LOCAL, MIB, WAIT_TIMEOUT, until

from .origin import client
from .test_restarts import OBJECTS, SHARD, BacklogCase
from .test_workers import WorkerCase


def binary_in(variable: str) -> Path:
    """Returns the program that an environment variable names, and fails if there is none."""
    value = os.environ.get(variable, "")
    assert Path(value).is_file(), f"{variable}={value!r}: expected the path of an earlier release's binary"
    return Path(value).resolve()


class BeforeWriteBack(BacklogCase):
    """INFINICACHE_OLD_BINARY names a build without write-back."""

    def setUp(self) -> None:
        self.release = binary_in("INFINICACHE_OLD_BINARY")
        super().setUp()

    def test_old_leader_refuses_a_backlog(self) -> None:
        self.start()
        self.write_backlog()
        self.proxy.kill()
        self.proxy.wait()
        through = f"ckpt={self.origin.url},write=through"
        self.assertNotEqual(self.start_proxy(through, binary=self.release).wait(WAIT_TIMEOUT), 0)
        self.assertIn("format 7", self.log.read_text())
        self.restart()
        self.assert_flushes()
        self.proxy.terminate()
        self.proxy.wait(WAIT_TIMEOUT)
        self.origin.put("commit", b"foreign")
        self.proxy = self.start_proxy(through, binary=self.release)
        self.until_ready()
        self.assertEqual(self.get("commit"), b"foreign")

    def test_writes_go_through_next_to_an_old_proxy(self) -> None:
        peers = f"{LOCAL}:{self.port + 4},{LOCAL}:{self.port + 9}"
        self.start(flags=f"--peers {peers} --witness file:{self.sandbox.root}/witness")
        self.start_proxy(f"ckpt={self.origin.url},write=through", 1, self.release)
        until(lambda: f":{self.port + 5}" in self.redis("IC.NODES"), "the old proxy follows")
        self.put("shard", SHARD)
        self.assert_metric("writes_total", 1, ',mode="old_proxy"')
        self.proxy.kill()
        self.proxy.wait()
        old = client(f"http://{LOCAL}:{self.port + 7}", attempts=5)
        old.head_object(Bucket="ckpt", Key="shard")
        self.start_proxy(self.bucket)
        until(lambda: self.page("/healthz"), "the new proxy follows")
        self.put("commit")
        self.assert_origin_has(OBJECTS)


class BeforeWorkers(WorkerCase):
    """INFINICACHE_PREVIOUS_BINARY names a build of 523de487."""

    variable = "INFINICACHE_PREVIOUS_BINARY"

    def setUp(self) -> None:
        self.release = binary_in(self.variable)
        super().setUp()

    def test_backlog_outlives_a_rollback_and_an_upgrade(self) -> None:
        peers = f"{LOCAL}:{self.port + 4},{LOCAL}:{self.port + 9}"
        self.start(",survive=nodes,origin-timeout=2s", flags=f"--peers {peers} --witness file:{self.sandbox.root}/w")
        proxies = [self.proxy, self.start_proxy(self.bucket, 1)]
        until(lambda: self.report()["workers"], "the second proxy follows")
        # Writes go through while the release of a peer is unknown.
        until(lambda: self.redis("IC.NODES").count('"is_draining":false') == 2, "the leader knows it")
        self.start_front()
        for binary in self.release, BINARY:
            self.write_checkpoint()
            for index in 1, 0:
                proxies[index].terminate()
                proxies[index].wait(WAIT_TIMEOUT)
                proxies[index] = self.start_proxy(self.bucket, index, binary)
                admin = f"http://{LOCAL}:{self.port + 5 * index + 1}"
                until(lambda url=admin: fetch(url, "/readyz").status == 200, "the proxy is ready")
                until(lambda: self.redis("IC.NODES").count('"is_draining":false') == 2, "the leader knows it")
            self.assert_checkpoint_arrives()


class BeforePageAttributes(BeforeWorkers):
    """INFINICACHE_0_3_0_BINARY names a build of 0.3.0, which must pass the same test."""

    variable = "INFINICACHE_0_3_0_BINARY"

    def test_mirrored_model_outlives_a_rollback_and_an_upgrade(self) -> None:
        """Its pages have attributes, which 0.3.0 does not write."""
        hub, files = Hub(self.sandbox), random_model("model", 9 * MIB)
        hub.add("acme/model", files)
        self.start(flags=" ".join([*mirror_of("huggingface", hub), f"--mirror-port {self.port + 4}"]))
        self.command("warm hf://acme/model")

        def read() -> None:
            reply = fetch(f"http://{LOCAL}:{self.port + 4}", "/acme/model/resolve/main/model.safetensors")
            self.assertTrue(reply.body == files["model.safetensors"], reply.status)

        for binary in self.release, BINARY:
            self.proxy.terminate()
            self.proxy.wait(WAIT_TIMEOUT)
            self.proxy = self.start_proxy(self.bucket, binary=binary)
            self.until_ready()
            self.assertLess(hub.cost(read), MIB)
        self.assertIn("hf://acme/model", self.command("cached"))


class BeforeClaimRecords(BeforePageAttributes):
    """INFINICACHE_0_4_0_BINARY names a build of 0.4.0, which must pass the same tests."""

    variable = "INFINICACHE_0_4_0_BINARY"


class LatestRelease(BeforeClaimRecords):
    """INFINICACHE_LATEST_BINARY names a build of 0.5.0, which must pass the same tests."""

    variable = "INFINICACHE_LATEST_BINARY"
