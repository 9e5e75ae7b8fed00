"""Finding the newest checkpoint and deleting old ones, also while the origin is down."""

import dataclasses
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import torch
import torch.distributed.checkpoint as dcp
from harness import Cache, Minio, until

from infinicache import Client
from infinicache.checkpoint import LatestUnknownError, Run, Writer

pytestmark = pytest.mark.usefixtures("patient_saves")


class FirstPageOnly(Client):
    """Its listings fail after one entry."""

    def _list_page(self, prefix: str, delimiter: str | None, token: str | None, limit: int) -> Any:
        if token:
            raise TimeoutError("the origin is down")
        return super()._list_page(prefix, delimiter, token, 1)


def save(run: Run, *steps: int) -> None:
    for step in steps:
        dcp.save({"step": torch.tensor(step)}, storage_writer=run.writer(step))


def directories(client: Client, path: str) -> set[str]:
    return {prefix.split("/")[-2] for prefix in client.list_page(f"{path}/", delimiter="/").prefixes}


def latest_without_listing(path: str) -> int | None:
    with pytest.warns(UserWarning, match="cannot list"):
        return Run(path, client=FirstPageOnly()).latest()


def test_latest_is_the_highest_complete_step(client: Client, path: str) -> None:
    run = Run(f"infinicache://{path}/")
    assert run.latest() is None
    save(run, 0)
    assert run.latest() == latest_without_listing(path) == 0
    save(run, 9, 100, 10)
    client.put_many({f"{path}/200/__0_0.distcp": b"", f"{path}/logs/events": b""})
    assert run.latest() == latest_without_listing(path) == 100

    client.delete_many(file.path for file in client.list(f"{path}/100/__"))
    with pytest.warns(UserWarning, match="100, because some of its files are missing"):
        assert run.latest() == 10
        with pytest.raises(LatestUnknownError):
            Run(path, client=FirstPageOnly()).latest()


def test_plain_writer_updates_the_record_but_creates_none(path: str) -> None:
    for step in 1, 2:
        dcp.save({"a": 1}, storage_writer=Writer(f"{path}/{step}"))
    assert Run(path).latest() == 2
    with pytest.raises(LatestUnknownError, match="the origin is down"):
        Run(path, client=FirstPageOnly()).latest()
    save(Run(path), 3)
    dcp.save({"a": 1}, storage_writer=Writer(f"{path}/4"))
    assert latest_without_listing(path) == 4


@pytest.mark.parametrize("name", [".distcp", ".latest", ".metadata"])
def test_interrupted_save_is_not_found_and_deletes_nothing(path: str, name: str) -> None:
    class Killed(Client):
        def _put(self, path: str, *arguments: Any, **options: Any) -> Any:
            if path.endswith(name):
                raise OSError("killed")
            return super()._put(path, *arguments, **options)

    save(Run(path), 1)
    with pytest.raises(dcp.CheckpointException, match="killed"):
        save(Run(path, keep=1, client=Killed()), 2)
    assert Run(path).latest() == 1
    if name == ".metadata":
        with pytest.raises(LatestUnknownError):
            Run(path, client=FirstPageOnly()).latest()
    else:
        assert latest_without_listing(path) == 1


@pytest.mark.parametrize(
    "file",
    ["step-10/.metadata", "010/.metadata", "10/__0.metadata", "10/.metadata", "10/a/.metadata", "10/.manifest.json"],
)
def test_unknown_layout_or_format_is_no_empty_run(client: Client, path: str, file: str) -> None:
    client.put(f"{path}/{file}", b"")
    with pytest.raises(LatestUnknownError, match="10"):
        Run(path).latest()


def test_refusal_is_no_empty_run(cache: Cache) -> None:
    with pytest.raises(FileNotFoundError):
        Run("absent/run").latest()
    with pytest.raises(PermissionError):
        Run("ckpt/run", client=cache.client(access_key_id="reader")).latest()


def test_rotation_counts_only_complete_earlier_steps(
    client: Client, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = Run(path, keep=2)
    client.put_many({f"{path}/{name}/__0_0.distcp": b"" for name in ("0", "9", "logs")})
    save(run, 100, 1, 2, 10)
    # Step 0 may still be in progress.
    assert directories(client, path) == {"0", "2", "9", "10", "100", "logs"}
    monkeypatch.setattr("infinicache._steps.ABANDONED_AFTER", -10)
    client.delete_many(file.path for file in client.list(f"{path}/10/__"))
    save(run, 20)
    assert directories(client, path) == {"2", "9", "10", "20", "100", "logs"}

    save(Run(f"{path}/other"), 1, 2)
    dcp.save({"a": 1}, checkpoint_id=f"{path}/other/3", storage_writer=run.writer(11))
    assert directories(client, f"{path}/other") == {"1", "2", "3"}


def test_rotation_deletes_a_step_whose_data_is_listed_as_newer_than_its_commit(client: Client, path: str) -> None:
    class LateData(Client):
        """Lists data files as a write-back bucket does once it has only the time of their flush."""

        def list(self, *arguments: Any, **options: Any) -> Any:
            for file in super().list(*arguments, **options):
                delay = 5 if file.path.endswith(".distcp") else 0
                yield dataclasses.replace(file, modified=file.modified + delay)

    save(Run(path), 1, 2)
    # Step 1 is being saved again.
    client.put(f"{path}/1/__0_0_0123456789ab.distcp", b"")
    save(Run(path, keep=1, client=LateData()), 3)
    assert directories(client, path) == {"1", "3"}


def test_save_and_resume_while_the_origin_is_down(tmp_path: Path) -> None:
    def resume() -> int:
        run = Run("ckpt/run", client=cache.client(timeout=3))
        with pytest.warns(UserWarning, match="cannot list"):
            assert (step := run.latest()) is not None
        dcp.load(state := {"step": torch.tensor(0)}, storage_reader=Run("ckpt/run", client=client).reader(step))
        return int(state["step"])

    buckets = ["ckpt=s3://origin/ckpt,write=back,survive=nodes"]
    with (
        closing(Minio(tmp_path)) as origin,
        closing(Cache(tmp_path, buckets, AWS_ENDPOINT_URL=origin.url, AWS_ALLOW_HTTP="true")) as cache,
    ):
        client = cache.client()
        save(Run("ckpt/run", keep=2, client=client), 1, 2)
        cache.flush("ckpt")
        origin.close()
        with pytest.warns(UserWarning, match="may remain"):
            save(Run("ckpt/run", keep=2, client=cache.client(timeout=3)), 3)
        assert resume() == 3
        with pytest.raises(LatestUnknownError):
            Run("ckpt/unknown", client=cache.client(timeout=1)).latest()

        origin.start()
        until(lambda: directories(client, "ckpt/run"))
        save(Run("ckpt/run", keep=2, client=client), 4)
        assert directories(client, "ckpt/run") == {"3", "4"}
