"""Tests which upstream gets a request and its credentials, and the requests that are only passed on."""

import io
import json
import random
import threading
from urllib.parse import parse_qs, urlencode

from .cache import mirror_of
from .case import Case
from .clients import Skopeo, authorize, bearer, fetch, fetch_from_registry, hub_client
from .hub import Hub, data_set, random_model
from .images import Image
from .models import GgufHub
from .registry import Registry, basic
from .server import Network, Reply, Server, json_reply
from .system import MIB, WAIT_TIMEOUT

hf = hub_client()
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


def logins(upstream):
    """Returns the Authorization headers that any server of an upstream has received."""
    return {it.headers["authorization"] for it in upstream.requests() if "authorization" in it.headers}


class Tokens(Case):
    def setUp(self):
        super().setUp()
        self.hub, self.first, self.second = GgufHub(self.sandbox), Registry(self.sandbox), Registry(self.sandbox)
        self.weights = random.Random("gguf").randbytes(MIB)
        self.hub.add("acme/model-gguf", {"model.gguf": self.weights})
        self.first.push("team/app", Image("first", [10]), readers=["alice"])
        self.second.push("public", Image("second", [10]))
        flags = mirror_of("huggingface", self.hub) + mirror_of("oci", self.first, "namespace=first.test")
        self.url = self.start(*flags, *mirror_of("oci", self.second, "namespace=second.test")).wake().url

    def test_credentials_reach_only_their_issuer(self):
        token, alice = self.hub.token("alice"), self.first.credentials("alice")
        private = "/v2/first.test/team/app/manifests/latest"
        challenge = fetch(self.url, private).headers["WWW-Authenticate"]
        targets = [private, "/v2/team/app/tags/list?ns=first.test", "/v2/_catalog", "/v2/acme/model-gguf/manifests/x"]
        for login in (bearer(token), {"Authorization": basic(f"alice:{token}")}, authorize(challenge, f"a:{token}")):
            self.assertEqual([fetch(self.url, it, login).status for it in targets], [401, 401, 401, 200])
        self.assertEqual(logins(self.first) - {f"Bearer {it}" for it in self.first.issued}, set())

        issued = authorize(fetch(self.first.url, "/v2/team/app/tags/list").headers["WWW-Authenticate"], alice)
        elsewhere = ["/api/whoami-v2", "/api/models/acme/model-gguf", "/v2/hf.co/acme/model-gguf/manifests/x"]
        for login in ({"Authorization": basic(alice)}, authorize(challenge, alice), issued):
            self.assertEqual(fetch(self.url, private, login).status, 200)
            self.assertEqual([fetch(self.url, it, login).status for it in elsewhere], [401, 200, 200])
        self.assertEqual(logins(self.hub), {f"Bearer {token}"})

        # A client that has logged in to the mirror's address sends its password for every image.
        Skopeo(self.sandbox).pull(f"{self.cache.address}/second.test/public", credentials=alice)
        self.assertEqual(logins(self.second) - {f"Bearer {it}" for it in self.second.issued}, set())

    def test_a_hubs_manifests_depend_on_the_client_and_its_blobs_are_cached(self):
        def manifest(agent):
            return json.loads(fetch(self.url, "/v2/acme/model-gguf/manifests/latest", {"User-Agent": agent}).body)

        for _ in range(2):
            self.assertEqual(manifest("llama-cpp/b5000")["ggufFile"], {"rfilename": "model.gguf"})
            self.assertNotIn("ggufFile", manifest("ollama/0.24.0 (amd64 linux)"))
        blob = f"/v2/hf.co/acme/model-gguf/blobs/{manifest('ollama')['layers'][0]['digest']}"
        self.hub.until_cached(lambda: self.assert_same(fetch(self.url, blob).body, self.weights))
        self.assertEqual(self.first.requests(), [])

    def test_a_token_is_issued_for_a_post_and_an_identity_token(self):
        alice, issue = self.first.credentials("alice"), self.first.auth.answer
        user, password = alice.split(":")

        def exchange(request):
            if parse_qs(request.body.decode()).get("refresh_token") == ["identity"]:
                request.body += b"&" + urlencode({"username": user, "password": password}).encode()
            return issue(request)

        self.first.auth.answer = exchange
        for form, status in [
            ({"grant_type": "password", "username": user, "password": password}, 200),
            ({"grant_type": "refresh_token", "refresh_token": "identity"}, 200),
            ({"grant_type": "refresh_token", "refresh_token": "wrong"}, 401),
        ]:
            body = urlencode({**form, "service": "first.test", "scope": "repository:team/app:pull"})
            token = json.loads(fetch(self.url, "/v2/token", FORM, "POST", body).body)["access_token"]
            self.assertEqual(fetch(self.url, "/v2/team/app/tags/list?ns=first.test", bearer(token)).status, status)
        challenge = fetch(self.url, "/v2/?ns=a%22,realm=%22b").headers["WWW-Authenticate"]
        self.assertEqual(challenge, f'Bearer realm="{self.url}/v2/token",service="infinicache"')


