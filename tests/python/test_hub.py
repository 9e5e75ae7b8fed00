"""Models of a hub, through the mirror."""

import json
import re
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import safetensors.torch as reference
import torch
from harness import MIB, TIMEOUT, TOOLS, closed_port, until
from mirrored import Mirror, Network, Reply, Sandbox, Server
from mirrored import start as start_mirror
from samples import assert_same

from infinicache import Client
from infinicache.safetensors import iterate, load

REAL = TOOLS / "model/model.safetensors"


def sharded(value: float) -> dict[str, bytes]:
    files = {f"{name} #1.safetensors": reference.save({name: torch.full((MIB,), value)}) for name in "ab"}
    return files | {
        "model.safetensors.index.json": json.dumps({"weight_map": {name[0]: name for name in files}}).encode()
    }


def until_direct(mirror: Mirror, url: str, **options: Any) -> None:
    def is_direct() -> bool:
        before = mirror.cache.metric("mirror_sent_bytes_total")
        load(url, **options)
        return mirror.cache.metric("mirror_sent_bytes_total") - before < MIB

    until(is_direct)


def test_real_model_comes_from_the_nodes_also_while_the_hub_is_down(mirror: Mirror) -> None:
    mirror.hub.add("acme/real", {"vision/weights.safetensors": REAL.read_bytes()})
    assert_same(load("HF://acme/real/vision/"), reference.load_file(REAL))
    until_direct(mirror, "hf://acme/real/vision")
    with mirror.hub.down():
        assert_same(dict(iterate("hf://acme/real@main/vision/weights.safetensors")), reference.load_file(REAL))


def test_load_stays_with_its_commit() -> None:
    # By default, the mirror itself would hide the move for 2 s.
    with start_mirror(",revalidate-after=0s") as mirror:
        client = Client(mirror_url=mirror.url)
        repository = mirror.hub.add("acme/moving", sharded(1))
        first = repository.refs["main"]
        repository.commit(sharded(3), "refs/pr/1")

        def last_values(url: str) -> list[float]:
            return [tensor[-1].item() for tensor in load(url, client=client).values()]

        def move(request: Any) -> None:
            # A load cannot ask for a shard before it has the index.
            if request.path.endswith(".index.json") and repository.refs["main"] == first:
                repository.commit(sharded(2))

        mirror.hub.intercept = move
        assert last_values("hf://acme/moving") == [1, 1]
        assert repository.refs["main"] != first
        assert last_values("hf://acme/moving") == [2, 2]
        assert last_values("hf://acme/moving@refs%2Fpr%2F1") == [3, 3]


@pytest.mark.parametrize("access", ["gated", "private"])
def test_cached_model_needs_the_token(mirror: Mirror, access: str, tmp_path: Path, monkeypatch: Any) -> None:
    url = f"hf://acme/{access}"
    commit = mirror.hub.add(f"acme/{access}", sharded(1), access=access, readers=["reader"]).refs["main"]
    until_direct(mirror, url, client=Client(hf_token=mirror.hub.token("reader")))
    with pytest.raises(PermissionError, match="HF_TOKEN"):
        load(url, client=Client(fallback={"hf": closed_port()}))
    with pytest.raises((PermissionError, FileNotFoundError)):
        load(url, client=Client(hf_token=mirror.hub.token("other")))
    with pytest.raises(PermissionError):
        Client(mirror.url, access_key_id="").get(f"acme/{access}/resolve/{commit}/a #1.safetensors")

    (tmp_path / "token").write_text(f"\ufeff{mirror.hub.token('reader')}\r\n")
    monkeypatch.setenv("HF_HOME", str(tmp_path))
    assert load(url).keys() == {"a", "b"}


def test_file_with_another_digest_is_never_located(mirror: Mirror) -> None:
    repository = mirror.hub.add("acme/damaged", {"model.safetensors": reference.save({"a": torch.ones(MIB)})})
    repository.commits[repository.refs["main"]]["model.safetensors"].etag = "0" * 64
    path = f"acme/damaged/resolve/{repository.refs['main']}/model.safetensors"
    for _ in range(2):
        with pytest.raises(OSError):
            Client(mirror.url, access_key_id="", timeout=1).get(path)


def test_fallback_is_the_hub_with_the_own_token(mirror: Mirror) -> None:
    mirror.hub.add("acme/fallback", sharded(1), access="gated", readers=["reader"])
    options: dict[str, Any] = {"mirror_url": closed_port(), "timeout": 3}
    with pytest.raises(ConnectionError):
        load("hf://acme/fallback", client=Client(**options))
    client = Client(**options, fallback=f"hf={mirror.hub.url}", hf_token=mirror.hub.token("reader"))
    with pytest.warns(RuntimeWarning, match="unreachable") as warnings:
        assert_same(load("hf://acme/fallback", client=client), {name: torch.full((MIB,), 1) for name in "ab"})
    assert len(warnings) == 1


def test_errors(mirror: Mirror) -> None:
    mirror.hub.add("acme/empty", {"pytorch_model.bin": b"x"})
    for url in "hf://acme/empty", "hf://acme/empty@absent", "hf://acme/empty/absent.safetensors":
        with pytest.raises(FileNotFoundError):
            load(url)
    for url in "hf://", "hf://../x", "hf://a/b@", "hf://a b/c":
        with pytest.raises(ValueError, match="OWNER/NAME"):
            load(url)
    with pytest.raises(ValueError, match="^the hub's token has invalid characters$"):
        load("hf://acme/empty", client=Client(hf_token="a\nb"))


def test_unreachable_nodes_cause_one_warning(mirror: Mirror) -> None:
    commit = mirror.hub.add("acme/far", sharded(5)).refs["main"]
    until_direct(mirror, "hf://acme/far")
    nowhere = closed_port().removeprefix("http://").encode()

    def hide_nodes(request: Any) -> Any:
        forwarded = urllib.request.Request(mirror.url + request.target, headers=request.headers)
        with urllib.request.urlopen(forwarded, timeout=TIMEOUT) as response:
            headers = {name: value for name, value in response.headers.items() if name != "content-length"}
            return Reply(response.status, headers, re.sub(rb"127\.0\.0\.1:\d+", nowhere, response.read()))

    path = f"acme/far/resolve/{commit}/a #1.safetensors"
    with Sandbox() as sandbox:
        for url, count in (mirror.url, 0), (Server(sandbox, Network(), hide_nodes).url, 1):
            code = f"import infinicache\nfor _ in range(3): infinicache.Client({url!r}, access_key_id='').get({path!r})"
            command = [sys.executable, "-W", "always", "-c", code]
            output = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT)
            assert output.count("cannot reach the cache's nodes") == count
