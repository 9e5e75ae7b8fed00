"""The package within a hub's rules: request limits, links that are bound to a range, errors and logins."""

import hashlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import mirrored
import pytest
from harness import KEY_ID, MIB, SECRET, TIMEOUT, TOOLS
from mirrored import (
    EXPIRED_TOKEN,
    HUB_SETTINGS,
    NO_RECHECKS,
    Certificate,
    Hub,
    Mirror,
    MirroringCache,
    Sandbox,
    digest_of_tensors,
    mirror_of,
    sharded_model,
    token_of,
)
from samples import contents

import infinicache
from infinicache import Client, fetch_directory
from infinicache.safetensors import iterate, load

# It has huggingface_hub and `hf`, but no PyTorch.
WITH_HUB = str(TOOLS / "venv/bin/python")
PRELUDE = """
import json, logging, sys
import infinicache
logging.basicConfig(format="%(name)s logged: %(message)s")
logging.getLogger("infinicache").setLevel(logging.INFO)
url = sys.argv[1]
client = infinicache.Client(**json.loads(sys.argv[2]))
"""
FETCH = "infinicache.fetch_directory(url, 'model', client=client)"
# Prints what `digest_of_tensors` returns.
READ = """
import hashlib
from infinicache.safetensors import iterate, load
print(json.dumps({name: "sha256:" + hashlib.sha256(tensor.numpy()).hexdigest() for name, tensor in %s}))
"""

pytestmark = pytest.mark.filterwarnings("ignore:the cache is unreachable")


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Any]:
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture(scope="module")
def certificate(sandbox: Any) -> Any:
    return Certificate(sandbox)


@pytest.fixture(scope="module")
def mirror(certificate: Any) -> Iterator[Mirror]:
    """A mirror that repeats no request, and also serves HTTPS."""
    with mirrored.start(" ".join([f",{NO_RECHECKS}", *certificate.cache_flags])) as mirror:
        mirror.cache.client().put("scratch/wake", bytes(MIB))
        yield mirror


def route(mirror: Mirror, is_fallback: bool) -> dict[str, Any]:
    """Returns the options of a client that reads through the mirror, or falls back to its hub."""
    if is_fallback:
        # This cache has no mirror. One that is down would first be retried for some seconds.
        return {"fallback": {"hf": mirror.hub.url}}
    return {"mirror_url": mirror.url}


def run(
    code: str, url: str, options: dict[str, Any], home: Path, python: str = sys.executable, **variables: str
) -> subprocess.CompletedProcess[str]:
    """Runs `code` in a process that has nothing of this one's environment, with `url` and a `client`."""
    home.mkdir(exist_ok=True)
    options = {
        "servers": os.environ["AWS_ENDPOINT_URL"],
        "access_key_id": KEY_ID,
        "secret_access_key": SECRET,
        **options,
    }
    environment = {
        **HUB_SETTINGS,
        "AWS_EC2_METADATA_DISABLED": "true",
        "HOME": str(home),
        "PYTHONPATH": str(Path(infinicache.__file__).parents[1]),
        **variables,
    }
    assert python != WITH_HUB or "HF_ENDPOINT" in environment, "huggingface_hub must not reach the public hub"
    command = [python, "-B", "-c", PRELUDE + code, url, json.dumps(options)]
    return subprocess.run(command, cwd=home, env=environment, capture_output=True, text=True, timeout=TIMEOUT)


def assert_iterates(name: str, files: dict[str, bytes], client: Client) -> None:
    tensors = iterate(f"hf://{name}", client=client)
    digests = {name: f"sha256:{hashlib.sha256(tensor.numpy().data).hexdigest()}" for name, tensor in tensors}
    assert digests == digest_of_tensors(files)


@pytest.mark.parametrize("has_token", [False, True])
def test_cold_iterate_resolves_each_file_once(mirror: Mirror, has_token: bool) -> None:
    name = f"acme/cold-{has_token}"
    mirror.hub.add(name, files := sharded_model(name, 2, 24 * MIB))
    assert_iterates(name, files, Client(mirror_url=mirror.url, hf_token=mirror.hub.token("alice") if has_token else ""))
    mirror.hub.assert_few_requests(name, is_listed=False)