class PassingOn(Case):
    def setUp(self):
        super().setUp()
        self.hub = Hub(self.sandbox)

    def test_a_hubs_other_reads(self):
        names, files = [f"acme/model-{it}" for it in range(5)], random_model("raw", 100)
        for name in names:
            self.hub.add(name, files)
        self.hub.renamed["acme/old"] = names[0]
        url = self.start(*mirror_of("huggingface", self.hub)).url
        api = hf.HfApi(endpoint=url)
        self.assertEqual(api.whoami(self.hub.token("alice"))["name"], "alice")
        self.assertEqual(api.whoami(self.hub.token("bob"))["name"], "bob")
        self.assertEqual(fetch(url, "/api/whoami-v2", bearer("hf_wrong")).status, 401)
        self.assertEqual([it.id for it in api.list_models()], names)

        for method, target, headers, status, body in [
            ("GET", "/api/models", {}, 200, json.dumps([{"id": it} for it in names[:3]]).encode()),
            ("GET", "/acme/old/raw/main/config.json", {"Cookie": "a=b"}, 200, files["config.json"]),
            ("GET", "/acme/old/raw/main/config.json", {"Range": "bytes=1-2"}, 206, files["config.json"][1:3]),
            ("HEAD", "/acme/old/raw/main/config.json", {}, 200, b""),
        ]:
            response = fetch(url, target, headers, method)
            self.assertEqual((response.status, response.body), (status, body))
            for word in ("xet", self.hub.address):
                self.assertNotIn(word, str(response.headers).lower())
        self.assertEqual(response.headers["Content-Length"], str(len(files["config.json"])))
        self.assertEqual([it for it in self.hub.requests() if "cookie" in it.headers], [])

    def test_redirects_and_streams(self):
        other, has_begun = Server(self.sandbox, Network(), None), threading.Event()

        class Slow(io.BytesIO):
            def read(self, _):
                assert self.tell() == 0 or has_begun.wait(WAIT_TIMEOUT)
                return super().read(5)

        replies = {
            "/download": lambda: Reply(302, {"Location": self.hub.downloads.link(lambda: b"bytes", "etag")}),
            "/away": lambda: Reply(302, {"Location": f"{other.url}/page"}),
            "/xet": lambda: Reply(307, {"Location": "/api/models/acme/model/xet-read-token/main"}),
            "/slow": lambda: Reply(200, {"Content-Length": 10}, Slow(b"0123456789")),
        }
        self.hub.intercept = lambda it: replies[it.path]()
        url, login = self.start(*mirror_of("huggingface", self.hub)).url, bearer("hf_token")
        self.assertEqual(fetch(url, "/download", login).body, b"bytes")
        self.assertEqual(fetch(url, "/away", login).headers["Location"], f"{other.url}/page")
        self.assertEqual(other.requests, [])
        self.assertEqual(fetch(url, "/xet", login).status, 403)
        self.assertEqual(fetch(url, "/slow", midway=has_begun.set).body, b"0123456789")

    def test_a_registrys_other_reads(self):
        registry, other = Registry(self.sandbox), Registry(self.sandbox)

        def answer(request):
            if "/_oci" in request.path or "/_catalog" in request.path and "authorization" in request.headers:
                return json_reply(request.target, headers={"Link": f'<{request.path}?n=1&last=a>; rel="next"'})

        registry.intercept = answer
        flags = mirror_of("oci", other) + mirror_of("oci", registry, "namespace=r.test")
        url, alice = self.start(*flags).url, registry.credentials("alice")
        for target, upstream, link in [
            ("/v2/r.test/_catalog?n=1", "/v2/_catalog?n=1", "/v2/r.test/_catalog?n=1&last=a"),
            ("/v2/_catalog?ns=r.test", "/v2/_catalog", "/v2/_catalog?ns=r.test&n=1&last=a"),
            ("/v2/r.test/a/b/_oci/ext", "/v2/a/b/_oci/ext", "/v2/r.test/a/b/_oci/ext?n=1&last=a"),
        ]:
            response = fetch_from_registry(url, target, alice)
            self.assertEqual((json.loads(response.body), response.headers["Link"]), (upstream, f'<{link}>; rel="next"'))
        self.assertEqual(other.requests(), [])


