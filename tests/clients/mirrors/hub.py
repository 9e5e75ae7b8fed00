"""The hub of all tests and benchmarks. It is as strict as the public Hugging Face hub.

- Requests are limited in fixed windows, with the numbers and headers of https://huggingface.co/docs/hub/rate-limits.
- A download link expires after an hour. If the request for it had a Range header, it serves only that range.
- Listings have pages, and only a directory can be listed.
- The former name of a repository redirects to its present one.
- The token of a device login (RFC 8628) expires, and each refresh token renews it once.

`test_hub_rules` shows that each rule refuses, and that `hf` passes all of them.
"""

import collections
import dataclasses
import functools
import hashlib
import json
import math
import os
import random
import re
import secrets
import threading
import time
from pathlib import Path
from urllib.parse import parse_qs, parse_qsl, quote, unquote, urlencode

from .server import Reply, Server, Upstream, file_reply, json_reply
from .system import MIB, ROOT

# Files with these suffixes are stored in Git LFS and Xet, and are served by the download host.
LARGE = (".safetensors", ".bin", ".gz")
# The default number of entries in a page of a listing. The public hub has 1,000.
PAGE = 3
# The requests that each bucket allows in a window: for an address without a token, and for a free account.
ANONYMOUS_QUOTAS = {"api": 500, "resolvers": 3000, "pages": 100}
USER_QUOTAS = {"api": 1000, "resolvers": 5000, "pages": 200}
WINDOW_SECONDS = 300
DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code"
EXPIRED_TOKEN = 'OAuth token has expired: "exp" claim timestamp check failed'
NAME = r"(?P<name>[\w.-]+(?:/[\w.-]+)??)"
API = re.compile(
    rf"/api/(?P<kind>model|dataset)s/{NAME}"
    r"(?:/(?P<action>revision|tree|paths-info|xet-read-token|refs|auth-check)(?:/(?P<revision>[^/]+)(?:/(?P<path>.*))?)?)?"
)
RESOLVE = re.compile(rf"/(?:(?P<kind>dataset)s/)?{NAME}/(?P<action>resolve|raw)/(?P<revision>[^/]+)/(?P<path>.+)")
RESOLVED = re.compile(
    rf"/api/(?P<action>resolve-cache)/(?P<kind>model|dataset)s/{NAME}/(?P<revision>[0-9a-f]{{40}})/(?P<path>.+)"
)


def real_model():
    """Returns the files of the model that `scripts/install-tools` downloads."""
    directory = Path(os.environ.get("MIRRORS_MODEL", ROOT / "target/tools/model"))
    files = {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}
    assert "model.safetensors" in files, f"{directory} has no model"
    return files


def random_model(seed, size=9 * MIB):
    """Returns the files of a model that shares no content with those of other seeds."""
    return {
        "README.md": f"# {seed}\n".encode(),
        "config.json": json.dumps({"seed": seed}).encode(),
        "model.safetensors": random.Random(seed).randbytes(size),
    }


def data_set():
    """Returns the files of a data set, with directories and names that need escaping."""
    rows = "".join(f"{number},{number * number}\n" for number in range(50_000))
    return {
        "README.md": b"# Squares\n",
        "data/train.csv": f"number,square\n{rows}".encode(),
        "data/shards/part 1+2 (100%) #é?.bin": random.Random("part").randbytes(MIB + 1),
        "data/shards/resolve/main/tree.txt": b"a path with the words of routes",
        "data/empty.csv": b"",
    }


@dataclasses.dataclass
class File:
    content: bytes
    is_large: bool

    @functools.cached_property
    def etag(self):
        if self.is_large:
            return hashlib.sha256(self.content).hexdigest()
        return hashlib.sha1(b"blob %d\0" % len(self.content) + self.content).hexdigest()

    @property
    def xet_hash(self):
        return hashlib.sha256(self.etag.encode()).hexdigest()

    def entry(self, path):
        entry = {"type": "file", "oid": self.etag[:40], "size": len(self.content), "path": path}
        if self.is_large:
            entry["lfs"] = {"oid": self.etag, "size": len(self.content), "pointerSize": 133}
            entry["xetHash"] = self.xet_hash
        return entry


