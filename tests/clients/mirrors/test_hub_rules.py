"""Tests the local hub itself, without a cache: each of its rules refuses, and the hub's own client passes them all."""

import json
from typing import Any
from urllib.parse import urlencode

from .case import Case
from .clients import Response, bearer, fetch, hf_download, hf_login, hub_client, take_files
from .hub import DEVICE_GRANT, EXPIRED_TOKEN, Hub, data_set, random_model
from .server import Request
from .system import MIB, until

WEIGHTS = "/acme/model/resolve/main/model.safetensors"
DESCRIPTION = "/api/models/acme/model"


class HubCase(Case):
    def setUp(self) -> None:
        super().setUp()
        self.hub = Hub(self.sandbox)
        self.files = random_model("rules", MIB) | {"sub/a": b"a", "sub/b": b"b"}
        self.commit = self.hub.add("acme/model", self.files).refs["main"]


class Rules(HubCase):
    def head(self, target: str, token: str = "") -> Response:
        return fetch(self.hub.url, target, bearer(token), "HEAD")

    def follow(self, link: str, **headers: str) -> Response:
        return fetch(link, link.removeprefix(self.hub.downloads.url), headers)

    def post(self, target: str, **form: str) -> dict[str, Any]:
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        return json.loads(fetch(self.hub.url, target, headers, "POST", urlencode({"client_id": "test", **form})).body)

    def test_limits_have_the_documented_numbers_and_headers(self) -> None:
        token = self.hub.token("alice")
        buckets = [(WEIGHTS, "resolvers", 3000, 5000), (DESCRIPTION, "api", 500, 1000), ("/models", "pages", 100, 200)]
        for target, bucket, anonymous_quota, user_quota in buckets:
            for credential, quota in (("", anonymous_quota), (token, user_quota)):
                headers = self.head(target, credential).headers
                self.assertEqual(headers["RateLimit"], f'"{bucket}";r={quota - 1};t=300')
                self.assertEqual(headers["RateLimit-Policy"], f'"fixed window";"{bucket}";q={quota};w=300')
                self.assertEqual(hub_client().utils.parse_ratelimit_headers(headers).limit, quota)

    def test_a_limit_refuses_one_bucket_of_one_address_or_user(self) -> None:
        self.hub.limits.reset(resolvers=2)
        small_file = f"/api/resolve-cache/models/acme/model/{self.commit}/config.json"
        self.assertEqual([self.head(target).status for target in (WEIGHTS, small_file, WEIGHTS)], [302, 200, 429])
        self.assertRegex(self.head(small_file).headers["RateLimit"], r'^"resolvers";r=0;t=\d+$')
        self.assertEqual(self.head(WEIGHTS, "hf_invalid").status, 429)
        self.assertEqual(self.head(DESCRIPTION).status, 200)
        self.assertEqual(self.hub.main.answer(Request("HEAD", WEIGHTS, {}, b"", address="another")).status, 302)
        users = ["alice", "alice", "alice", "bob"]
        self.assertEqual([self.head(WEIGHTS, self.hub.token(user)).status for user in users], [302, 302, 429, 302])

    def test_refused_requests_do_not_extend_a_window(self) -> None:
        self.hub.limits.exhaust("resolvers", 1, after=1)
        self.assertEqual([self.head(WEIGHTS).status for _ in range(2)], [302, 429])
        until(lambda: self.head(WEIGHTS).status == 302, "the window has ended")

    def test_a_link_serves_only_the_range_of_its_request(self) -> None:
        bound = fetch(self.hub.url, WEIGHTS, {"Range": "bytes=0-9"}).headers["Location"]
        self.assertEqual(self.follow(bound, Range="bytes=0-9").status, 206)
        self.assertEqual([self.follow(bound, Range="bytes=1-9").status, self.follow(bound).status], [403, 403])
        for method in ("HEAD", "GET"):
            link = fetch(self.hub.url, WEIGHTS, method=method).headers["Location"]
            self.assertEqual(self.follow(link, Range="bytes=1-9").body, self.files["model.safetensors"][1:10])
            self.assert_same(self.follow(link).body, self.files["model.safetensors"])

    def test_a_link_expires(self) -> None:
        self.hub.downloads.link_seconds = 0.2
        link = self.head(WEIGHTS).headers["Location"]
        until(lambda: self.follow(link, Range="bytes=0-0").status == 403, "the link has expired")

    def test_a_listing_has_pages(self) -> None:
        for page_size, count, has_next in ((2, 2, True), (1000, 6, False)):
            self.hub.page_size = page_size
            response = fetch(self.hub.url, f"{DESCRIPTION}/tree/main?recursive=true")
            self.assertEqual((len(json.loads(response.body)), "Link" in response.headers), (count, has_next))

    def test_only_a_directory_can_be_listed(self) -> None:
        self.assertEqual(self.head(f"{DESCRIPTION}/tree/main/sub").status, 200)
        for path in ("config.json", "sub/a", "su"):
            response = self.head(f"{DESCRIPTION}/tree/main/{path}")
            self.assertEqual((response.status, response.headers["X-Error-Code"]), (404, "EntryNotFound"))

    def test_a_former_name_only_redirects(self) -> None:
        self.hub.renamed["acme/former"] = "acme/model"
        for target in (WEIGHTS, f"{DESCRIPTION}/tree/main?recursive=true"):
            response = self.head(target.replace("acme/model", "acme/former"))
            self.assertEqual((response.status, response.headers["Location"]), (307, target))

    def test_an_expired_token_is_refused_even_for_a_public_repository(self) -> None:
        self.assertEqual(self.head(WEIGHTS, self.hub.token("alice", seconds=3600)).status, 302)
        response = self.head(WEIGHTS, self.hub.token("alice", seconds=0))
        self.assertEqual((response.status, response.headers["X-Error-Message"]), (401, EXPIRED_TOKEN))

    def test_a_device_code_needs_approval_and_each_grant_works_once(self) -> None:
        self.assertEqual(self.post("/oauth/device", client_id=""), {"error": "invalid_request"})
        poll = {"grant_type": DEVICE_GRANT, "device_code": self.post("/oauth/device")["device_code"]}
        for _ in range(2):
            self.assertEqual(self.post("/oauth/token", **poll), {"error": "authorization_pending"})
        self.hub.logins.user = "alice"
        renewal = {"grant_type": "refresh_token", "refresh_token": self.post("/oauth/token", **poll)["refresh_token"]}
        self.assertEqual(self.hub.user_of(self.post("/oauth/token", **renewal)["access_token"]), "alice")
        for form in (poll, renewal):
            self.assertEqual(self.post("/oauth/token", **form), {"error": "invalid_grant"})


