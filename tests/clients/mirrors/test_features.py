"""Tests the mirrors together with TLS, passwords and fronts."""

from .cache import mirror_of
from .case import Case
from .clients import Containerd, fetch, hf_download, take_files
from .hub import Hub, data_set, random_model
from .images import Image
from .registry import Registry
from .system import LOCAL, MIB, until

SECRET = "a secret that is only for tests"


class Features(Case):
    def test_links_and_challenges_keep_https(self):
        hub, registry = Hub(self.sandbox), Registry(self.sandbox)
        hub.add("acme/squares", data_set(), kind="dataset")
        image = registry.push("app", Image("https", [MIB]), readers=["alice"])
        key, certificate = self.sandbox.root / "key.pem", self.sandbox.root / "certificate.pem"
        request = "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=mirror"
        request += f" -addext subjectAltName=IP:{LOCAL} -addext basicConstraints=CA:FALSE"
        self.sandbox.run([*request.split(), "-keyout", key, "-out", certificate])
        tls = ["--tls-only", "--tls-port", self.sandbox.port(), "--tls-cert-file", certificate, "--tls-key-file", key]
        cache = self.start(*mirror_of("huggingface", hub), *mirror_of("oci", registry), *tls)
        self.sandbox.variables["SSL_CERT_FILE"], url = str(certificate), f"https://{cache.address}"

        directory = hf_download(self.sandbox, url, "acme/squares", "--repo-type", "dataset")
        self.assert_same(take_files(directory), data_set())
        name, alice = f"{registry.address}/app:latest", registry.credentials("alice")
        self.assert_same(Containerd(self.sandbox).pull(name, url, credentials=alice), set(image.contents.values()))

    def test_fronts_of_a_cache_with_a_password(self):
        hub, files = Hub(self.sandbox), random_model("fronts")
        hub.add("acme/model", files, access="gated", readers=["alice"])
        token, flags, password = hub.token("alice"), mirror_of("huggingface", hub), self.sandbox.root / "password"
        password.write_text("password")
        cache = self.start(*flags, "--password-file", password, INFINICACHE_SECRET=SECRET)

        def download(url):
            return lambda: self.assert_same(self.snapshot("acme/model", token=token, endpoint=url), files)

        def start_front(**environment):
            port = self.sandbox.port()
            words = f"front --server {LOCAL}:{cache.port} --listen {LOCAL}:{self.sandbox.port()} --mirror-port {port}"
            self.sandbox.start(
                [cache.binary, *words.split(), "--password-file", password, *flags], cache.log, **environment
            )
            url = f"http://{LOCAL}:{port}"
            until(lambda: fetch(url, "/healthz").status == 200, "the front is running")
            self.assertEqual(fetch(url, "/acme/model/resolve/main/model.safetensors").status, 401)
            return url

        hub.until_cached(download(cache.url))
        self.assertEqual(hub.downloads_during(download(start_front(INFINICACHE_SECRET=SECRET))), [])
        # The password of Redis clients does not open the mirror's database, so this front only streams.
        self.assertTrue(hub.downloads_during(download(start_front())))
