"""A local hub that answers downloads as the public Hugging Face hub does."""

import dataclasses
import functools
import hashlib
import json
import os
import random
import re
import secrets
import time
from pathlib import Path
from urllib.parse import parse_qs, quote, unquote, urlencode

from .server import Reply, Server, Upstream, file_reply, json_reply
from .system import MIB, ROOT

# Files with these suffixes are stored in Git LFS and Xet, and are served by the download host.
LARGE = (".safetensors", ".bin", ".gz")
# The number of entries in a page of a listing. The public hub has 1,000.
PAGE = 3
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


class Hub(Upstream):
    def __init__(self, sandbox):
        super().__init__(sandbox, self.answer)
        # Stands for Xet's servers, which no client of a mirror may reach.
        self.xet = Server(sandbox, self.network, lambda _: Reply(403))
        self.servers.append(self.xet)
        self.repositories, self.renamed, self.users = {}, {}, {}

    def add(self, name, files, kind="model", access="public", readers=()):
        """Adds a repository. `access` is public, gated or private."""
        repository = self.repositories[kind, name] = Repository(kind, name, access, readers)
        repository.commit(files)
        return repository

    def bucket(self, name: str, origin: str) -> str:
        """Returns the flag for a bucket with the origin `hf://ORIGIN` at this hub."""
        return f"--bucket={name}=hf://{origin},origin-endpoint={self.url},origin-redirect-host={self.downloads.address}"

    def token(self, user):
        """Returns a new token of `user`."""
        token = f"hf_{secrets.token_hex(17)}"
        self.users[token] = user
        return token

    def revoke(self, token):
        del self.users[token]

    def answer(self, request):
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        user = self.users.get(token)
        if token and not user:
            return error(401, None, "Invalid credentials in Authorization header")
        if request.path == "/api/whoami-v2":
            auth = {"type": "access_token", "accessToken": {"displayName": "tests", "role": "read"}}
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
            return error(404, "RevisionNotFound", "Invalid rev id")
        method = getattr(self, (action or "revision").replace("-", "_"))
        return method(request, repository, commit, path)

    def page(self, request, items):
        """Returns the page of `items` that the request asks for."""
        start, headers = int(request.query.get("cursor", ["0="])[0].rstrip("=")), {}
        if start + PAGE < len(items):
            query = urlencode({**request.query, "cursor": f"{start + PAGE}=="}, doseq=True)
            headers["Link"] = f'<{self.url}{request.path}?{query}>; rel="next"'
        return json_reply(items[start : start + PAGE], headers=headers)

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
        if path and path not in entries:
            return error(404, "EntryNotFound", "Entry not found")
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
            "Location": self.downloads.link(lambda: file.content, file.xet_hash),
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
