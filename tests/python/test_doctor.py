"""`infinicache doctor` as a client of a cache."""

import json
import random
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import ANY

import ports
import pytest
from harness import MIB, Minio, closed_port, until
from ports import Full, command

MODEL = {"config.json": b"{}", "unet/model.safetensors": random.Random(0).randbytes(17 * MIB)}


@pytest.fixture(scope="module")
def full(origin: Minio) -> Iterator[Full]:
    buckets = ["scratch", "models=s3://origin/doctor,write=through", "typo=s3://no-such-origin"]
    variables = {"AWS_ENDPOINT_URL": origin.url, "AWS_ALLOW_HTTP": "true"}
    with ports.start(buckets, "--nodes 3 --data 2 --parity 1", **variables) as full:
        yield full


def doctor(full: Full, *arguments: str, status: object = 0, **variables: str) -> dict[str, str]:
    """Returns `LEVEL: FOUND > ADVICE` by subject."""
    variables = full.variables("{redis}") | variables
    server = variables["INFINICACHE_SERVERS"]
    output = command("doctor", "--json", "--server", server, *arguments, status=status, **variables)
    findings, _ = json.JSONDecoder().raw_decode(output)
    return {it["subject"]: "{level}: {found} > {advice}".format(**it) for it in findings}


def test_missing_origin_is_bad_with_any_credentials(full: Full) -> None:
    found = doctor(full, status=1)
    assert found[f"cache {full.redis}"].startswith("good: 3 nodes")
    assert found["bucket models"].startswith("good")
    assert found["mirror"].startswith(f"good: http://{full.mirror}")
    assert [name for name, text in found.items() if text.startswith("bad")] == ["origin of typo/*"]
    # This key cannot list the bucket, so the leader's status is the only source.
    until(lambda: "origin of typo/*" in doctor(full, status=1, AWS_ACCESS_KEY_ID="reader"))
    assert doctor(full, "typo/model", status=1)["origin of typo/*"]


def test_model_is_read_from_the_origin_and_then_from_the_nodes(full: Full) -> None:
    full.hub.add("acme/slow", MODEL)
    full.hub.network.rate = 8 * MIB
    try:
        found = doctor(full, "hf://acme/slow")
    finally:
        full.hub.network.rate = None
    assert "17.00 MiB at" in found["first read"] and "0% straight" in found["first read"]
    assert "99% straight from the nodes" in found["later reads"]
    assert found["limit"].startswith("good")
    found = doctor(full, "hf://acme/slow/unet/model.safetensors")
    assert "100% straight" in found["first read"] and "origin" not in found["first read"]


def test_prefix_and_object_are_read(full: Full) -> None:
    full.cache.client().put_many({f"models/tiny/{name}": data for name, data in MODEL.items()})
    assert "2 files with 17.00 MiB" in doctor(full, "s3://models/tiny")["infinicache://models/tiny"]
    assert "the files are small" in doctor(full, "models/tiny/config.json")["limit"]


def test_each_failure_names_its_fix(full: Full) -> None:
    full.hub.add("acme/gated", MODEL, access="gated", readers=["alice"])
    assert "HF_TOKEN" in doctor(full, "hf://acme/gated", status=1)["access to hf://acme/gated"]
    assert "later reads" in doctor(full, "hf://acme/gated/config.json", HF_TOKEN=full.hub.token("alice"))
    found = doctor(full, "models/tiny", status=1, AWS_ACCESS_KEY_ID="reader")
    assert "INFINICACHE_ACCESS_KEY_ID" in found["access to models/tiny"]
    assert "write hf://acme/tiny" in doctor(full, "acme/tiny", status=1)["name acme/tiny"]
    with full.hub.down():
        assert "origin of hf://acme/new" in doctor(full, "hf://acme/new", status=1)
    assert "infinicache up" in doctor(full, status=1, INFINICACHE_SERVERS=closed_port())["cache"]
    assert "not the mirror" in doctor(full, "--mirror-url", full.hub.url, status=1)["mirror"]
    assert "Kubernetes" in command("doctor", "models/tiny", "--caches", status=2, **full.variables("{redis}"))


def test_web_server_that_is_down_is_no_wrong_name() -> None:
    with ports.start([f"web={closed_port()}/files"]) as full:
        assert doctor(full, "s3://web/model/file", status=1)["origin of web/model/file"].startswith("bad")


def test_blocked_flush_is_bad(tmp_path: Path) -> None:
    (tmp_path / "run").write_text("a file in place of a directory")
    with ports.start([f"ckpt=file://{tmp_path},write=back,survive=nodes"]) as full:
        assert doctor(full)["bucket ckpt"].startswith("good")
        full.cache.client().put("ckpt/run/shard", b"weights")
        found = until(lambda: doctor(full, status=ANY).get("flush of ckpt"))
        assert found.startswith("bad: the flush fails") and "flush ckpt --list" in found


def test_failing_pin_and_small_cache_are_found() -> None:
    flags = "--nodes 3 --data 2 --parity 1 --memory 4MiB --preload-pinned hf://acme/absent"
    with ports.start(["scratch"], flags) as full:
        until(lambda: "needs credentials" in command("pin", "ls", **full.variables("{redis}")))
        found = doctor(full, status=1)
        assert found[f"pin hf://acme/absent of cache {full.redis}"].startswith("bad")
        size = f"size of cache {full.redis}"
        assert size not in found
        full.hub.add("acme/large", {"model.safetensors": random.Random(0).randbytes(40 * MIB)})
        command("get", "hf://acme/large/model.safetensors", "-o", "/dev/null", **full.variables("{redis}"))
        until(lambda: size in doctor(full, status=1))
