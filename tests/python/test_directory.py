"""`fetch_directory`, and with it the Rust library's directory function."""

import errno
import http.client
import json
import mmap
import os
import pickle
import random
import re
import resource
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import fsspec
import pytest
import torch
from harness import MIB, TIMEOUT, TOOLS, Cache, Minio, closed_port, until
from mirrored import Mirror, Network, Reply, Sandbox, Server
from samples import contents

from infinicache import Client, fetch_directory
from infinicache._source import Source
from infinicache.safetensors import save


def model(seed: int = 0) -> dict[str, bytes]:
    weights = random.Random(seed).randbytes(17 * MIB + 1)
    return {"config.json": b"%d" % seed, "empty": b"", "unet/a #1+é%20.safetensors": weights}


def upload(client: Client, path: str, files: dict[str, bytes]) -> None:
    client.put_many({f"{path}/{name}": data for name, data in files.items()})


def fetched_bytes(source: str, folder: Path, **options: Any) -> int:
    totals = [0]
    fetch_directory(source, folder, progress=lambda _done, total: totals.append(total), **options)
    return totals[-1]


def forward(url: str, request: Any) -> Any:
    """Returns the reply of the server in `url`."""
    with closing(http.client.HTTPConnection(url.split("/")[2], timeout=TIMEOUT)) as connection:
        connection.request(request.method, re.sub("^http://[^/]+", "", request.target), headers=request.headers)
        response = connection.getresponse()
        return Reply(response.status, {name.title(): value for name, value in response.getheaders()}, response.read())


def test_only_changed_files_are_fetched(client: Client, path: str, tmp_path: Path) -> None:
    upload(client, path, model() | {"marker/": b"", "old/file": b""})
    client.put(f"{path}-other/file", b"")
    folder = tmp_path / "new/model"
    assert fetched_bytes(path, folder) == sum(map(len, model().values()))
    assert fetched_bytes(f"infinicache://{path}/", folder) == 0
    client.put(f"{path}/config.json", b"new")
    client.delete(f"{path}/old/file")
    with pytest.warns(UserWarning, match='last copy: "old/file"'):
        assert fetched_bytes(path, folder) == 3
    assert fetched_bytes(path, folder, delete=True) == 0
    assert contents(folder) == model() | {"config.json": b"new"}
    assert not (folder / "old").exists() and os.listdir(folder.parent) == ["model"]
    (folder / "config.json").unlink()
    assert fetched_bytes(path, folder) == 3
    with pytest.raises(PermissionError):
        fetch_directory(path, folder, client=Client(access_key_id="writer", secret_access_key="wrong"))


def test_foreign_files_are_never_replaced_or_deleted(client: Client, path: str, tmp_path: Path) -> None:
    client.put(f"{path}/a/config.json", b"1")
    (folder := tmp_path / "model").mkdir(0o750)
    (tmp_path / "outside").mkdir()
    owner = 1234 if os.geteuid() == 0 else os.geteuid()
    os.chown(folder, owner, -1)
    fetch_directory(path, folder)
    (folder / "a/notes").write_text("mine")
    (folder / "private").mkdir(0o700)
    (folder / "link").symlink_to(tmp_path / "outside")
    client.put(f"{path}/a/config.json", b"2")
    fetch_directory(path, folder)
    assert contents(folder) == {"a/config.json": b"2", "a/notes": b"mine"} and (folder / "link").is_symlink()
    assert [it.stat().st_mode & 0o777 for it in (folder, folder / "private")] == [0o750, 0o700]
    assert folder.stat().st_uid == owner

    for name in "a/notes", "a/notes/below", "link/file", "private":
        client.put(f"{path}/{name}", b"theirs")
        with pytest.raises(FileExistsError, match="something else|a link"):
            fetch_directory(path, folder)
        client.delete(f"{path}/{name}")
    (folder / "a/config.json").write_text("3")
    with pytest.warns(UserWarning, match="edited.*config.json"):
        fetch_directory(path, folder)
    assert contents(tmp_path) == {"model/a/config.json": b"3", "model/a/notes": b"mine"}


@pytest.mark.parametrize("name", ["../outside", "a/../../outside", "/../outside"])
def test_no_name_leaves_the_directory(client: Client, path: str, tmp_path: Path, name: str) -> None:
    upload(client, path, {name: b"", "good": b""})
    for folder in tmp_path / "model", None:
        with pytest.raises(ValueError, match="not a valid file name"):
            fetch_directory(path, folder)
    assert not os.listdir(tmp_path)
    assert contents(fetch_directory(path, tmp_path / "model", include="good")) == {"good": b""}