class Repository:
    def __init__(self, kind, name, access, readers):
        self.kind, self.name, self.access, self.readers = kind, name, access, set(readers)
        self.commits, self.refs = {}, {}

    def commit(self, files, branch="main"):
        """Moves a branch to a new commit with exactly these files, and returns its hash."""
        commit = secrets.token_hex(20)
        self.commits[commit] = {path: File(content, path.endswith(LARGE)) for path, content in files.items()}
        self.refs[branch] = commit
        return commit

    def entries(self, commit):
        """Returns the entries of all files and directories, by path."""
        entries = {path: file.entry(path) for path, file in self.commits[commit].items()}
        for parent in {str(parent) for path in entries for parent in Path(path).parents[:-1]}:
            entries[parent] = {"type": "directory", "oid": commit, "size": 0, "path": parent}
        return dict(sorted(entries.items()))


def error(status, code, message, **headers):
    headers = {"X-Error-Message": message, **({"X-Error-Code": code} if code else {}), **headers}
    return json_reply({"error": message}, status, headers)


def bucket_of(request):
    """Returns the name of the rate limit that a request counts against."""
    if request.path.startswith("/api/resolve-cache/"):
        return "resolvers"
    # The hub does not document the bucket of logins, or of its registry for Ollama.
    if request.path.startswith(("/api/", "/oauth/", "/v2/")):
        return "api"
    return "resolvers" if "/resolve/" in request.path else "pages"


@dataclasses.dataclass
class Window:
    ends_at: float
    remaining: int


class RateLimits:
    """A fixed window for each bucket and client, which starts with the client's first request."""

    def __init__(self):
        self.lock = threading.Lock()
        self.reset()

    def reset(self, seconds=WINDOW_SECONDS, **quotas):
        """Starts new windows of this length. `quotas` replace those of some buckets, with and without a token."""
        assert quotas.keys() <= USER_QUOTAS.keys(), quotas
        with self.lock:
            self.seconds = seconds
            self.anonymous_quotas = ANONYMOUS_QUOTAS | quotas
            self.user_quotas = USER_QUOTAS | quotas
            self.windows, self.exhaustions = {}, collections.defaultdict(list)

    def exhaust(self, bucket, seconds, after=0, user=None):
        """Serves `after` more requests of a bucket. The next client finds its quota used up, with `seconds` to wait.

        That happens if other programs share its address or account. Unlike a small quota, it also stops a slow client.
        With `user`, only that user's requests count. A further call takes effect once this wait has ended.
        """
        with self.lock:
            self.exhaustions[bucket, user].append((seconds, iter(range(after))))

    def admit(self, request, user):
        """Counts a request. Returns whether it may be served, and the headers for its response."""
        bucket = bucket_of(request)
        key = (bucket, "user", user) if user else (bucket, "address", request.address)
        with self.lock:
            now = time.monotonic()
            quota = (self.user_quotas if user else self.anonymous_quotas)[bucket]
            if key not in self.windows or self.windows[key].ends_at <= now:
                self.windows[key] = Window(now + self.seconds, quota)
            window = self.windows[key]
            planned = self.exhaustions[bucket, user] or self.exhaustions[bucket, None]
            if planned and window.remaining > 0:
                seconds, served = planned[0]
                if next(served, None) is None:
                    window = self.windows[key] = Window(now + seconds, 0)
                    del planned[0]
            is_admitted = window.remaining > 0
            if is_admitted:
                window.remaining -= 1
            # Rounding errors must not add a second.
            wait = math.ceil(round(window.ends_at - now, 6))
            # The hub documents no Retry-After.
            return is_admitted, {
                "RateLimit": f'"{bucket}";r={window.remaining};t={wait}',
                "RateLimit-Policy": f'"fixed window";"{bucket}";q={quota};w={self.seconds}',
            }


