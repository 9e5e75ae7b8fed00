"""Tests that a cache hit is no permission, and that a mirror is not an open proxy."""

import itertools
import socket

from .cache import mirror_of
from .case import Case
from .clients import authorize, bearer, fetch, fetch_from_registry
from .hub import Hub, random_model
from .images import Image
from .registry import Registry, basic
from .server import Network, Reply, Server
from .system import LOCAL, MIB, WAIT_TIMEOUT, until

WEIGHTS = "model.safetensors"
# A HEAD or a conditional request would tell a file's size and hash.
READS = [("GET", {}), ("HEAD", {}), ("GET", {"Range": "bytes=0-99"}), ("GET", {"If-None-Match": "*"})]
WRITES = ("PUT", "POST", "PATCH", "DELETE")
LONG = "ttl=1h,auth-ttl=1h"
SHORT = "ttl=1h,auth-ttl=1s"


class Permissions(Case):
    def assert_refused(self, send, targets):
        """Asserts that `send(target, headers=, method=)` learns nothing about any target."""
        for target in targets:
            for method, headers in READS:
                response = send(target, headers=headers, method=method)
                what = f"{method} {target} {headers}: {response.status}\n{response.headers}"
                self.assertTrue(response.status >= 400 and response.status != 416, what)
                self.assertLess(len(response.body), 1000, what)
                for name in ("ETag", "X-Linked-Etag", "X-Linked-Size", "Docker-Content-Digest", "Content-Range"):
                    self.assertNotIn(name, response.headers, what)

    def trap(self):
        """Returns a server that the test asserts nobody has reached."""
        trap = Server(self.sandbox, Network(), lambda _: Reply(200))
        self.addCleanup(lambda: self.assertEqual(trap.requests, []))
        return trap