@pytest.mark.parametrize("way", ["fetch_directory", "iterate"])
def test_fallback_reads_all_ranges_by_one_link(mirror: Mirror, way: str, tmp_path: Path) -> None:
    name = f"acme/ranges-{way}"
    mirror.hub.add(name, files := sharded_model(name, 1, 72 * MIB))
    mirror.hub.downloads.requests.clear()
    client = Client(**route(mirror, is_fallback=True))
    if way == "iterate":
        assert_iterates(name, files, client)
    else:
        assert contents(fetch_directory(f"hf://{name}", tmp_path / "model", client=client)) == files
    statuses = [request.status for request in mirror.hub.downloads.requests]
    assert len(statuses) > 1 and 403 not in statuses
    assert mirror.hub.requests_by_file(name)["model-00000.safetensors"] <= 2


def limit(hub: Any, user: str, bucket: str, seconds: int) -> str:
    """Adds the private repository acme/USER, and makes its reader wait. Returns the reader's token."""
    hub.add(f"acme/{user}", sharded_model(user, 1, MIB), access="private", readers=[user])
    hub.limits.exhaust(bucket, seconds, user=user)
    return hub.token(user)


def test_rate_limit_is_waited_out_and_reported(mirror: Mirror, tmp_path: Path) -> None:
    """Each client is another user, so that they can all wait at the same time."""
    clients = {
        "fetch-api": (FETCH, "api", False),
        "fetch-resolvers": (FETCH, "resolvers", False),
        "fetch-fallback": (FETCH, "resolvers", True),
        "iterate": (READ % "iterate(url, client=client)", "resolvers", False),
        "load-fallback": (READ % "load(url, client=client).items()", "resolvers", True),
    }

    def problem(user: str) -> str | None:
        code, bucket, is_fallback = clients[user]
        # The wait outlasts both the client's timeout, and the 10 s for which other failures are retried.
        options = {**route(mirror, is_fallback), "hf_token": limit(mirror.hub, user, bucket, 12), "timeout": 8}
        done = run(code, f"hf://acme/{user}", options, tmp_path / user)
        if done.returncode or not re.search(r"(RuntimeWarning|infinicache\S* logged):.*rate limit", done.stderr):
            return f"{user} exited with {done.returncode} after {done.stderr[-500:]!r}"
        files = sharded_model(user, 1, MIB)
        if code == FETCH:
            assert contents(tmp_path / user / "model") == files
        else:
            assert json.loads(done.stdout) == digest_of_tensors(files)
        # Only the requests that were under way. Polling would be refused more often.
        assert mirror.hub.refusals_of(user) in range(1, 7), user
        return None

    with ThreadPoolExecutor(len(clients)) as pool:
        problems = list(filter(None, pool.map(problem, clients)))
    assert not problems, "\n".join(problems)


def assert_fails_with(message: str, url: str, client: Client, folder: Path) -> None:
    with pytest.raises(OSError, match=re.escape(message)):
        fetch_directory(url, folder / "model", client=client)
    with pytest.raises(OSError, match=re.escape(message)):
        load(url, client=client)


@pytest.mark.parametrize("is_fallback", [False, True])
def test_wait_above_15_minutes_fails_immediately(mirror: Mirror, is_fallback: bool, tmp_path: Path) -> None:
    user = f"impatient-{is_fallback}"
    options = {**route(mirror, is_fallback), "hf_token": limit(mirror.hub, user, "resolvers", 1000)}
    # In a process, so that a client that waits is ended.
    for code in FETCH, READ % "iterate(url, client=client)":
        done = run(code, f"hf://acme/{user}", options, tmp_path)
        assert done.returncode and "rate limit" in done.stderr.splitlines()[-1], done.stderr


@pytest.mark.parametrize("is_fallback", [False, True])
def test_refusal_has_the_message_of_the_hub(mirror: Mirror, is_fallback: bool, tmp_path: Path) -> None:
    mirror.hub.add("acme/gated", sharded_model("gated", 1, MIB), access="gated", readers=["alice"])
    for message, url, token in [
        ("Access to model acme/gated is restricted.", "hf://acme/gated", ""),
        (EXPIRED_TOKEN, "hf://acme/gated", mirror.hub.token("alice", seconds=0)),
        ("Invalid rev id: absent", "hf://acme/gated@absent", mirror.hub.token("alice")),
    ]:
        assert_fails_with(message, url, Client(**route(mirror, is_fallback), hf_token=token), tmp_path)


@pytest.mark.parametrize("is_fallback", [False, True])
def test_name_with_a_control_character(mirror: Mirror, is_fallback: bool, tmp_path: Path) -> None:
    name = f"acme/icon-{is_fallback}"
    mirror.hub.add(name, files := sharded_model(name, 1, MIB) | {"Icon\r": b"icon"})
    client = Client(**route(mirror, is_fallback))
    assert contents(fetch_directory(f"hf://{name}", tmp_path / "model", client=client)) == files
    assert_iterates(name, files, client)


