"""Tests that the command's requests to a hub grow with the files that it reads, and not with bytes or readers."""

import re

from .cache import NO_RECHECKS, mirror_of
from .case import Case, together
from .clients import Response, bearer, fetch, hub_client
from .hub import Hub, random_model, token_of
from .models import sharded_model
from .server import Request
from .system import MIB

PAGE = 8 * MIB
WEIGHTS = "model.safetensors"


class MirroredHub(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.start(*mirror_of("huggingface", self.hub, NO_RECHECKS)).wake()


class Links(MirroredHub):
    def read_page(self, page: int, token: str = "") -> Response:
        headers = {"Range": f"bytes={page * PAGE}-{page * PAGE + 99}", **bearer(token)}
        return fetch(self.cache.url, f"/acme/model/resolve/main/{WEIGHTS}", headers)

    def test_a_cold_get_resolves_each_file_once(self) -> None:
        token = self.hub.token("alice")
        for name, access, credential in (
            ("anonymous", "public", ""),
            ("user", "public", token),
            ("gated", "gated", token),
        ):
            with self.subTest(name):
                files = sharded_model(name, 1, 3 * PAGE)
                self.hub.add(f"acme/{name}", files, access=access, readers=["alice"])
                self.assert_same(self.get_directory(f"hf://acme/{name}", HF_TOKEN=credential), files)
                self.hub.assert_few_requests(f"acme/{name}")

    def test_readers_with_one_token_share_their_requests(self) -> None:
        token = self.hub.token("alice")

        def cost(name: str, readers: int) -> list[int]:
            files = sharded_model(name, 2, PAGE + MIB)
            self.hub.add(name, files, access="gated", readers=["alice"])

            def read(_: int) -> None:
                self.assert_same(self.get_directory(f"hf://{name}", HF_TOKEN=token), files)

            self.hub.main.requests.clear()
            together(readers, read)
            return [len(self.hub.counted(bucket)) for bucket in ("api", "resolvers")]

        alone = cost("acme/alone", 1)
        shared = cost("acme/shared", 8)
        # A reader that arrives just as a request ends may repeat it.
        for of_one, of_eight in zip(alone, shared):
            self.assertLess(of_eight, 2 * of_one)

    def test_an_expired_link_is_replaced_once_for_all_readers(self) -> None:
        files = random_model("expired", 4 * PAGE + MIB)
        self.hub.add("acme/model", files)
        self.assertEqual(self.read_page(4).status, 206)
        self.hub.downloads.links.clear()
        self.hub.main.requests.clear()
        for page, response in enumerate(together(4, self.read_page)):
            self.assertEqual(response.body, files[WEIGHTS][page * PAGE :][:100])
        self.assertEqual(self.hub.requests_by_file("acme/model"), {WEIGHTS: 1})

    def test_nobody_reads_by_the_link_of_another(self) -> None:
        self.hub.add("acme/model", random_model("gated", 3 * PAGE), access="gated", readers=["alice", "carol"])
        alice, bob, carol = map(self.hub.token, ("alice", "bob", "carol"))
        self.assertEqual(self.read_page(0, alice).status, 206)
        for token, status in ("", 401), (bob, 403), ("hf_invalid", 401):
            # The first page is cached, and the second would need the link.
            self.assertEqual([self.read_page(page, token).status for page in (0, 1)], [status, status])
            refused = self.cache.command("get", f"hf://acme/model/{WEIGHTS}", check=False, HF_TOKEN=token)
            self.assertEqual((refused.returncode, len(refused.stdout)), (5, 0))
        self.assertEqual(self.read_page(2, carol).status, 206)
        self.assertIn(carol, [token_of(request) for request in self.hub.counted("resolvers") if request.status == 302])


def lists_everything(requests: list[Request]) -> bool:
    return any(re.search(r"/tree/[^/]+/?$", it.path) and "recursive=t" in it.target.lower() for it in requests)


class Listings(MirroredHub):
    def add(self, name: str, count: int) -> dict[str, bytes]:
        """Adds a repository with `count` files, of which two are in `part`."""
        files = {"README.md": b"card", "part/a": b"a", "part/sub/b": b"b"}
        files |= {f"rest/{number}": b"%d" % number for number in range(count - len(files))}
        self.hub.add(name, files)
        return files

    def test_get_and_ls_list_only_their_path(self) -> None:
        for number, (command, path, expected) in enumerate(
            [
                ("get", "README.md", "^card$"),
                ("get", "rest/7", "^7$"),
                ("ls", "rest/7", r"^[^\n]*rest/7\n$"),
                ("ls", "part", r"^[^\n]*part/a\n[^\n]*part/sub/b\n$"),
            ]
        ):
            with self.subTest(f"{command} {path}"):
                # Listing `rest` alone would take 33 requests.
                self.add(f"acme/{number}", 100)
                self.hub.main.requests.clear()
                self.assertRegex(self.cache.command(command, f"hf://acme/{number}/{path}").stdout, expected)
                self.assertLessEqual(len(self.hub.counted("api")), 5)
        self.add("acme/directory", 100)
        self.hub.main.requests.clear()
        self.assertEqual(self.get_directory("hf://acme/directory/part"), {"a": b"a", "sub/b": b"b"})
        self.assertLessEqual(len(self.hub.counted("api")), 5)

    def test_warm_and_stat_list_everything_up_to_1000_files(self) -> None:
        self.hub.page_size = 1000
        for command in ("warm", "stat"):
            for count in (1000, 1001):
                with self.subTest(f"{command} of {count} files"):
                    self.add(f"acme/{command}-{count}", count)
                    self.hub.main.requests.clear()
                    self.cache.command(command, f"hf://acme/{command}-{count}/part")
                    self.assertEqual(lists_everything(self.hub.main.requests), count == 1000)

    def test_a_warmed_path_serves_other_clients_in_an_outage(self) -> None:
        files = self.add("acme/model", 10)
        self.cache.command("warm", "hf://acme/model/part")
        with self.hub.down():
            self.assertCountEqual(hub_client().HfApi(endpoint=self.cache.url).list_repo_files("acme/model"), files)
            self.assertEqual(self.snapshot("acme/model", allow_patterns="part/*"), {"part/a": b"a", "part/sub/b": b"b"})