class HubPermissions(Permissions):
    def setUp(self):
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.alice, self.bob = self.hub.token("alice"), self.hub.token("bob")
        self.files, self.targets = {it: random_model(it, MIB) for it in ("gated", "private")}, []
        for access, files in self.files.items():
            commit = self.hub.add(f"acme/{access}", files, access=access, readers=["alice"]).refs["main"]
            for revision in ("main", commit):
                self.targets += [f"/acme/{access}/resolve/{revision}/{it}" for it in (WEIGHTS, "config.json")]
                if access == "private":
                    self.targets += [f"/api/models/acme/private/{it}/{revision}" for it in ("revision", "tree")]

    def fill(self, settings):
        self.start(*mirror_of("huggingface", self.hub, settings)).wake()
        self.hub.until_cached(self.read_as_alice)

    def read_as_alice(self):
        for access, files in self.files.items():
            self.assert_same(self.snapshot(f"acme/{access}", token=self.alice), files)
        for target in self.targets:
            self.assertEqual(self.client(self.alice)(target).status, 200, target)

    def client(self, token):
        return lambda target, headers={}, **more: fetch(self.cache.url, target, bearer(token) | headers, **more)

    def test_no_token_a_wrong_token_and_another_users_token(self):
        self.fill(LONG)
        # What everyone may read of a gated repository opens nothing else.
        for token in (None, self.bob):
            for target in ("/api/models/acme/gated", "/acme/gated/resolve/main/README.md"):
                self.assertEqual(self.client(token)(target).status, 200)
        for token in (None, "hf_wrong", self.alice[:-1], self.alice.upper(), self.bob):
            self.assert_refused(self.client(token), self.targets)
            form = {"Content-Type": "application/x-www-form-urlencoded"}
            target = "/api/models/acme/private/paths-info/main"
            self.assertIn(self.client(token)(target, form, method="POST", body=f"paths={WEIGHTS}").status, (401, 404))
        self.read_as_alice()

    def test_a_revoked_token(self):
        self.fill(SHORT)
        self.hub.revoke(self.alice)
        client = self.client(self.alice)
        until(lambda: all(client(it).status == 401 for it in self.targets), "the token is refused")
        self.assert_refused(client, self.targets)

    def test_a_repository_that_becomes_private(self):
        repository = self.hub.add("acme/model", random_model("withdrawn", MIB))
        self.start(*mirror_of("huggingface", self.hub, SHORT)).wake()
        self.hub.until_cached(lambda: self.snapshot("acme/model"))
        repository.access = "private"
        targets = [f"/acme/model/resolve/{repository.refs['main']}/{it}" for it in (WEIGHTS, "config.json")]
        until(lambda: self.client(None)(targets[0]).status == 401, "the repository is refused")
        with self.hub.down():
            self.assert_refused(self.client(None), targets)

    def test_the_hub_is_down(self):
        self.fill(SHORT)
        with self.hub.down():
            for token in (None, "hf_wrong", self.bob):
                self.assert_refused(self.client(token), self.targets[2::3])
            client = self.client(self.alice)
            until(lambda: all(client(it).status >= 500 for it in self.targets[2::3]), "the permission expires")

    def test_another_repository_that_claims_the_same_hash(self):
        """Such a repository must neither read the file, nor replace it."""
        content = self.files["private"][WEIGHTS]
        forged = self.hub.add("bob/forged", {WEIGHTS: bytes(len(content))})
        genuine = self.hub.repositories["model", "acme/private"]
        forged.commits[forged.refs["main"]][WEIGHTS].etag = genuine.commits[genuine.refs["main"]][WEIGHTS].etag
        self.start(*mirror_of("huggingface", self.hub, LONG)).wake()
        for _ in range(2):
            for token in (None, self.bob):
                for headers in ({"Range": "bytes=0-99"}, {}):
                    response = self.client(token)(f"/bob/forged/resolve/main/{WEIGHTS}", headers)
                    self.assertNotIn(content[:100], response.body)
            self.hub.until_cached(self.read_as_alice)

    def test_odd_paths_and_writes_do_not_reach_the_hub(self):
        self.fill(LONG)
        trap, client = self.trap(), self.client(self.alice)
        odd = [
            f"/acme/gated/resolve/main/{up}{up}{up}{up}settings/tokens" for up in ("../", "%2e%2e/", "..%2F", "..%5C")
        ]
        odd += [f"/acme/gated/resolve/{it}/config.json" for it in ("..", "%2e%2e", "..;", "main/.", "main/%00")]
        odd += ["/../a/resolve/main/config.json", "/api/models/../settings", "/api/models/acme/gated/tree/main/../.."]

        def send():
            for target in odd:
                self.assertIn(client(target).status, (400, 404), target)
            for method in WRITES:
                for target in (self.targets[0], "/api/repos/create", "/api/models/acme/gated/commit/main"):
                    self.assertIn(client(target, method=method, body="{}").status, (404, 405), f"{method} {target}")
            self.assertGreaterEqual(client(trap.address, method="CONNECT").status, 400)

        self.assertEqual([(it.method, it.target) for it in self.hub.requests_during(send)], [])
        # None of these may choose the upstream.
        for start in (f"//{trap.address}", f"/@{trap.address}"):
            self.assertEqual(client(f"{start}/resolve/main/config.json").status, 404)
        client(f"{trap.url}/acme/gated/resolve/main/absent")
        client("/acme/gated/resolve/main/absent", {"Host": trap.address, "X-Forwarded-Host": trap.address})

    def test_a_download_host_must_be_allowed(self):
        self.start("--mirror", f"huggingface={self.hub.url}")
        response = self.client(self.alice)(self.targets[0])
        self.assertEqual((response.status, response.headers["Location"]), (502, None))
        self.assertEqual(self.hub.downloads.requests, [])