def test_expiring_login_is_renewed(mirror: Mirror, sandbox: Any, tmp_path: Path) -> None:
    mirror.hub.add("acme/renewed", files := {"config.json": b"{}"}, access="private", readers=["alice"])
    mirror.hub.logins.user = "alice"
    # huggingface_hub renews such a token in each new process.
    mirror.hub.logins.token_seconds = 3600
    home = mirrored.hf_login(sandbox, mirror.hub.url)
    for name, endpoint in ("hub", mirror.hub.url), ("mirror", mirror.url):
        mirror.hub.expire((home / "token").read_text())
        variables = {"HF_HOME": str(home), "HF_ENDPOINT": endpoint}
        done = run(FETCH, "hf://acme/renewed", {"mirror_url": mirror.url}, tmp_path / name, WITH_HUB, **variables)
        assert done.returncode == 0, done.stderr
        assert contents(tmp_path / name / "model") == files


@pytest.mark.parametrize("python", [sys.executable, WITH_HUB], ids=["alone", "with huggingface_hub"])
def test_implicit_tokens_can_be_disabled(mirror: Mirror, python: str, tmp_path: Path) -> None:
    mirror.hub.add("acme/implicit", {"config.json": b"{}"}, access="private", readers=["alice"])
    (tmp_path / "token").write_text(mirror.hub.token("alice"))
    explicit = mirror.hub.token("alice")

    def sent_tokens(options: dict[str, Any], **variables: str) -> set[str]:
        mirror.hub.main.requests.clear()
        variables = {"HF_HOME": str(tmp_path), "HF_HUB_DISABLE_IMPLICIT_TOKEN": "1", **variables}
        if python == WITH_HUB:
            variables["HF_ENDPOINT"] = mirror.url
        run(FETCH, "hf://acme/implicit", options, tmp_path, python, **variables)
        return set(map(token_of, mirror.hub.main.requests)) - {""}

    for is_fallback in [False] if python == WITH_HUB else [False, True]:
        assert not sent_tokens(route(mirror, is_fallback))
        assert not sent_tokens(route(mirror, is_fallback), HF_TOKEN=mirror.hub.token("alice"))
        assert sent_tokens({**route(mirror, is_fallback), "hf_token": explicit}) == {explicit}
    assert sent_tokens(route(mirror, False), HF_HUB_DISABLE_IMPLICIT_TOKEN="0") == {(tmp_path / "token").read_text()}


@pytest.mark.parametrize("variable", ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE", "NOT_A_CA_VARIABLE"])
@pytest.mark.parametrize("is_fallback", [False, True])
def test_ca_variables_are_trusted(
    mirror: Mirror, sandbox: Any, certificate: Any, variable: str, is_fallback: bool, tmp_path: Path
) -> None:
    hub = Hub(sandbox, certificate) if is_fallback else mirror.hub
    hub.add(f"acme/{variable}", files := sharded_model(variable, 1, MIB))
    options: dict[str, Any] = {"mirror_url": mirror.url.replace("http:", "https:")}
    if is_fallback:
        options = {"fallback": {"hf": hub.url}}
    is_trusted = variable != "NOT_A_CA_VARIABLE"
    options["timeout"] = TIMEOUT if is_trusted else 1
    done = run(FETCH, f"hf://acme/{variable}", options, tmp_path, sys.executable, **{variable: str(certificate.file)})
    assert (done.returncode == 0) == is_trusted, done.stderr
    assert not is_trusted or contents(tmp_path / "model") == files


@pytest.mark.parametrize("name", ["hf://acme/pinned", "repo/llama"])
def test_pinned_model_loads_while_its_origin_is_down(name: str, sandbox: Any) -> None:
    hub = Hub(sandbox)
    files = sharded_model("pinned", 2, MIB)
    hub.add("acme/pinned", files)
    hub.add("acme/repo", {f"llama/{path}": content for path, content in files.items()})
    flags = [*mirror_of("huggingface", hub, "auth-ttl=0s"), hub.bucket("repo", "acme/repo") + ",ttl=1ms"]
    cache = MirroringCache(sandbox, flags).wake()
    cache.warm("--pin", name if name.startswith("hf:") else f"{name}/")
    with hub.down():
        tensors = load(name, client=Client(cache.s3, mirror_url=cache.url))
    digests = {name: f"sha256:{hashlib.sha256(tensor.numpy().data).hexdigest()}" for name, tensor in tensors.items()}
    assert digests == digest_of_tensors(files)
