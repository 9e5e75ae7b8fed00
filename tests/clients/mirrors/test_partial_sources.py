"""Tests pins and preloads of which only a part is wanted, or can be read."""

import json

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import Hub
from .server import Reply, Request
from .system import LOCAL, until

SIZE = 1000


class PartialSources(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        # The refused files are listed first.
        names = ["a<denied>.txt", "archived.txt", "config.json", "model.bin", "onnx/model.bin", "x/config.json"]
        self.hub.add("acme/model", {name: name.encode().ljust(SIZE) for name in names})
        self.flags = [self.hub.bucket("model", "acme/model"), *mirror_of("huggingface", self.hub), "--pin-interval=1s"]

    def refuse(self, request: Request) -> Reply | None:
        is_refused = "denied" in request.path or ("archived" in request.path and request.method == "GET")
        return Reply(403) if is_refused else None

    def report(self) -> dict:
        return json.loads(fetch(self.cache.admin, "/report").body)

    def pins(self) -> str:
        return self.sandbox.run([self.cache.binary, "pin", "ls", "--server", f"{LOCAL}:{self.cache.port}"]).stdout

    def is_on_status_page(self) -> bool:
        return b"cannot fetch a&lt;denied&gt;.txt, archived.txt: " in fetch(self.cache.admin, "/").body

    def test_refused_objects_do_not_stop_a_preload(self) -> None:
        self.hub.intercept = self.refuse
        self.start(*self.flags, "--preload=model/", "--preload-pinned=hf://acme/model")

        def has_the_rest(source: dict) -> bool:
            return source["loaded_bytes"] == 4 * SIZE and all(
                name in str(source["failure"]) for name in ("denied>", "archived")
            )

        until(lambda: all(map(has_the_rest, self.report()["preload"])), "the other objects are loaded")
        until(self.is_on_status_page, "the status page names the objects")
        self.hub.intercept = lambda _: None
        until(lambda: all(source["complete"] for source in self.report()["preload"]), "all objects are loaded")

    def test_refused_objects_do_not_stop_a_pin(self) -> None:
        self.hub.intercept = self.refuse
        self.start(*self.flags).wake()
        result = self.cache.warm("--pin", "model/a<denied>.txt", "model/", check=False)
        self.assertNotEqual(result.returncode, 0)
        self.assertEqual(self.report()["kept"]["pinned_bytes"], 4 * SIZE)
        self.assertIn("retrying: cannot fetch model/a<denied>.txt, model/archived.txt: ", self.pins())
        until(lambda: b"model/archived.txt" in fetch(self.cache.admin, "/").body, "the status page names the object")
        self.hub.intercept = lambda _: None
        until(lambda: "pin_failures" not in self.report(), "the pin is complete")
        self.assertEqual(self.report()["kept"]["pinned_bytes"], 6 * SIZE)

    def test_patterns_select_files(self) -> None:
        self.start(*self.flags).wake()
        result = self.cache.warm("--pin", "hf://acme/model/*.json", "hf://acme/model@main/model*")
        self.assertIn("pinned 3 objects", result.stdout)
        self.assertEqual([request for request in self.hub.requests() if "onnx" in request.path], [])