class RegistryPermissions(Permissions):
    def setUp(self):
        super().setUp()
        self.registry = Registry(self.sandbox)
        self.alice, self.bob = self.registry.credentials("alice"), self.registry.credentials("bob")
        self.image = self.registry.push("team/app", Image("private", [MIB]), readers=["alice"])
        self.paths = [f"blobs/{self.image.layer}", f"manifests/{self.image.digest}", "manifests/latest", "tags/list"]
        self.targets = [f"/v2/team/app/{it}" for it in self.paths]

    def fill(self, settings, *flags):
        self.start(*mirror_of("oci", self.registry, settings), *flags).wake()
        self.registry.until_cached(self.read_as_alice)

    def read_as_alice(self):
        responses = list(map(self.client(self.alice), self.targets))
        self.assertEqual({it.status for it in responses}, {200})
        self.assert_same(responses[0].body, self.image.blobs[self.image.layer])

    def client(self, credentials):
        return lambda target, **more: fetch_from_registry(self.cache.url, target, credentials, **more)

    def client_with(self, authorization):
        return lambda target, headers={}, **more: fetch(self.cache.url, target, authorization | headers, **more)

    def token(self, url, credentials, target):
        """Returns the headers that the token flow of the server at `url` yields for a target."""
        headers = authorize(fetch(url, target).headers["WWW-Authenticate"], credentials)
        self.assertTrue(headers)
        return headers

    def test_no_credentials_wrong_credentials_and_another_users(self):
        self.registry.push("public", Image("public", [10]))
        self.fill(LONG)
        for credentials in (None, "alice:wrong", self.alice[:-1], self.bob):
            self.assertIn(self.client(credentials)("/v2/public/manifests/latest").status, (200, 401))
            self.assert_refused(self.client(credentials), self.targets)
        for headers in [
            bearer("wrong"),
            {"Authorization": basic(self.bob)},
            self.token(self.registry.url, self.bob, self.targets[0]),
            # Alice's, but for another repository.
            self.token(self.registry.url, self.alice, "/v2/public/tags/list"),
        ]:
            self.assert_refused(self.client_with(headers), self.targets)
        self.read_as_alice()

    def test_revoked_credentials(self):
        self.fill(SHORT)
        clients = [
            self.client_with(self.token(it, self.alice, self.targets[0])) for it in (self.cache.url, self.registry.url)
        ]
        self.assertEqual([client(self.targets[0]).status for client in clients], [200, 200])
        self.registry.revoke(self.alice)
        for client in [*clients, self.client(self.alice)]:
            until(lambda: all(client(it).status >= 400 for it in self.targets), "the credentials are refused")
            self.assert_refused(client, self.targets)

    def test_the_registry_is_down(self):
        self.fill(SHORT)
        alice = self.client_with(self.token(self.cache.url, self.alice, self.targets[0]))
        with self.registry.down():
            for client in (
                self.client(None),
                self.client(self.bob),
                self.client_with({"Authorization": basic(self.bob)}),
            ):
                self.assert_refused(client, self.targets[:3])
            until(lambda: all(alice(it).status >= 400 for it in self.targets), "the permission expires")

    def test_the_same_digest_through_another_repository_or_registry(self):
        other = Registry(self.sandbox)
        self.registry.push("public", Image("public", [10]))
        self.registry.push("bob/app", Image("bob", [10]), readers=["bob"])
        other.push("team/app", Image("other", [10]))
        self.fill(LONG, *mirror_of("oci", other, LONG))
        for name, registry in [("public", self.registry), ("bob/app", self.registry), ("team/app", other)]:
            client = self.client(self.bob if registry is self.registry else None)
            self.assertEqual(client(f"/v2/{name}/manifests/latest?ns={registry.address}").status, 200)
            self.assert_refused(client, [f"/v2/{name}/{it}?ns={registry.address}" for it in self.paths[:2]])

        # The other registry now claims to have the layer, with other bytes.
        content = self.image.blobs[self.image.layer]
        other.push("team/app", self.image)
        other.stored(self.image.layer).write_bytes(bytes(len(content)))
        for headers in ({"Range": "bytes=0-9999"}, {}):
            response = self.client(None)(f"{self.targets[0]}?ns={other.address}", headers=headers)
            self.assertNotIn(content[1000:1100], response.body)
        self.read_as_alice()

    def test_credentials_stay_with_their_registry(self):
        """A token that the mirror issued for one registry must not be exchanged at another."""
        other = Registry(self.sandbox)
        other.push("team/app", Image("other", [10]), readers=[])
        self.fill(LONG, *mirror_of("oci", other))
        token = self.token(self.cache.url, self.alice, f"{self.targets[0]}?ns={self.registry.address}")
        self.assert_refused(self.client_with(token), [f"/v2/team/app/manifests/latest?ns={other.address}"])
        for secret in (self.alice.partition(":")[2], basic(self.alice).split()[1], *self.registry.issued):
            self.assertNotIn(secret, str(other.requests()))

    def test_unknown_namespaces_odd_paths_and_writes_do_not_reach_a_registry(self):
        self.fill(LONG)
        trap, client = self.trap(), self.client_with({"Authorization": basic(self.alice)})
        address = self.registry.address
        names = [trap.address, trap.url, f"{address}@{trap.address}", f"{address}/..", f"{address}0", LOCAL]
        odd = [f"{self.targets[2]}?ns={it}" for it in names]
        odd += [f"/v2/{it}/manifests/latest" for it in ("a/../team/app", "%2e%2e", "team%22", trap.address)]
        odd += [f"/v2/team/app/manifests/{it}" for it in ("..", "../../../_catalog", "..%2F..%2F", "a%00")]
        odd += ["/v2/team/app/blobs/x%2Fmanifests%2Flatest", "/debug/vars", "/acme/model/resolve/main/config.json"]

        def send():
            for target in odd:
                self.assertIn(client(target).status, (400, 404), target)
            for method in WRITES:
                for target in (*self.targets, "/v2/team/app/blobs/uploads/"):
                    self.assertIn(client(target, method=method, body="{}").status, (404, 405), f"{method} {target}")

        self.assertEqual([(it.method, it.target) for it in self.registry.requests_during(send)], [])
        client(f"{trap.url}/v2/team/app/manifests/absent")
        client("/v2/team/app/manifests/absent", {"Host": trap.address, "X-Forwarded-Host": trap.address})

    def test_a_token_server_must_be_allowed(self):
        self.start("--mirror", f"oci={self.registry.url}")
        self.assert_refused(self.client_with({"Authorization": basic(self.alice)}), self.targets[:1])
        self.assertEqual(self.registry.auth.requests, [])


