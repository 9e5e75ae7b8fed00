"""The training script of the checkpoint guide, on a write-back bucket."""

import sys
from pathlib import Path
from typing import Any

import pytest
import torch
import torch.distributed.checkpoint as dcp
from harness import Cache, Minio, recipe, until
from ranks import job, wait
from samples import assert_same
from torch.distributed.checkpoint._fsspec_filesystem import FsspecReader

FOREVER = 10_000


def train(log: Path, run: str, last_step: int) -> None:
    sys.path.insert(0, str(log.parent))
    sys.argv = ["train.py", run, str(last_step)]
    sys.stdout = log.open("a")
    exec(recipe("checkpoints", "Saving and resuming"), {})


def steps(log: Path) -> list[int]:
    """Returns the step at which a job has started, and those that it has saved."""
    return [int(it.split()[-1]) for it in log.read_text().splitlines()]


def load_from_origin(origin: Minio, path: str) -> dict[str, Any]:
    reader = FsspecReader(f"s3://origin/{path}", endpoint_url=origin.url)
    entries = reader.read_metadata().state_dict_metadata.items()
    state = {name: torch.zeros(it.size) for name, it in entries if isinstance(it, dcp.TensorStorageMetadata)}
    dcp.load(state, storage_reader=reader)
    assert len(state) == 16
    return state


@pytest.mark.parametrize("storage", ["With the Python package", "With an unmodified S3 client"])
def test_job_resumes_after_sigkill_and_sigterm(cache: Cache, origin: Minio, tmp_path: Path, storage: str) -> None:
    (tmp_path / "storage.py").write_text(recipe("checkpoints", storage))
    run = f"ckpt/{storage.split()[-1]}"

    with job(4, train, killed := tmp_path / "killed", run, FOREVER):
        until(lambda: len(steps(killed)) > 1)

    with job(4, train, preempted := tmp_path / "preempted", run, FOREVER) as processes:
        until(lambda: steps(preempted))
        processes[2].terminate()
        wait(processes)
    assert 10 <= steps(killed)[-1] <= steps(preempted)[0] < steps(preempted)[-1] < FOREVER

    last = steps(preempted)[-1] + 2
    with job(4, train, resumed := tmp_path / "resumed", run, last) as processes:
        wait(processes)
    assert steps(resumed)[0] == steps(preempted)[-1]

    with job(4, train, tmp_path / "uninterrupted", f"{run}-uninterrupted", last) as processes:
        wait(processes)
    cache.flush(run)
    assert_same(load_from_origin(origin, f"{run}/{last}"), load_from_origin(origin, f"{run}-uninterrupted/{last}"))
