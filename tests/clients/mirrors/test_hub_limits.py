"""Tests what a hub can cost its origins and mirrors: requests for links, and memory for documents."""

import json
import re
from pathlib import Path

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import Hub, random_model
from .server import Reply, Request
from .system import MIB

KEY = "model.safetensors"
PAGE = 8 * MIB


class Links(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.files = random_model("links", 6 * PAGE)

    def read_page(self, bucket: str, page: int) -> int:
        return fetch(
            self.cache.s3, f"/{bucket}/{KEY}", headers={"Range": f"bytes={page * PAGE + 9}-{page * PAGE + 9}"}
        ).status

    def test_the_pages_of_a_file_share_one_link(self) -> None:
        commit = self.hub.add("acme/model", self.files | {"first.bin": bytes(3 * PAGE)}).refs["main"]
        web = f"{self.hub.url}/acme/model/resolve/main,origin-redirect-host={self.hub.downloads.address}"
        self.start(self.hub.bucket("hub", f"acme/model@{commit}"), f"--bucket=web={web},revalidate-after=never").wake()
        # The first pages from a web server find out that it has links.
        self.assertEqual(fetch(self.cache.s3, "/web/first.bin").status, 200)
        for bucket in ("hub", "web"):
            self.hub.main.requests.clear()
            self.assert_same(fetch(self.cache.s3, f"/{bucket}/{KEY}").body, self.files[KEY])
            self.assertEqual([request for request in self.hub.downloads.requests if request.status == 403], [])
            # The leader and the gateway each find the version, and get a link.
            self.assertLessEqual(len(self.hub.main.requests), 4, self.hub.main.requests)

    def test_a_link_serves_only_the_token_that_got_it(self) -> None:
        commit = self.hub.add("acme/model", self.files, access="gated", readers=["alice"]).refs["main"]
        token = self.sandbox.root / "token"
        token.write_text(self.hub.token("alice"))
        origin = f"acme/model@{commit}"
        buckets = [self.hub.bucket("own", f"{origin},origin-token-file={token}"), self.hub.bucket("other", origin)]
        self.start(*buckets, *mirror_of("huggingface", self.hub)).wake()
        self.assertEqual(self.read_page("own", 5), 206)
        self.assertEqual(self.read_page("other", 5), 403)
        self.assertEqual(fetch(self.cache.url, f"/acme/model/resolve/{commit}/{KEY}").status, 401)
        token.write_text(self.hub.token("bob"))
        self.assertEqual(self.read_page("own", 2), 403)


class Documents(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.commit = self.hub.add("acme/model", {"a": b""}).refs["main"]
        buckets = [self.hub.bucket("branch", "acme/model"), self.hub.bucket("commit", f"acme/model@{self.commit}")]
        self.start(*buckets, *mirror_of("huggingface", self.hub)).wake()

    def peak(self) -> int:
        """Returns the most memory that the proxy has had, in bytes."""
        status = Path(f"/proc/{self.cache.proxies()[0]['pid']}/status").read_text()
        return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) << 10

    def test_many_small_values_take_little_memory(self) -> None:
        # As a tree, these 2 MiB take 190 MiB.
        values = json.dumps([{"": {"": 0}}] * 150_000).encode()
        description = b'{"sha":"%s","siblings":%s}' % (self.commit.encode(), values)
        headers = {"Content-Type": "application/json"}
        self.hub.intercept = lambda request: Reply(
            200, dict(headers), values if "/tree/" in request.path else description
        )
        before = self.peak()
        self.assertIn(b"a valid listing", fetch(self.cache.s3, "/branch?list-type=2").body)
        self.assertEqual(fetch(self.cache.url, "/v2/hf.co/acme/model/manifests/latest").status, 502)
        self.assertIn("not that of a hub", self.cache.warm("--pin", "hf://acme/model", check=False).stdout)
        with self.hub.down():
            self.assertEqual(fetch(self.cache.url, f"/acme/model/resolve/{self.commit}/absent").status, 404)
        self.assertLess(self.peak() - before, 100 * MIB)

    def test_endless_long_names_are_refused_at_the_limit(self) -> None:
        page = json.dumps([{"type": "file", "size": 1, "path": "%" * 60_000}] * 70).encode()

        def list_forever(request: Request) -> Reply | None:
            link = f'<{self.hub.url}{request.path}?cursor={len(self.hub.main.requests)}>; rel="next"'
            # The count keeps a cache without a limit from exhausting the machine.
            if "/tree/" in request.path and len(self.hub.main.requests) < 30:
                return Reply(200, {"Link": link, "Content-Type": "application/json"}, page)
            return None

        self.hub.intercept = list_forever
        self.assertIn(b"32 MiB of names", fetch(self.cache.s3, "/commit?list-type=2").body)
        self.assertIn("more than 128 MiB", self.cache.warm("hf://acme/model", check=False).stdout)
