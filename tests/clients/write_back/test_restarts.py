"""What becomes of a backlog when processes stop."""

import os
import signal

from mirrors.cache import Cache
from mirrors.clients import fetch
from mirrors.system import LOCAL, MIB, WAIT_TIMEOUT, freeze, until

from .case import Case
from .origin import KEYS, client

SHARD = os.urandom(2 * MIB)
OBJECTS = {"shard": SHARD, "commit": b"small"}


class BacklogCase(Case):
    def write_backlog(self) -> None:
        self.origin.fault = "deny"
        for key, body in OBJECTS.items():
            self.put(key, body)

    def assert_flushes(self) -> None:
        self.origin.fault = ""
        self.command("flush ckpt")
        self.assert_origin_has(OBJECTS)


class Losses(BacklogCase):
    def test_loss_is_named_and_holds_later_writes(self) -> None:
        self.start(hosts="a" * 8, flags="--node-dead-after 15s --recovery-deadline 5s")
        self.write_backlog()
        self.restart(nodes=3)
        self.origin.fault = ""
        self.assertIn("ckpt/shard", self.command("flush ckpt", succeeds=False))
        self.assertRegex(self.log.read_text(), "write_back_lost.*ckpt/shard")
        self.assertIn("ckpt/shard", self.page("/"))
        self.assert_metric("lost_objects", 1)
        self.assert_metric("held_objects", 1)
        with self.fails("NoSuchKey"):
            self.get("shard")
        self.assertIn("whole bucket", self.command("flush ckpt/s --discard-held", succeeds=False))
        self.assertIn("gave up 2 writes", self.command("flush ckpt --discard-held"))
        self.assertEqual(self.origin.changed, [])

    def test_leader_that_starts_empty_names_the_backlog(self) -> None:
        self.start(flags="--node-dead-after 15s --recovery-deadline 5s")
        self.write_backlog()
        self.restart(nodes=5)
        until(lambda: self.backlog()["lost"] == ["ckpt/shard", "ckpt/commit"], "the losses are named")

    def test_flush_fails_after_an_empty_restart_until_that_is_acknowledged(self) -> None:
        def stop_and_restart() -> None:
            self.proxy.terminate()
            self.proxy.wait(WAIT_TIMEOUT)
            self.restart(nodes=6)

        witness = f"--witness file:{self.sandbox.root}/witness"
        self.start(flags=f"--peers {LOCAL}:{self.port + 4} {witness} --recovery-deadline 5s")
        self.write_backlog()
        self.assert_flushes()
        stop_and_restart()
        self.command("flush ckpt")

        self.write_backlog()
        self.restart(nodes=6)
        self.origin.fault = ""
        self.assertIn("--skip-lost", self.command("flush ckpt", succeeds=False))
        self.assertIn("--skip-lost", self.page("/"))
        self.assertIn(b"--skip-lost", fetch(self.s3.meta.endpoint_url, "/ckpt?ic-unflushed").body)
        self.s3.copy_object(Bucket="ckpt", Key="copy", CopySource="ckpt/shard")
        stop_and_restart()
        self.assertIn("--skip-lost", self.command("flush ckpt/other", succeeds=False))
        self.command("flush ckpt --skip-lost")
        stop_and_restart()
        self.command("flush ckpt")


class Stops(BacklogCase):
    def test_backlog_outlives_its_bucket(self) -> None:
        self.start(flags="--final-flush-timeout 1s")
        self.write_backlog()
        self.proxy.terminate()
        self.proxy.wait(WAIT_TIMEOUT)
        self.assertRegex(self.log.read_text(), "final_flush_incomplete.*ckpt/shard")
        self.restart(bucket="other")
        until(lambda: "no longer has an origin" in (self.backlog()["failure"] or ""), "the failure is reported")
        self.restart(bucket=f"ckpt={self.origin.url},write=through")
        self.origin.fault = ""
        self.put("last")
        self.assertEqual(self.origin.changed, ["shard", "commit", "last"])

    def test_leader_flushes_while_all_nodes_stop(self) -> None:
        self.start()
        self.write_backlog()
        for process in [*self.nodes, self.proxy]:
            process.terminate()
        until(lambda: self.log.read_text().count("final_flush_progress") > 1, "the proxy waits")
        self.origin.fault = ""
        self.proxy.wait(WAIT_TIMEOUT)
        self.assert_origin_has(OBJECTS)

    def test_up_flushes_before_it_stops(self) -> None:
        flags = ["--proxies", "2", "--bucket", f"ckpt={self.origin.url},write=back,survive=nodes"]
        cache = Cache(self.sandbox, flags, **KEYS)
        self.log, self.s3 = cache.log, client(cache.s3)
        cache.roles()
        self.write_backlog()
        cache.process.terminate()
        until(lambda: cache.logged().count("final_flush_progress") > 3, "the usual grace period is over")
        self.origin.fault = ""
        self.assertEqual(cache.process.wait(WAIT_TIMEOUT), 0)
        self.assert_origin_has(OBJECTS)

    def test_up_waits_for_a_leader_to_flush(self) -> None:
        self.stop_up_while_frozen(proxies=2)

    def test_up_waits_for_its_only_proxy_to_flush(self) -> None:
        self.stop_up_while_frozen(proxies=1)

    def stop_up_while_frozen(self, proxies: int) -> None:
        flags = ["--proxies", str(proxies), "--bucket", f"ckpt={self.origin.url},write=back,survive=nodes"]
        cache = Cache(self.sandbox, flags, **KEYS)
        self.log, self.s3 = cache.log, client(cache.s3)
        if proxies > 1:
            cache.roles()
        self.write_backlog()
        pids = [proxy["pid"] for proxy in cache.proxies()]
        self.assertEqual(len(pids), proxies)
        try:
            for pid in pids:
                freeze(pid)
            cache.process.terminate()
            until(lambda: "final_flush_awaits_leader" in cache.logged(), "`up` has noticed it")
        finally:
            self.origin.fault = ""
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
        self.assertEqual(cache.process.wait(WAIT_TIMEOUT), 0)
        self.assert_origin_has(OBJECTS)

    def test_up_fails_if_it_gives_up_a_backlog(self) -> None:
        for timeout, interrupts in ("1s", False), ("5m", True):
            flags = ["--final-flush-timeout", timeout, "--bucket", f"ckpt={self.origin.url},write=back,survive=nodes"]
            cache = Cache(self.sandbox, flags, **KEYS)
            self.log, self.s3 = cache.log, client(cache.s3)
            self.write_backlog()
            cache.process.terminate()
            if interrupts:
                until(lambda it=cache: "final_flush_progress" in it.logged(), "the final flush runs")
                cache.process.terminate()
            self.assertEqual(cache.process.wait(WAIT_TIMEOUT), 1)
            self.assertIn("final_flush_incomplete", cache.logged())
