"""Tests `--preload` and `--preload-pinned`."""

import json
import threading
from typing import Any

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import Hub, random_model
from .images import Image
from .registry import Registry
from .server import Reply, Request
from .system import LOCAL, MIB, WAIT_TIMEOUT, kill, until


class Preload(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.files = random_model("preload")
        self.size = sum(map(len, self.files.values()))
        self.repository = self.hub.add("acme/model", self.files)
        self.bucket = self.hub.bucket("model", "acme/model")

    def report(self, admin: str = "") -> dict[str, Any]:
        return json.loads(fetch(f"http://{admin}" if admin else self.cache.admin, "/report").body)

    def until_source(self, source: str, field: str = "complete", admin: str = "") -> dict[str, Any]:
        """Returns the report of `source`, once its `field` is set."""

        def find() -> list[dict[str, Any]]:
            return [it for it in self.report(admin).get("preload", []) if it["source"] == source and it[field]]

        return until(find, f"{source} has {field}")[0]

    def pinned_bytes(self) -> int:
        return self.report().get("kept", {}).get("pinned_bytes", 0)

    def pin(self, *words: str) -> str:
        server = f"{LOCAL}:{self.cache.port}"
        return self.sandbox.run([self.cache.binary, "pin", *words, "--server", server], check=False).stdout

    def check_sources(self, flag: str) -> None:
        registry = Registry(self.sandbox)
        registry.push("team/app", Image("preload", [2 * MIB, 10]))
        self.hub.add("acme/gated", random_model("gated", 1), access="gated")
        directory = self.sandbox.directory()
        with open(directory / "huge", "wb") as huge:
            huge.truncate(1024 * MIB)
        failures = {
            "files/huge": "--capacity of `up`, to at least",
            "small/": "its quota is",
            "files/later": "no such object",
            "nowhere/": "no policy gives this prefix an origin",
            "hf://acme/gated": "401",
            "hf://acme/model/none": "no file matches",
            "oci://me:hidden@r.test/App": "expected hf://",
        }
        sources = ["model/", "hf://acme/model@main", "oci://r.test/team/app"]
        self.start(
            self.bucket,
            self.hub.bucket("small", "acme/model,quota=1MiB"),
            f"--bucket=files={directory}",
            *mirror_of("huggingface", self.hub),
            *mirror_of("oci", registry, "namespace=r.test"),
            *(f"{flag}={it}" for it in [*failures, *sources]),
        )
        self.assertEqual([it["source"] for it in self.report()["preload"]], [*failures, *sources])
        for source, reason in failures.items():
            until(lambda: reason in self.until_source(source, "failure")["failure"], f"{source} reports {reason}")
            self.assertFalse(self.until_source(source, "failure")["complete"])
        (directory / "later").touch()
        reports = [self.until_source(it) for it in [*sources, "files/later"]]
        self.assertEqual([it["loaded_bytes"] for it in reports[:2]], [self.size] * 2)
        # Everyone may read the model card of a gated repository.
        reports.append(self.until_source("hf://acme/gated", "loaded_bytes"))
        self.assertEqual(self.pinned_bytes(), sum(it["total_bytes"] for it in reports if it["pinned"]))
        self.assertNotIn("hidden", self.cache.logged())

        def read() -> None:
            for name, content in self.files.items():
                self.assert_same(fetch(self.cache.s3, f"/model/{name}").body, content)
                self.assert_same(fetch(self.cache.url, f"/acme/model/resolve/main/{name}").body, content)

        self.assertEqual(self.hub.downloads_during(read), [])

    def test_failing_sources_do_not_stop_the_others(self) -> None:
        self.check_sources("--preload")

    def test_failing_pins_do_not_stop_the_others(self) -> None:
        self.check_sources("--preload-pinned")

    def test_a_declared_pin_outlasts_clients_and_follows_its_branch(self) -> None:
        self.start(self.bucket, "--pin-interval=2s", INFINICACHE_PRELOAD_PINNED="model/\n")
        self.until_source("model/")
        self.assertIn("is declared", self.pin("rm", "model/"))
        self.assertRegex(self.pin("ls"), r"model/ +3 .* cached \(declared\)")
        sent = self.hub.network.sent
        self.assertEqual(self.cache.redis(b"FLUSHALL"), b"+OK\r\n")
        until(lambda: self.hub.network.sent >= sent + self.size == sent + self.pinned_bytes(), "it is pinned again")
        self.repository.commit(self.files | {"new": b"123"})
        until(lambda: self.until_source("model/")["loaded_bytes"] == self.size + 3, "the pin follows its branch")

    def test_the_file_changes_the_sources_of_a_running_leader(self) -> None:
        file = self.sandbox.directory() / "preload.json"
        file.write_text('\ufeff[{"source": "model/", "pin": true}]\r\n')
        self.start(self.bucket, *mirror_of("huggingface", self.hub), f"--preload-file={file}")
        self.until_source("model/")
        proxies = self.cache.proxies()
        file.write_text('[{"source": "hf:')
        until(lambda: "file_stale" in self.cache.logged(), "the truncated file is reported")
        self.assertEqual(self.pinned_bytes(), self.size)
        source = "hf://acme/model/*.safetensors"
        file.write_text(json.dumps([{"source": source}]))
        self.assertEqual(self.until_source(source)["loaded_bytes"], len(self.files["model.safetensors"]))
        until(lambda: not self.pinned_bytes(), "the pin is released")
        self.assertEqual((len(self.report()["preload"]), self.cache.proxies()), (1, proxies))

    def test_progress_within_a_file_is_reported_and_the_next_leader_fetches_nothing(self) -> None:
        resume = threading.Event()
        self.addCleanup(resume.set)

        def hold_second_page(request: Request) -> Reply:
            if not request.headers["range"].startswith("bytes=0-"):
                resume.wait(WAIT_TIMEOUT)
            return self.hub.downloads.download(request)

        self.hub.downloads.answer = hold_second_page
        source = "model/model.safetensors"
        self.start(self.bucket, f"--preload={source}", "--proxies=2", "--origin-timeout=2m")
        leader, _ = self.cache.roles()
        report = self.until_source(source, "loaded_bytes", leader["admin"])
        self.assertEqual((report["loaded_bytes"], report["total_bytes"], report["complete"]), (8 * MIB, 9 * MIB, False))
        resume.set()
        self.until_source(source, admin=leader["admin"])

        def fail_over() -> None:
            kill(leader["pid"])
            until(lambda: leader not in self.cache.proxies(), "the leader has exited")
            self.until_source(source, admin=self.cache.roles()[0]["admin"])

        self.assertEqual(self.hub.downloads_during(fail_over), [])

    def test_content_that_is_parked_during_the_load_counts_as_loaded(self) -> None:
        def wait_for_parking(request: Request) -> Reply:
            until(lambda: self.report()["parked_bytes"] >= 1000, "the first file is parked")
            return self.hub.downloads.download(request)

        self.repository.commit({"first.txt": bytes(1000), "second.bin": b"2"})
        self.hub.downloads.answer = wait_for_parking
        store = f"--store={self.sandbox.directory()}"
        self.start(self.bucket, store, "--park-after=2s", "--preload=model/", "--origin-timeout=2m")
        self.until_source("model/")
        self.assertNotIn("evicted or lost", self.cache.logged())

    def test_a_loaded_cache_hibernates(self) -> None:
        self.start(self.bucket, "--preload=model/", "--idle-window=1s", "--hibernate-after=5s")
        until(lambda: not self.cache.proxies(), "the cache hibernates")
        self.assertIn('event="preloaded"', self.cache.logged())
