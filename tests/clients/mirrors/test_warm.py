"""Tests that `infinicache warm` reads its arguments and variables as people write them."""

import contextlib
import http.client
import json
import os
import random
import select
import socket
import socketserver
import threading

from .cache import mirror_of
from .case import Case
from .clients import fetch
from .hub import MIB, Hub, data_set, random_model
from .images import Image
from .registry import Registry, basic
from .server import Network, Reply, Server
from .system import LOCAL, WAIT_TIMEOUT

# The ways in which a value comes out of a file, a Secret or an env file.
WRAPPINGS = ("{}\n", "\ufeff{}\r\n", '"{}"', " '{}'\r")


@contextlib.contextmanager
def relay_without(command, port):
    """Yields the address of a relay to `port` that closes each connection on which `command` arrives."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((LOCAL, port)) as server, contextlib.suppress(ConnectionError):
                peers = {self.request: server, server: self.request}
                while readable := select.select(list(peers), [], [], WAIT_TIMEOUT)[0]:
                    data = readable[0].recv(1 << 16)
                    if not data or (readable[0] is self.request and command in data):
                        return
                    peers[readable[0]].sendall(data)

    with socketserver.ThreadingTCPServer((LOCAL, 0), Relay) as relay:
        threading.Thread(target=relay.serve_forever).start()
        try:
            yield f"{LOCAL}:{relay.server_address[1]}"
        finally:
            relay.shutdown()


class Warm(Case):
    def warm(self, *arguments, check=True, **environment):
        return self.sandbox.run([self.cache.binary, "warm", *arguments], check=check, **environment)

    def test_values_may_have_quotes_line_breaks_and_other_letter_case(self):
        hub, registry = Hub(self.sandbox), Registry(self.sandbox)
        hub.add("acme/gated", random_model("written", 10), access="gated", readers=["alice"])
        registry.push("team/app", Image("written", [10]), readers=["alice"])
        token, password = hub.token("alice"), registry.credentials("alice")
        cache = self.start(*mirror_of("huggingface", hub), *mirror_of("oci", registry, "namespace=r.test")).wake()
        spellings = [
            (cache.address, "HF://acme/gated/", "OCI://R.test/team/app/", token, password),
            (f"HTTP://{cache.address}/", "hf://Models/acme/gated", "oci://team/app", f"Bearer {token}", password),
            (f"{cache.url}/v2/", "hf://hf.co/acme/gated@main", "oci://team/app", token, basic(password).split()[1]),
            (cache.url, "hf://acme/gated", "oci://r.test/team/app", token, password),
        ]
        for wrapping, spelling in zip(WRAPPINGS, spellings, strict=True):
            url, model, image, for_hub, for_registry = map(wrapping.format, spelling)
            variables = {"INFINICACHE_MIRROR_URL": url, "HF_TOKEN": for_hub, "INFINICACHE_REGISTRY_AUTH": for_registry}
            with self.subTest(wrapping):
                result = self.warm(model, image, "--platform", "Linux/x86_64", **variables)
                self.assertIn("warmed 5 objects", result.stdout)

        for name, value in [("HF_TOKEN", "secret\nother"), ("INFINICACHE_REGISTRY_AUTH", "secret!")]:
            result = self.warm("hf://acme/gated", "--mirror-url", cache.url, check=False, **{name: value})
            self.assertEqual(result.returncode, 2, result.stdout)
            self.assertIn(f"{name}: expected", result.stdout)
            self.assertNotIn("secret", result.stdout)

    def test_model_must_stay_on_the_nodes_or_in_the_store(self):
        hub, origin = Hub(self.sandbox), self.sandbox.directory()
        hub.add("acme/sharded", {f"{number}.safetensors": os.urandom(4 * MIB) for number in range(6)})
        (origin / "weights").write_bytes(os.urandom(24 * MIB))
        for limit, status in ("8MiB", 5), ("1GiB", 0):
            flags = [*mirror_of("huggingface", hub), f"--bucket=models=file://{origin}"]
            flags += [f"--store={self.sandbox.directory()}", f"--store-max-bytes={limit}"]
            cache = self.start(*flags, pool="--nodes 4 --data 2 --parity 1 --memory 16MiB").wake()
            cache.warm("--pin", "models/")
            result = cache.warm("hf://acme/sharded", "--jobs", "1", check=False)
            self.assertEqual(result.returncode, status, result.stdout)

    def test_success_means_that_all_is_cached_whatever_the_room(self):
        statuses = set()
        for seed in range(8):
            draw = random.Random(seed)
            hub, origin = Hub(self.sandbox), self.sandbox.directory()
            shards = {f"{number}.safetensors": draw.randbytes(4 * MIB) for number in range(draw.randint(3, 7))}
            hub.add("acme/sharded", shards)
            (origin / "sharded").mkdir()
            for name, content in shards.items():
                (origin / "sharded" / name).write_bytes(content)
            (origin / "pinned").write_bytes(draw.randbytes(draw.choice([1, 24, 24]) * MIB))
            flags = [*mirror_of("huggingface", hub), f"--bucket=models=file://{origin}"]
            if limit := draw.choice([None, "4MiB", "8MiB", "1GiB"]):
                flags += [f"--store={self.sandbox.directory()}", f"--store-max-bytes={limit}"]
            cache = self.start(*flags, pool="--nodes 4 --data 2 --parity 1 --memory 16MiB").wake()
            cache.warm("--pin", "models/pinned")
            name = draw.choice(["hf://acme/sharded", "hf://acme/sharded", "models/sharded/"])
            result = cache.warm(name, "--jobs", str(draw.randint(1, 2)), check=False)
            statuses.add(result.returncode)
            if result.returncode == 0:
                total = json.loads(cache.command("cached", name, "--json").stdout)["total"]
                found = total["cached_bytes"] + total["parked_bytes"]
                self.assertEqual(found, len(shards) * 4 * MIB, f"seed {seed}: {result.stdout}")
            cache.process.terminate()
        self.assertEqual(statuses, {0, 5})

    def test_content_that_cannot_be_checked_is_a_failure(self):
        origin = self.sandbox.directory()
        (origin / "weights").write_bytes(os.urandom(MIB))
        cache = self.start(f"--bucket=models=file://{origin}").wake()
        with relay_without(b"IC.CACHED", cache.port) as address:
            result = self.warm("--server", address, "models/", check=False)
        self.assertNotEqual(result.returncode, 0, result.stdout)
        self.assertIn("cannot check that it is cached", result.stdout)

    def test_content_that_finds_no_room_is_a_failure(self):
        hub, origin = Hub(self.sandbox), self.sandbox.directory()
        hub.add("acme/late", random_model("late", 24 * MIB))
        hub.add("acme/sharded", {f"{number}.safetensors": os.urandom(4 * MIB) for number in range(6)})
        for name in "pinned", "late":
            (origin / name).mkdir()
            (origin / name / "weights").write_bytes(os.urandom(24 * MIB))
        flags = [*mirror_of("huggingface", hub), f"--bucket=models=file://{origin}"]
        cache = self.start(*flags, pool="--nodes 4 --data 2 --parity 1 --memory 16MiB").wake()
        cache.warm("--pin", "models/pinned/")
        # The pinned file must not count for the selected one.
        buckets = ["models/late"], ["models/", "--include", "late/"]
        for arguments in *buckets, ["hf://acme/late"], ["hf://acme/sharded", "--jobs", "1"]:
            result = cache.warm(*arguments, check=False)
            self.assertEqual(result.returncode, 5, result.stdout)
            self.assertIn("other content may take the room", result.stdout)

    def test_a_gguf_repository_is_warmed_even_if_the_hub_refuses_its_manifests(self):
        hub = Hub(self.sandbox)
        hub.add("acme/model", {"model-Q8_0.gguf": b"GGUF"})
        hub.intercept = lambda request: request.path.startswith("/v2/") and Reply(401)
        cache = self.start(*mirror_of("huggingface", hub)).wake()
        cache.warm("hf://acme/model")
        self.assertIn(401, [it.status for it in hub.requests()])
        with hub.down():
            for target in ("/api/models/acme/model/revision/main", "/acme/model/resolve/main/model-Q8_0.gguf"):
                self.assertEqual(fetch(cache.url, target).status, 200, target)

    def test_an_answer_in_the_millisecond_of_a_refusal_outlasts_it(self):
        hub = Hub(self.sandbox)
        names = [f"acme/model{it}" for it in range(40)]
        for name in names:
            hub.add(name, {"config.json": b"{}"})
        hub.intercept = lambda request: "/tree/" in request.path and Reply(401)
        cache = self.start(*mirror_of("huggingface", hub)).wake()
        with contextlib.closing(http.client.HTTPConnection(cache.address)) as connection:
            for name in names:
                for operation, status in (("tree", 401), ("revision", 200)):
                    connection.request("GET", f"/api/models/{name}/{operation}/main")
                    with connection.getresponse() as response:
                        self.assertEqual(response.status, status, response.read())
        with hub.down():
            for name in names:
                self.assertEqual(fetch(cache.url, f"/api/models/{name}/revision/main").status, 200, name)

    def test_the_mirror_may_be_below_a_path_of_an_ingress(self):
        hub = Hub(self.sandbox)
        hub.add("acme/squares", data_set(), kind="dataset")
        cache = self.start(*mirror_of("huggingface", hub)).wake()

        def forward(request):
            if not request.target.startswith("/mirror/"):
                return Reply(404)
            response = fetch(cache.url, request.target.removeprefix("/mirror"), request.headers)
            return Reply(response.status, {name.title(): it for name, it in response.headers.items()}, response.body)

        ingress = Server(self.sandbox, Network(), forward)
        result = self.warm("hf://datasets/acme/squares", "--mirror-url", f"{ingress.url}/mirror/")
        self.assertIn(f"warmed {len(data_set())} objects", result.stdout)