class Logins:
    """The routes of `hf auth login`, and of the renewal of its token."""

    def __init__(self, hub):
        self.hub = hub
        # The user who enters each code in a browser, after the client's first poll. With None, nobody does.
        self.user = None
        # huggingface_hub renews a token that has less than a day left.
        self.token_seconds = 30 * 24 * 3600
        # Whether each unused device code has been polled, and the user of each unused refresh token.
        self.device_codes, self.refresh_tokens = {}, {}
        # All codes and tokens that were issued.
        self.secrets = []

    def answer(self, request):
        is_form = request.headers.get("content-type", "").startswith("application/x-www-form-urlencoded")
        form = dict(parse_qsl(request.body.decode())) if is_form else {}
        if "client_id" not in form:
            return json_reply({"error": "invalid_request"}, 400)
        if request.path == "/oauth/device":
            return self.start()
        if form.get("grant_type") == DEVICE_GRANT:
            return self.poll(form.get("device_code"))
        if form.get("grant_type") == "refresh_token":
            return self.grant(self.refresh_tokens.pop(form.get("refresh_token"), None))
        return json_reply({"error": "unsupported_grant_type"}, 400)

    def start(self):
        codes = {"device_code": secrets.token_hex(16), "user_code": secrets.token_hex(6).upper()}
        self.device_codes[codes["device_code"]] = False
        self.secrets += codes.values()
        return json_reply(codes | {"verification_uri": f"{self.hub.url}/oauth/device", "interval": 1, "expires_in": 60})

    def poll(self, code):
        was_polled = self.device_codes.pop(code, None)
        if was_polled is None:
            return self.grant(None)
        if was_polled and self.user:
            return self.grant(self.user)
        self.device_codes[code] = True
        return json_reply({"error": "authorization_pending"}, 400)

    def grant(self, user):
        if not user:
            return json_reply({"error": "invalid_grant"}, 400)
        tokens = {"access_token": self.hub.token(user, self.token_seconds), "refresh_token": secrets.token_hex(24)}
        self.refresh_tokens[tokens["refresh_token"]] = user
        self.secrets += tokens.values()
        fields = {"token_type": "bearer", "expires_in": self.token_seconds}
        return json_reply(tokens | fields, headers={"Cache-Control": "no-store"})


def token_of(request):
    return request.headers.get("authorization", "").removeprefix("Bearer ")