class OwnClient(HubCase):
    def hf_download(self, *arguments: str, **environment: str) -> dict[str, bytes]:
        return take_files(hf_download(self.sandbox, self.hub.url, *arguments, HF_HUB_DISABLE_XET="1", **environment))

    def test_hf_downloads_a_renamed_data_set_through_rate_limits(self) -> None:
        self.hub.add("acme/squares", data_set(), kind="dataset")
        self.hub.renamed["acme/former"] = "acme/squares"
        # After the description and the first page, each with its redirect. `hf` does not retry the description.
        self.hub.limits.exhaust("api", 1, after=4)
        self.hub.limits.exhaust("resolvers", 2, after=3)
        self.assert_same(self.hf_download("acme/former", "--repo-type", "dataset"), data_set())
        for bucket in ("api", "resolvers"):
            self.assertIn(429, [request.status for request in self.hub.counted(bucket)])

    def test_hf_logs_in_and_renews_its_token(self) -> None:
        self.hub.add("acme/gated", self.files, access="gated", readers=["alice"])
        self.hub.logins.user = "alice"
        self.hub.logins.token_seconds = 3600
        home = hf_login(self.sandbox, self.hub.url)
        # The second renewal needs the refresh token of the first.
        for _ in range(2):
            self.hub.expire((home / "token").read_text())
            self.assert_same(self.hf_download("acme/gated", HF_HOME=str(home)), self.files)