def test_mistakes(client: Client, path: str, tmp_path: Path) -> None:
    client.put(f"{path}/a", b"")
    for source, options in (f"{path}/absent", {}), ("absent", {}), (path, {"include": "b"}):
        with pytest.raises(FileNotFoundError):
            fetch_directory(source, tmp_path / "model", **options)  # type: ignore[arg-type]
    upload(client, f"{path}/clash", {"a": b"1", "a/b/c": b""})
    for target in tmp_path / "model", None:
        with pytest.raises(ValueError, match="has both"):
            fetch_directory(f"{path}/clash", target)
    assert not os.listdir(tmp_path)


def test_patterns_mean_what_they_do_in_hf_download(client: Client, path: str) -> None:
    generator = random.Random(0)
    names = sorted({"".join(generator.choices("abc]-![é", k=generator.randint(1, 3))) for _ in range(60)})
    names += ["A", "d/a", "d/e/a.b", "d\\a"]
    upload(client, path, dict.fromkeys(names, b""))
    pieces = [*"dab*?[]!-/\\é", "[a-c]", "[!a]", "[]-a]", "[c-a]", "**"]

    def patterns() -> list[str]:
        return ["".join(generator.choices(pieces, k=generator.randint(1, 4))) for _ in range(generator.randint(0, 3))]

    cases = [(patterns(), patterns()) for _ in range(300)]
    code = (
        "import json, sys; from huggingface_hub.utils import filter_repo_objects as select\n"
        "names, cases = json.load(sys.stdin)\n"
        "print(json.dumps([sorted(select(names, allow_patterns=a or None, ignore_patterns=b)) for a, b in cases]))"
    )
    command = [str(TOOLS / "venv/bin/python"), "-c", code]
    expected = json.loads(subprocess.check_output(command, input=json.dumps([names, cases]).encode(), timeout=TIMEOUT))
    assert len(set(map(len, expected))) > 10
    for (include, exclude), selected in zip(cases, expected, strict=True):
        try:
            found = [file["name"] for file in Source(client, path, include, exclude).resolve().files]
        except FileNotFoundError:
            found = []
        assert found == selected, (include, exclude)


def test_directory_in_memory(client: Client, path: str) -> None:
    upload(client, path, model())
    descriptors = set(os.listdir("/proc/self/fd"))
    with fetch_directory(path) as folder:
        assert contents(folder) == model() and type(pickle.loads(pickle.dumps(folder))) is str
        assert Path(folder).name == path.split("/")[1] and Path(folder, "config.json").resolve().read_bytes() == b"0"
        assert all(file.is_symlink() or file.is_dir() for file in Path(folder).parent.rglob("*"))
        assert subprocess.check_output(["cat", f"{folder}/config.json"], timeout=TIMEOUT) == b"0"
        with open(f"{folder}/config.json", "rb") as file:
            mapping = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    assert mapping[:] == b"0" and not Path(folder).parent.exists()
    mapping.close()
    new = [Path("/proc/self/fd", name) for name in set(os.listdir("/proc/self/fd")) - descriptors]
    assert not [link for link in new if link.exists() and "memfd" in os.readlink(link)]


def test_concurrent_callers_fetch_one_copy(client: Client, path: str, tmp_path: Path) -> None:
    upload(client, path, model())
    name = max(model())

    def fetch(_: int) -> tuple[int, int]:
        status = Path(fetch_directory(path, tmp_path / "model"), name).stat()
        return status.st_ino, status.st_size

    with ThreadPoolExecutor(8) as pool:
        [(_, size)] = set(pool.map(fetch, range(8)))
    assert size == len(model()[name]) and os.listdir(tmp_path) == ["model"]