class Hub(Upstream):
    def __init__(self, sandbox, certificate=None):
        super().__init__(sandbox, self.answer_within_limits, certificate)
        # Stands for Xet's servers, which no client of a mirror may reach.
        self.xet = Server(sandbox, self.network, lambda _: Reply(403))
        self.servers.append(self.xet)
        self.repositories, self.renamed, self.users = {}, {}, {}
        # The times at which tokens expire. Other tokens last until they are revoked.
        self.expiries = {}
        self.page_size = PAGE
        self.limits = RateLimits()
        self.logins = Logins(self)

    def add(self, name, files, kind="model", access="public", readers=()):
        """Adds a repository. `access` is public, gated or private."""
        repository = self.repositories[kind, name] = Repository(kind, name, access, readers)
        repository.commit(files)
        return repository

    def bucket(self, name: str, origin: str) -> str:
        """Returns the flag for a bucket with the origin `hf://ORIGIN` at this hub."""
        return f"--bucket={name}=hf://{origin},origin-endpoint={self.url},origin-redirect-host={self.downloads.address}"

    def token(self, user, seconds=None):
        """Returns a new token of `user`. With `seconds`, it is an OAuth token that expires after them."""
        token = f"hf_{secrets.token_hex(17)}"
        if seconds is not None:
            # The shape of a JSON Web Token.
            token = "hf_oauth_" + ".".join(secrets.token_urlsafe(length) for length in (15, 300, 64))
            self.expiries[token] = time.time() + seconds
        self.users[token] = user
        return token

    def revoke(self, token):
        del self.users[token]

    def expire(self, token):
        self.expiries[token] = 0

    def user_of(self, token):
        """Returns the user of a valid token, or None."""
        return self.users.get(token) if time.time() < self.expiries.get(token, math.inf) else None

    def counted(self, bucket):
        """Returns the requests that have counted against a rate limit, with those that it refused."""
        return [request for request in self.main.requests if bucket_of(request) == bucket]

    def requests_by_file(self, name, selects=lambda request: True):
        """Returns how many resolver requests each file of a repository has cost."""
        paths = [request.path for request in self.counted("resolvers") if selects(request)]
        routes = [RESOLVED.fullmatch(path) or RESOLVE.fullmatch(path) for path in paths]
        return collections.Counter(unquote(route["path"]) for route in routes if route and route["name"] == name)

    def assert_few_requests(self, name, is_listed=True):
        """Asserts that each file of a repository has cost only the resolver requests that a mirror needs for it.

        Those are a HEAD and the GET of a small file, whose HEAD must follow its redirect too if no listing has told its
        size. A file that requires a token first has an anonymous HEAD, which is refused.
        """
        counts = self.requests_by_file(name)
        for_large = 1 if self.repositories["model", name].access == "public" else 2
        for_small = for_large + (1 if is_listed else 2)
        if for_large == 1:
            # A token is sent too if the anonymous response takes over a second, as it may on a busy machine.
            late = self.requests_by_file(name, lambda request: request.method == "HEAD" and token_of(request))
            assert len(late) < len(counts), f"each public file was also described with a token: {dict(late)}"
            counts -= late
        excess = [path for path, count in counts.items() if count > (for_large if path.endswith(LARGE) else for_small)]
        assert counts and not excess, f"too many requests for {excess}: {dict(counts)}"

    def refusals_of(self, user):
        """Returns how many requests of a user, or without one for None, a rate limit has refused."""
        return sum(it.status == 429 and self.users.get(token_of(it)) == user for it in self.main.requests)

    def answer_within_limits(self, request):
        is_admitted, headers = self.limits.admit(request, self.user_of(token_of(request)))
        reply = self.answer(request) if is_admitted else json_reply({"error": "Too Many Requests"}, 429)
        reply.headers |= headers
        return reply

    def answer(self, request):
        if request.method == "POST" and request.path in ("/oauth/device", "/oauth/token"):
            return self.logins.answer(request)
        token = token_of(request)
        user = self.user_of(token)
        # Also for a public repository.
        if token and not user:
            message = EXPIRED_TOKEN if token in self.users else "Invalid credentials in Authorization header"
            return error(401, None, message)
        if request.path == "/api/whoami-v2":
            auth = {"type": "access_token", "accessToken": {"displayName": "tests", "role": "read"}}
            if token in self.expiries:
                auth = {"type": "oauth"}
            return json_reply({"name": user, "orgs": [], "auth": auth}) if user else error(401, None, "Log in")
        if request.path == "/api/models":
            return self.search(request)
        route = RESOLVED.fullmatch(request.path) or API.fullmatch(request.path) or RESOLVE.fullmatch(request.path)
        if not route or request.method not in (("POST",) if route["action"] == "paths-info" else ("GET", "HEAD")):
            return error(404, None, "Sorry, we can't find the page you are looking for.")
        kind, name, action = route["kind"] or "model", route["name"], route["action"]
        if name in self.renamed:
            return Reply(307, {"Location": request.target.replace(name, self.renamed[name], 1)}, b"Moved")
        repository = self.repositories.get((kind, name))
        if not repository or (repository.access == "private" and user not in repository.readers):
            return error(404 if user else 401, "RepoNotFound", "Repository not found")
        revision, path = unquote(route["revision"] or "main"), unquote(route["path"] or "")
        # Everyone can list a gated repository, and read its model card.
        is_open = action in (None, "revision", "tree", "paths-info", "refs") or path == "README.md"
        if repository.access == "gated" and user not in repository.readers and not is_open:
            return error(403 if user else 401, "GatedRepo", f"Access to {kind} {name} is restricted.")
        commit = repository.refs.get(revision, revision)
        if commit not in repository.commits:
            return error(404, "RevisionNotFound", f"Invalid rev id: {quote(revision)}")
        method = getattr(self, (action or "revision").replace("-", "_"))
        return method(request, repository, commit, path)

    def page(self, request, items):
        """Returns the page of `items` that the request asks for."""
        start, headers = int(request.query.get("cursor", ["0="])[0].rstrip("=")), {}
        if start + self.page_size < len(items):
            query = urlencode({**request.query, "cursor": f"{start + self.page_size}=="}, doseq=True)
            headers["Link"] = f'<{self.url}{request.path}?{query}>; rel="next"'
        return json_reply(items[start : start + self.page_size], headers=headers)

    def search(self, request):
        models = [it for it in self.repositories.values() if (it.kind, it.access) == ("model", "public")]
        return self.page(request, [{"id": it.name, "xetEnabled": True} for it in models])

    def raw(self, request, repository, commit, path):
        file = repository.commits[commit][path]
        return file_reply(request, file.content, {"ETag": f'"{file.etag}"', "X-Xet-Hash": file.xet_hash})

    def revision(self, request, repository, commit, path):
        return json_reply(
            {
                "id": repository.name,
                "sha": commit,
                "private": repository.access == "private",
                "gated": repository.access == "gated" and "manual",
                "siblings": [{"rfilename": path} for path in repository.commits[commit]],
            }
        )

    def refs(self, request, repository, commit, path):
        branches = [{"name": it, "ref": f"refs/heads/{it}", "targetCommit": at} for it, at in repository.refs.items()]
        return json_reply({"branches": branches, "tags": [], "converts": []})

    def auth_check(self, *_):
        return Reply(200, {}, b"OK")

    def tree(self, request, repository, commit, path):
        entries, prefix = repository.entries(commit), f"{path}/" if path else ""
        if path and entries.get(path, {}).get("type") != "directory":
            return error(404, "EntryNotFound", f'{quote(path)} does not exist on "{commit}"')
        is_recursive = request.query.get("recursive", [""])[0].lower() in ("true", "1")
        below = [it for it in entries if it.startswith(prefix) and (is_recursive or "/" not in it[len(prefix) :])]
        return self.page(request, [entries[it] for it in below])

    def paths_info(self, request, repository, commit, path):
        is_json = "json" in request.headers.get("content-type", "")
        form = json.loads(request.body) if is_json else parse_qs(request.body.decode())
        entries = repository.entries(commit)
        return json_reply([entries[it] for it in form.get("paths", []) if it in entries])

    def xet_read_token(self, *_):
        expiry = int(time.time()) + 900
        headers = {"X-Xet-Cas-Url": self.xet.url, "X-Xet-Access-Token": "xet", "X-Xet-Token-Expiration": expiry}
        return json_reply({"casUrl": self.xet.url, "accessToken": "xet", "exp": expiry}, headers=headers)

    def resolve(self, request, repository, commit, path):
        headers = {"X-Repo-Commit": commit}
        if not (file := repository.commits[commit].get(path)):
            return error(404, "EntryNotFound", "Entry not found", **headers)
        headers |= {"X-Linked-Etag": f'"{file.etag}"', "Accept-Ranges": "bytes"}
        route = f"{repository.kind}s/{repository.name}"
        if not file.is_large:
            location = f"/api/resolve-cache/{route}/{commit}/{quote(path)}?etag=%22{file.etag}%22"
            return Reply(307, {**headers, "Location": location}, f"Temporary Redirect to {location}".encode())
        headers |= {
            "Location": self.downloads.link(lambda: file.content, file.xet_hash, request.headers.get("range")),
            "X-Linked-Size": len(file.content),
            "X-Xet-Hash": file.xet_hash,
            "Link": f'<{self.url}/api/{route}/xet-read-token/{commit}>; rel="xet-auth", '
            f'<{self.xet.url}/v1/reconstructions/{file.xet_hash}>; rel="xet-reconstruction-info"',
        }
        return Reply(302, headers, b"Found. Redirecting to the download host")

    def resolve_cache(self, request, repository, commit, path):
        file = repository.commits[commit].get(path)
        if not file or file.is_large:
            return error(404, "EntryNotFound", "Entry not found")
        return file_reply(request, file.content, {"X-Repo-Commit": commit, "ETag": f'"{file.etag}"'})
