"""An administrator's way out when the origin forbids one write."""

from mirrors.system import until

from .case import Case
from .origin import Relay


class Forbidding(Relay):
    """Makes MinIO deny each change of a key that contains "forbidden"."""

    def relay(self) -> None:
        if "forbidden" in self.path:
            revoked = self.headers["authorization"].replace("=tests/", "=revoked/")
            self.headers.replace_header("authorization", revoked)
        super().relay()

    do_PUT = do_POST = do_DELETE = relay


class GiveUp(Case):
    def setUp(self) -> None:
        super().setUp()
        self.origin.RequestHandlerClass = Forbidding
        self.start(",survive=nodes,origin-timeout=2s")

    def until_blocked_by(self, key: str) -> None:
        until(lambda: "failing" in self.command(f"flush ckpt/{key} --list"), "the write fails")

    def confirmed(self, line: str) -> str:
        return f"{line} --confirm {self.command(line).split()[-1]}"

    def test_one_write_is_given_up_alone(self) -> None:
        self.origin.put("forbidden", b"kept")
        self.s3.delete_object(Bucket="ckpt", Key="forbidden")
        self.put("a", b"first")
        self.put("a", b"second")
        self.until_blocked_by("forbidden")
        self.assertRegex(
            self.command("flush ckpt --list"), r"failing +delete +ckpt/forbidden .*403.*\n(held +put .* ckpt/a\n){2}$"
        )
        skipped = self.command("flush ckpt --skip-lost --timeout 2s", succeeds=False)
        self.assertRegex(skipped, r"(?s)warning: .*gave up 0 writes.*forbidden")
        self.assertIn("no unflushed write", self.command("flush ckpt/forb --give-up", succeeds=False))
        self.assertIn("no later write", self.command("flush ckpt/forbidden --give-up --with a", succeeds=False))

        line = "flush ckpt/forbidden --give-up"
        self.assertRegex(self.command(line), r"(?s)give up 1 write.*release 2 later writes.*ckpt/a")
        stale = self.confirmed(line)
        self.put("b")
        self.assertIn("preview again", self.command(stale, succeeds=False))
        self.assert_origin_has({"forbidden": b"kept"})

        current = self.confirmed(line)
        self.put("a", b"third")
        self.assertIn("gave up 1 write", self.command(current))
        self.assert_origin_has({"forbidden": b"kept", "a": b"third", "b": b"small"})
        self.assertEqual(self.get("forbidden"), b"kept")

    def test_held_write_is_given_up_behind_the_blocking_one(self) -> None:
        for key in ("forbidden", "a", "b"):
            self.put(key)
        self.until_blocked_by("forbidden")
        line = "flush ckpt/a --give-up --timeout 2s"
        self.assertIn('"ckpt/forbidden" would still hold', self.command(line))
        self.assertRegex(self.command(self.confirmed(line), succeeds=False), r"(?s)gave up 1 write.*2 writes left")

    def test_rotation_stays_given_up_after_a_failover(self) -> None:
        good = {"run/1/shard": b"weights", "run/latest": b"1"}
        for key, body in good.items():
            self.put(key, body)
        self.command("flush ckpt")
        self.put("run/2/forbidden")
        # This keeps the writes after it in the backlog once the first is given up.
        self.put("other/forbidden")
        self.put("run/latest", b"2")
        self.s3.delete_object(Bucket="ckpt", Key="run/1/shard")
        self.put("other/result")
        self.until_blocked_by("run/2/forbidden")

        line = self.confirmed("flush ckpt/run/2/forbidden --give-up --with ckpt/run/")
        self.assertIn("gave up 3 writes", self.command(f"{line} --timeout 2s", succeeds=False))
        self.assertEqual({key: self.get(key) for key in good}, good)
        listed = self.s3.list_objects_v2(Bucket="ckpt", Prefix="run/")["Contents"]
        self.assertEqual([entry["Key"] for entry in listed], list(good))
        self.until_blocked_by("other/forbidden")

        self.restart()
        self.until_blocked_by("other/forbidden")
        self.assertEqual({key: self.get(key) for key in good}, good)
        self.command(self.confirmed("flush ckpt/other/forbidden --give-up"))
        self.assert_origin_has({**good, "other/result": b"small"})
        self.assertNotIn("write_back_lost", self.log.read_text())