class Secrets(Permissions):
    def test_tokens_and_private_content_stay_inside_the_mirror(self):
        hub, registry = Hub(self.sandbox), Registry(self.sandbox, redirects=True)
        token, credentials, store = hub.token("alice"), registry.credentials("alice"), self.sandbox.directory()
        files = random_model("secret", MIB)
        hub.add("acme/confidential", files, access="private", readers=["alice"])
        image = registry.push("team/confidential", Image("secret", [MIB]), readers=["alice"])
        flags = [*mirror_of("huggingface", hub, "ttl=0s,auth-ttl=0s"), *mirror_of("oci", registry, "auth-ttl=0s")]
        flags += ["--store", store, "--backup-after", "1s", "--bucket", "scratch", "--s3-create-buckets"]
        cache = self.start(*flags, INFINICACHE_LOG="trace").wake()
        monitor = self.enterContext(socket.create_connection((LOCAL, cache.port), WAIT_TIMEOUT))
        monitored = self.enterContext(monitor.makefile("rb"))
        monitor.sendall(b"CONFIG SET slowlog-log-slower-than 0\r\nMONITOR\r\n")
        self.assertEqual([monitored.readline(), monitored.readline()], [b"+OK\r\n"] * 2)

        file, blob = f"/acme/confidential/resolve/main/{WEIGHTS}", f"/v2/team/confidential/blobs/{image.layer}"
        wrapped = authorize(fetch(cache.url, blob).headers["WWW-Authenticate"], credentials)
        hub.until_cached(lambda: self.assert_same(self.snapshot("acme/confidential", token=token), files))
        registry.until_cached(lambda: self.assert_same(fetch(cache.url, blob, wrapped).body, image.blobs[image.layer]))

        def stored():
            return b"".join(path.read_bytes() for path in store.rglob("*") if path.is_file())

        samples = [files[WEIGHTS][1000:1032], image.blobs[image.layer][1000:1032]]
        until(lambda: all(it in stored() for it in samples), "both files are in the backing store")

        # Redis and S3 clients see neither keys nor names.
        self.assertEqual(cache.redis(b"DEL wake"), b":1\r\n")
        for database in range(16):
            replies = cache.redis(b"SELECT %d" % database, b"KEYS *", b"DBSIZE", b"RANDOMKEY")
            self.assertEqual(replies, b"+OK\r\n*0\r\n:0\r\n$-1\r\n")
        for database in (-1, *range(16, 20), 254, 255):
            self.assertTrue(cache.redis(b"SELECT %d" % database).startswith(b"-"))
        self.assertEqual(fetch(cache.s3, "/").body.count(b"<Bucket>"), 1)
        self.assertIn(b"<KeyCount>0</KeyCount>", fetch(cache.s3, "/scratch?list-type=2").body)
        for target in (file, blob):
            self.assertGreaterEqual(fetch(cache.s3, target).status, 400)
        commands = cache.redis(b"INFO everything", b"CLIENT LIST", b"SLOWLOG GET 1000", b"CONFIG GET *", b"ECHO last")
        commands += b"".join(itertools.takewhile(lambda line: b'"last"' not in line, monitored))
        pages = b"".join(fetch(cache.admin, it).body for it in ("/", "/metrics", "/report"))
        for name in (b"confidential", image.layer[7:].encode()):
            self.assertFalse(name in commands or name in pages, name)

        # Failures are logged too.
        hub.revoke(token)
        registry.revoke(credentials)
        for outage in (hub.down(), registry.down("503")):
            with outage:
                fetch(cache.url, file, bearer(token))
                fetch(cache.url, blob, wrapped)

        secrets = [
            token,
            credentials.partition(":")[2],
            basic(credentials).split()[1],
            wrapped["Authorization"].split()[1],
        ]
        secrets += [it.rpartition(".")[2] for it in registry.issued]
        links = [*hub.downloads.links, *registry.downloads.links]
        places = {
            "the log": (cache.log.read_bytes(), links),
            "the backing store": (until(stored, "the backing store is read"), links),
            "the admin pages": (pages, links),
            "replies to Redis clients": (commands, links),
            "requests to download hosts": (str(hub.downloads.requests + registry.downloads.requests).encode(), []),
        }
        for place, (text, more) in places.items():
            self.assertEqual([it for it in secrets + more if it.encode() in text], [], place)
