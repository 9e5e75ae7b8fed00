"""The checkpoint guide on a shared cache, through an outage of its origin."""

import random
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3
import pytest
import torch
from harness import MIB, TOOLS, Cache, Minio, recipe, until
from ranks import job, wait
from samples import assert_same
from test_training import load_from_origin, steps

RANKS = 4
# The default 14 nodes with 10+2, but smaller, so that the ranks can train on a CPU.
NODE_BYTES = 32 * MIB
POOL_BYTES = 14 * NODE_BYTES * 10 // 12
# Each unit of width has 513 parameters of 4 bytes, and Adam keeps two more values for each.
WIDTH = POOL_BYTES // 6 // (513 * 4 * 3)
OUTAGE_SECONDS = 120
DEFAULT_TTL_SECONDS = 60
JOB_TIMEOUT = 900


def train(log: Path, last_step: int) -> None:
    """Runs the guide's script, and keeps this rank's final parameters in a local file."""
    sys.path.insert(0, str(log.parent))
    sys.argv = ["train.py", "ckpt/run", str(last_step), str(WIDTH)]
    sys.stdout = log.open("a")
    variables: dict[str, Any] = {}
    exec(recipe("checkpoints", "Saving and resuming"), variables)
    parameters = dict(variables["model"].named_parameters())
    [rank] = parameters["0.bias"].device_mesh.get_coordinate()
    torch.save({f"model.{name}": tensor.detach().to_local() for name, tensor in parameters.items()}, f"{log}.{rank}")


def run_job(log: Path, first_step: int, last_step: int) -> dict[str, torch.Tensor]:
    """Checks the steps at which a job starts and saves, and returns its final parameters."""
    with job(RANKS, train, log, last_step) as processes:
        wait(processes, JOB_TIMEOUT)
    assert steps(log) == list(range(first_step, last_step + 1, 10))
    shards = [torch.load(f"{log}.{rank}") for rank in range(RANKS)]
    return {name: torch.cat([shard[name] for shard in shards]) for name in shards[0]}


def test_twenty_rotating_checkpoints_beside_neighbours(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "storage.py").write_text(recipe("checkpoints", "With the Python package"))
    model = (TOOLS / "model/model.safetensors").read_bytes()
    values = {f"scratch/{number}": random.Random(number).randbytes(1 << number) for number in range(25)}
    buckets = ["ckpt=s3://origin/ckpt,write=back,survive=nodes", "models=s3://origin/models", "scratch"]
    pool = f"--memory {NODE_BYTES // MIB}MiB"
    with (
        closing(Minio(tmp_path)) as origin,
        closing(Cache(tmp_path, buckets, pool, AWS_ENDPOINT_URL=origin.url, AWS_ALLOW_HTTP="true")) as cache,
    ):
        monkeypatch.setenv("AWS_ENDPOINT_URL", cache.url)
        client = cache.client()
        s3 = boto3.client("s3", endpoint_url=origin.url)
        s3.put_object(Bucket="origin", Key="models/resnet18/model.safetensors", Body=model)
        cache.run("warm", "--pin", "models/resnet18/")
        client.put_many(values)
        fetched = cache.metric("origin_read_bytes_total")
        assert fetched >= len(model)

        run_job(tmp_path / "before", 0, 100)
        cache.flush("ckpt")

        origin.close()
        outage_ends = time.monotonic() + OUTAGE_SECONDS
        # Until then, the cache would serve any object without its origin.
        time.sleep(DEFAULT_TTL_SECONDS + 1)
        saved = run_job(tmp_path / "saving", 100, 110)
        assert_same(run_job(tmp_path / "resuming", 110, 110), saved)
        time.sleep(max(0, outage_ends - time.monotonic()))
        origin.start()
        until(lambda: client.list_page("ckpt/run/"))

        final = run_job(tmp_path / "after", 110, 200)
        cache.flush("ckpt")
        stored = load_from_origin(origin, "ckpt/run/200")
        assert_same({name: stored[name] for name in final}, final)
        files = s3.list_objects_v2(Bucket="origin", Prefix="ckpt/run/")["Contents"]
        assert {file["Key"].split("/")[2] for file in files} == {".latest", "180", "190", "200"}
        assert sum(file["Size"] for file in files) / 3 == pytest.approx(POOL_BYTES / 6, rel=0.01)

        assert [path for path, value in values.items() if client.get_many([path]) != [value]] == []
        assert client.get("models/resnet18/model.safetensors") == model
        # Less than any page of the model, so the pin never had to fetch one again.
        assert cache.metric("origin_read_bytes_total") - fetched < MIB