@contextmanager
def stalled_fetch(mirror: Mirror, url: str, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Starts a process whose fetch has its lock, and waits for the hub's large files."""
    released = threading.Event()
    asked = threading.Event()
    download = mirror.hub.downloads.answer

    def stall(request: Any) -> Any:
        asked.set()
        released.wait(TIMEOUT)
        return download(request)

    code = f"import infinicache; infinicache.fetch_directory({url!r}, {str(folder)!r})"
    with pytest.MonkeyPatch.context() as patch, subprocess.Popen([sys.executable, "-c", code]) as process:
        patch.setattr(mirror.hub.downloads, "answer", stall)
        try:
            assert asked.wait(TIMEOUT)
            yield process
        finally:
            process.kill()
            released.set()


def test_killed_or_frozen_caller_leaves_the_old_version(mirror: Mirror, tmp_path: Path) -> None:
    repository = mirror.hub.add("acme/killed", model(1))
    fetch_directory("hf://acme/killed", folder := tmp_path / "model")
    url = f"hf://acme/killed@{repository.commit(model(2), 'next')}"
    with stalled_fetch(mirror, url, folder) as process:
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        with pytest.raises(TimeoutError, match="has stopped"):
            fetch_directory(url, folder, client=Client(timeout=3))
    assert contents(folder) == model(1) and (folder / ".infinicache").exists()
    assert contents(fetch_directory(url, folder)) == model(2) and not (folder / ".infinicache").exists()


def test_failed_write_leaves_the_old_version(client: Client, path: str, tmp_path: Path) -> None:
    upload(client, path, model(1))
    fetch_directory(path, tmp_path / "model")
    upload(client, path, model(2))
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    # This fails a write midway, as a full disk does, but needs no privileges.
    resource.setrlimit(resource.RLIMIT_FSIZE, (9 * MIB, limits[1]))
    try:
        with pytest.raises(OSError) as raised:
            fetch_directory(path, tmp_path / "model")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert raised.value.errno == errno.EFBIG and contents(tmp_path / "model") == model(1)
    until(lambda: not list(tmp_path.rglob("*.part")))


def test_fetch_starts_again_if_a_file_changes(cache: Cache, client: Client, path: str, tmp_path: Path) -> None:
    """Each listing is as it was before the change."""
    client.put(f"{path}/a", b"old")
    [old] = client.list(path)
    client.put(f"{path}/a", b"new")
    [new] = client.list(path)

    def answer(request: Any) -> Any:
        reply = forward(cache.url, request)
        reply.body = reply.body.replace(new.etag.strip('"').encode(), old.etag.strip('"').encode())
        return reply

    with Sandbox() as sandbox:
        stale = Client(Server(sandbox, Network(), answer).url)
        for folder in tmp_path / "model", None:
            assert contents(fetch_directory(path, folder, client=stale)) == {"a": b"new"}


def test_commit_of_a_hub(mirror: Mirror, tmp_path: Path) -> None:
    repository = mirror.hub.add("acme/parts", model(3), kind="dataset")
    assert contents(fetch_directory("hf://datasets/acme/parts", tmp_path / "all")) == model(3)
    repository.commit(model(3) | {"config.json": b"new"}, "refs/pr/1")
    assert fetched_bytes("hf://datasets/acme/parts@refs/pr/1", tmp_path / "all") == 3
    assert list(contents(fetch_directory("hf://datasets/acme/parts/unet"))) == ["a #1+é%20.safetensors"]


@pytest.mark.parametrize("access", ["gated", "private"])
def test_existing_copy_still_needs_the_token(mirror: Mirror, access: str, tmp_path: Path) -> None:
    files = {"README.md": b"longer than the weights", "model.safetensors": b"1"}
    mirror.hub.add(f"acme/{access}", files, access=access, readers=["reader"])
    reader = Client(hf_token=mirror.hub.token("reader"))
    assert contents(fetch_directory(f"hf://acme/{access}", tmp_path / "model", client=reader)) == files
    with pytest.raises(PermissionError, match="HF_TOKEN"):
        fetch_directory(f"hf://acme/{access}", tmp_path / "model")


@pytest.mark.parametrize("name", ["config.json", max(model())])
@pytest.mark.parametrize("is_direct", [False, True])
@pytest.mark.filterwarnings("ignore:the cache is unreachable")
def test_file_with_another_digest_is_refused(mirror: Mirror, tmp_path: Path, name: str, is_direct: bool) -> None:
    repository = mirror.hub.add(f"acme/{tmp_path.name}", model(4))
    file = repository.commits[repository.refs["main"]][name]
    file.etag = "0" * len(file.etag)
    options: dict[str, Any] = {"mirror_url": closed_port(), "fallback": {"hf": mirror.hub.url}} if is_direct else {}
    with pytest.raises(OSError, match="digest"):
        fetch_directory(f"hf://{repository.name}", tmp_path / "model", client=Client(timeout=2, **options))
    assert not (tmp_path / "model").exists()


@pytest.mark.filterwarnings("ignore:.*rate limit")
def test_hub_as_fallback_is_asked_for_few_links(mirror: Mirror, tmp_path: Path, monkeypatch: Any) -> None:
    mirror.hub.add("acme/direct", model(5), access="gated", readers=["reader"])
    token = mirror.hub.token("reader")
    # The hub's limit lasts longer than the client's retries of other failures.
    client = Client(mirror_url=closed_port(), fallback={"hf": mirror.hub.url}, hf_token=token, timeout=1)
    for uses, links, refusals in (100, 1, 2), (2, 2, 0):
        monkeypatch.setattr(mirror.hub.downloads, "link_uses", uses)
        mirror.hub.refuse_next(refusals)
        folder = tmp_path / str(uses)
        with pytest.warns(RuntimeWarning, match="unreachable") as warnings:
            sent = mirror.hub.requests_during(
                lambda folder=folder: fetch_directory("hf://acme/direct", folder, client=client)
            )
        assert contents(folder) == model(5)
        assert len([warning for warning in warnings if "rate limit" not in str(warning.message)]) == 1
        assert len([request for request in sent if request.status == 302]) == links


def test_mirror_fails_after_the_listing(mirror: Mirror, tmp_path: Path) -> None:
    mirror.hub.add("acme/midway", model(7))

    def answer(request: Any) -> Any:
        return Reply(503) if request.method == "GET" and "/resolve/" in request.path else forward(mirror.url, request)

    with Sandbox() as sandbox, pytest.warns(RuntimeWarning, match="unreachable") as warnings:
        client = Client(mirror_url=Server(sandbox, Network(), answer).url, fallback={"hf": mirror.hub.url}, timeout=5)
        assert contents(fetch_directory("hf://acme/midway", tmp_path / "model", client=client)) == model(7)
    assert len(warnings) == 1


def test_hub_behind_a_proxy(mirror: Mirror, monkeypatch: pytest.MonkeyPatch) -> None:
    mirror.hub.add("acme/proxied", files := {"model.safetensors": b"weights"})
    client = Client(mirror_url=closed_port(), fallback={"hf": mirror.hub.url}, timeout=3)
    with Sandbox() as sandbox, pytest.warns(RuntimeWarning, match="unreachable"):
        proxy = Server(sandbox, Network(), lambda request: forward(request.target, request))
        for name, value in {"HTTP_PROXY": proxy.url, "NO_PROXY": "", "no_proxy": ""}.items():
            monkeypatch.setenv(name, value)
        assert contents(fetch_directory("hf://acme/proxied", client=client)) == files
    assert {request.headers["host"] for request in proxy.requests} == {
        server.address for server in mirror.hub.servers[:2]
    }


def test_origin_as_fallback(origin: Minio, path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    upload(Client(origin.url), f"origin/models/{path}", model(6))
    fetch_directory(f"models/{path}", tmp_path / "model")
    monkeypatch.setitem(fsspec.config.conf, "s3", {"endpoint_url": origin.url, "skip_instance_cache": True})
    down = Client(closed_port(), fallback="models=s3://origin/models")
    with pytest.warns(RuntimeWarning, match="unreachable.*s3://origin/models"):
        assert fetched_bytes(f"models/{path}", tmp_path / "model", client=down) == 0
        assert contents(fetch_directory(f"models/{path}", client=down)) == model(6)
        with pytest.raises(FileNotFoundError):
            fetch_directory(f"models/{path}/absent", client=down)
    with pytest.raises(ConnectionError):
        fetch_directory(f"models/{path}", tmp_path / "model", client=Client(closed_port()))


def test_saved_model_while_the_origin_is_down(tmp_path: Path) -> None:
    buckets = ["ckpt=s3://origin/ckpt,write=back,survive=nodes"]
    with closing(Cache(tmp_path, buckets, AWS_ENDPOINT_URL=closed_port(), AWS_ALLOW_HTTP="true")) as cache:
        client = cache.client(timeout=3)
        with pytest.warns(UserWarning):
            save("ckpt/model", {"a": torch.ones(2)}, files={"config.json": b"{}"}, client=client)
        with pytest.warns(UserWarning, match="cannot list"):
            assert len(contents(fetch_directory("ckpt/model", client=client))) == 3
