"""Tests that the command uses the login of `hf`, and that `hf` can log in through the mirror."""

import json
from pathlib import Path

from .cache import mirror_of
from .case import Case
from .clients import Response, fetch, hf_login
from .hub import EXPIRED_TOKEN, Hub, random_model, token_of
from .server import Certificate, Reply
from .system import MIB

NAME = "hf://acme/private"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class LoginCase(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.files = random_model("login", MIB)
        self.hub.add("acme/private", self.files, access="private", readers=["alice"])
        self.hub.logins.user = "alice"
        # `hf` renews such a token each time that it starts.
        self.hub.logins.token_seconds = 3600

    def sent_tokens(self) -> set[str]:
        return {token_of(request) for request in self.hub.main.requests} - {""}


class Tokens(LoginCase):
    def setUp(self) -> None:
        super().setUp()
        self.start(*mirror_of("huggingface", self.hub)).wake()

    def save(self, path: Path) -> str:
        """Writes a new token to a file, and returns it."""
        token = self.hub.token("alice")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{token}\n")
        return token

    def test_the_token_comes_from_where_hf_finds_it(self) -> None:
        root = self.sandbox.root
        legacy, current = self.hub.token("alice"), self.hub.token("alice")
        # Each place overrides those before it. None needs `hf` itself.
        variables = {"PATH": str(self.sandbox.directory())}
        for name, value, token in [
            ("HOME", root / "home", self.save(root / "home/.cache/huggingface/token")),
            ("XDG_CACHE_HOME", root / "xdg", self.save(root / "xdg/huggingface/token")),
            ("HF_HOME", root / "hf", self.save(root / "hf/token")),
            ("HF_TOKEN_PATH", root / "file", self.save(root / "file")),
            ("HUGGING_FACE_HUB_TOKEN", legacy, legacy),
            ("HF_TOKEN", current, current),
        ]:
            variables[name] = str(value)
            with self.subTest(name):
                self.hub.main.requests.clear()
                self.assert_same(self.get_directory(NAME, **variables), self.files)
                for command in ("ls", "stat", "warm"):
                    self.cache.command(command, NAME, **variables)
                self.assertEqual(self.sent_tokens(), {token})

    def test_implicit_tokens_can_be_disabled(self) -> None:
        self.save(self.sandbox.root / ".cache/huggingface/token")
        for variables in {}, {"HF_TOKEN": self.hub.token("alice")}, {"HUGGING_FACE_HUB_TOKEN": self.hub.token("alice")}:
            for command, value in ("ls", "1"), ("warm", "True"):
                result = self.cache.command(
                    command, NAME, check=False, HF_HUB_DISABLE_IMPLICIT_TOKEN=value, **variables
                )
                self.assertEqual((result.returncode, self.sent_tokens()), (5, set()), result.stderr)
        self.cache.command("ls", NAME, HF_HUB_DISABLE_IMPLICIT_TOKEN="0")

    def test_an_expiring_login_is_renewed(self) -> None:
        home = hf_login(self.sandbox, self.hub.url)
        for endpoint in (self.hub.url, self.cache.url):
            with self.subTest(endpoint):
                self.hub.expire((home / "token").read_text())
                self.assert_same(self.get_directory(NAME, HF_HOME=str(home), HF_ENDPOINT=endpoint), self.files)
                self.assertEqual(self.hub.user_of((home / "token").read_text()), "alice")

    def test_without_hf_a_login_works_until_it_expires(self) -> None:
        variables = {"PATH": str(self.sandbox.directory())}
        self.cache.command("ls", NAME, HF_HOME=str(hf_login(self.sandbox, self.hub.url)), **variables)
        home = hf_login(self.sandbox, self.hub.url)
        self.hub.expire((home / "token").read_text())
        self.assertIn(EXPIRED_TOKEN, self.cache.command("ls", NAME, check=False, HF_HOME=str(home), **variables).stderr)


class Authorities(LoginCase):
    def test_the_ca_variables_are_trusted_for_a_mirror(self) -> None:
        certificate = Certificate(self.sandbox)
        cache = self.start(*mirror_of("huggingface", self.hub), *certificate.cache_flags)
        variables = {"INFINICACHE_MIRROR_URL": f"https://{cache.address}", "HF_TOKEN": self.hub.token("alice")}
        self.assertNotEqual(cache.command("ls", NAME, "--timeout=1s", check=False, **variables).returncode, 0)
        self.assertEqual(self.hub.requests(), [])
        for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE"):
            with self.subTest(name):
                trusting = variables | {name: str(certificate.file)}
                self.assert_same(self.get_directory(NAME, **trusting), self.files)
                cache.command("warm", NAME, **trusting)


class ThroughTheMirror(LoginCase):
    def post(self, target: str, method: str = "POST") -> Response:
        return fetch(self.cache.url, target, FORM, method, "client_id=test")

    def test_hf_logs_in_and_no_secret_is_logged(self) -> None:
        cache = self.start(*mirror_of("huggingface", self.hub, "allow=acme/*"), INFINICACHE_LOG="debug").wake()
        home = hf_login(self.sandbox, cache.url)
        self.hub.expire((home / "token").read_text())
        renewed = self.sandbox.run(["hf", "auth", "token"], HF_HOME=str(home), **cache.client_variables())
        token = (home / "token").read_text()
        self.assertIn(token, renewed.stdout)
        self.assert_same(self.snapshot("acme/private", token=token), self.files)

        # Failures are logged in more detail.
        (refresh_token,) = self.hub.logins.refresh_tokens
        renewal = f"client_id=test&grant_type=refresh_token&refresh_token={refresh_token}"
        for outage in ("503", "refused"):
            with self.hub.down(outage):
                self.assertGreaterEqual(fetch(cache.url, "/oauth/token", FORM, "POST", renewal).status, 500)
        self.assertIn("DEBUG", cache.logged())
        self.assertEqual([secret for secret in self.hub.logins.secrets if secret in cache.logged()], [])

    def test_each_login_request_reaches_the_hub(self) -> None:
        self.start(*mirror_of("huggingface", self.hub, "ttl=1h")).wake()
        responses = [self.post("/oauth/device") for _ in range(2)]
        self.assertEqual([response.status for response in responses], [200, 200])
        self.assertCountEqual([json.loads(it.body)["device_code"] for it in responses], self.hub.logins.device_codes)
        for _ in range(2):
            response = self.post("/oauth/token")
            self.assertEqual((response.status, json.loads(response.body)), (400, {"error": "unsupported_grant_type"}))
        self.assertEqual([it.path for it in self.hub.requests()], ["/oauth/device"] * 2 + ["/oauth/token"] * 2)

    def test_no_other_write_is_forwarded(self) -> None:
        self.start(*mirror_of("huggingface", self.hub))
        for target in ("/oauth", "/oauth/authorize", "/oauth/tokens", "/oauth/token/more", "/api/repos/create"):
            self.assertEqual(self.post(target).status, 405, target)
        for method in ("PUT", "PATCH", "DELETE"):
            self.assertEqual(self.post("/oauth/token", method).status, 405, method)
        self.assertEqual(self.hub.requests(), [])

    def test_a_redirect_is_not_followed(self) -> None:
        self.start(*mirror_of("huggingface", self.hub))
        for status in (302, 307, 308):
            # Downloads may be redirected to both of these.
            for location in ("/elsewhere", f"{self.hub.downloads.url}/elsewhere"):
                self.hub.intercept = lambda _, reply=Reply(status, {"Location": location}): reply
                for target in ("/oauth/device", "/oauth/token"):
                    requests = self.hub.requests_during(lambda target=target: self.post(target))
                    self.assertEqual([request.path for request in requests], [target])