class Addresses(Case):
    def test_endpoints_and_upstreams_as_people_write_them(self):
        hub, registry, files = Hub(self.sandbox), Registry(self.sandbox), data_set()
        hub.add("acme/squares", files, kind="dataset")
        image = registry.push("project/app", Image("written", [10]))
        mirrors = (
            f'\ufeff# Mirrors\r\nHuggingFace = "{hub.address}/", origin-redirect-host={hub.downloads.address}\r\n\r\n'
            f"OCI=HTTP://{registry.address}/v2/project/,origin-redirect-host={registry.auth.address} # images\r\n"
        )
        cache = self.start(INFINICACHE_MIRRORS=mirrors).wake()
        self.assert_same(self.snapshot("acme/squares", repo_type="dataset", endpoint=f"{cache.url}//"), files)
        self.assertEqual(fetch(cache.url, "/api//datasets/acme/squares/tree/main/").status, 200)
        self.assert_same(Skopeo(self.sandbox).pull(f"{cache.address}/app"), set(image.contents.values()))

    def test_an_ingress_with_a_path_prefix(self):
        hub, registry, files = Hub(self.sandbox), Registry(self.sandbox), data_set()
        hub.add("acme/squares", files, kind="dataset")
        registry.push("app", Image("ingress", [10]), readers=["alice"])
        flags = [*mirror_of("huggingface", hub), *mirror_of("oci", registry), "--mirror-path-prefix", "configured/"]
        cache = self.start(*flags).wake()

        def forward(request):
            prefix = "/" + request.path.split("/")[1]
            headers = {**request.headers, "host": cache.address, "x-forwarded-host": request.headers["host"]}
            if prefix != "/configured":
                headers["x-forwarded-prefix"] = prefix
            target = request.target.removeprefix("/removed")
            response = fetch(cache.url, target, headers, request.method, request.body or None)
            return Reply(response.status, {name.title(): it for name, it in response.headers.items()}, response.body)

        ingress = Server(self.sandbox, Network(), forward)
        for prefix in ("/removed", "/kept", "/configured"):
            with self.subTest(prefix):
                self.assert_same(
                    self.snapshot("acme/squares", repo_type="dataset", endpoint=ingress.url + prefix), files
                )
                response = fetch_from_registry(ingress.url, f"{prefix}/v2/app/tags/list", registry.credentials("alice"))
                self.assertEqual(response.status, 200)
                paths = [it.target for it in ingress.requests if it.path.startswith(prefix)]
                self.assertTrue([it for it in paths if "cursor=" in it] and [it for it in paths if "/v2/token" in it])
