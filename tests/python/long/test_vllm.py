"""The real `vllm serve` with a real model. Each rank's parameters are compared with those from a local directory."""

import dataclasses
import functools
import re
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

import ports
import pytest
import torch.distributed as dist
from harness import CHAT_MODEL, EXAMPLES, MIB, TIMEOUT, Cache, Minio, chat_model
from mirrored import Mirror
from ranks import job, wait
from torch.distributed.fsdp import fully_shard
from vllm_server import Vllm, environment

from infinicache import Client
from infinicache.transformers import from_pretrained, save_pretrained

pytestmark = pytest.mark.usefixtures(environment.__name__)
SIZE = (CHAT_MODEL / "model.safetensors").stat().st_size


@dataclasses.dataclass
class Served:
    text: str
    parameters: list[dict[str, str]]


def serve(*arguments: Any, **variables: str) -> Served:
    """Starts a server with the arguments of `Vllm`, and queries it."""
    with tempfile.TemporaryDirectory() as home, closing(Vllm(Path(home), *arguments, **variables)) as server:
        reply = server.complete("The capital of France is")
        assert sum(file.lstat().st_size for file in Path(home).rglob("*")) < 8 * MIB
        return Served(reply["choices"][0]["text"], server.call("digests"))


@functools.cache
def from_directory(flags: str = "") -> Served:
    served = serve(str(CHAT_MODEL), flags)
    assert served.text.startswith(" Paris")
    return served


@pytest.mark.parametrize(("flags", "copies"), [("-tp 3", 1.1), ("-pp 2", 1.35)])
def test_ranks_share_a_model_in_a_bucket(own_cache: Cache, flags: str, copies: float) -> None:
    own_cache.client().put_many({f"scratch/chat/{name}": data for name, data in chat_model().items()})
    before = own_cache.sent_by_nodes()
    served = serve(
        "infinicache://scratch/chat", f"--load-format infinicache {flags}", INFINICACHE_SERVERS=own_cache.url
    )
    # Both stages need the embedding, which is a fifth of this model.
    assert own_cache.sent_by_nodes() - before < copies * SIZE
    assert served == from_directory(flags)


def test_gated_model_behind_the_mirror(mirror: Mirror, capfd: Any) -> None:
    mirror.hub.add("acme/chat", chat_model(), access="gated", readers=["reader"])
    assert serve("acme/chat", "--load-format infinicache", HF_TOKEN=mirror.hub.token("reader")) == from_directory()
    assert re.search("Loaded 'hf://acme/chat.*% from the origin; waited mostly for ", "".join(capfd.readouterr()))
    with pytest.raises(AssertionError):
        serve("acme/chat", "--load-format infinicache")
    assert "requires your own HF_TOKEN" in "".join(capfd.readouterr())


def test_example_pins_and_serves_a_model() -> None:
    with ports.start(["scratch"]) as full:
        full.hub.add("acme/chat", chat_model())
        variables = full.variables("{redis}") | {"PATH": ports.PATH, "INFINICACHE_MIRROR_URL": f"http://{full.mirror}"}
        served = serve("acme/chat", "", EXAMPLES / "serve_vllm.sh", **variables)
        assert "pinned" in ports.command("cached", "hf://acme/chat", **variables)
    assert served.text.startswith(" Paris")


def shard_and_save(source: str, url: str) -> None:
    dist.init_process_group("gloo")
    model, tokenizer = from_pretrained(source, group=dist.group.WORLD)
    fully_shard(model, mesh=dist.init_device_mesh("cpu", (4,)))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("infinicache._model_writer.SHARD_BYTES", 64 * MIB)
        save_pretrained("ckpt/chat", model, tokenizer, group=dist.group.WORLD, client=Client(url))


def test_four_ranks_save_while_the_origin_is_down(client: Client, path: str, tmp_path: Path) -> None:
    client.put_many({f"{path}/{name}": data for name, data in chat_model().items()})
    buckets = ["ckpt=s3://origin/ckpt,write=back,survive=nodes"]
    with closing(Minio(tmp_path)) as origin:
        with closing(Cache(tmp_path, buckets, "", AWS_ENDPOINT_URL=origin.url, AWS_ALLOW_HTTP="true")) as cache:
            origin.close()
            with job(4, shard_and_save, path, cache.url) as ranks:
                wait(ranks, 3 * TIMEOUT)
            assert serve("infinicache://ckpt/chat", INFINICACHE_SERVERS=cache.url) == from_directory()
            origin.start()
            cache.client().flush("ckpt")

        # Now the cache is down instead.
        variables = {"INFINICACHE_SERVERS": cache.url, "INFINICACHE_FALLBACK": "ckpt=s3://origin/ckpt"}
        variables |= {"AWS_ENDPOINT_URL": origin.url, "HF_HUB_OFFLINE": "1"}
        assert serve("s3://ckpt/chat", "--load-format infinicache", **variables) == from_directory()


def test_unsupported_version_fails_only_those_who_ask() -> None:
    code = f"""
import pytest
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader import DefaultModelLoader

del DefaultModelLoader._get_weights_iterator
EngineArgs(model="{CHAT_MODEL}").create_engine_config()
with pytest.raises(RuntimeError, match="is tested with vLLM .*_get_weights_iterator"):
    EngineArgs(model="acme/chat", load_format="infinicache").create_engine_config()
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=2 * TIMEOUT)
