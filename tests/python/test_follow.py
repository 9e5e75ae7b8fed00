"""Replicas follow the steps that a trainer publishes."""

import contextlib
import datetime
import errno
import functools
import itertools
import os
import subprocess
import threading
import weakref
from pathlib import Path
from typing import Any

import ports
import pytest
import torch
import torch.distributed as dist
from following import run_with_kills, weights
from harness import BINARY, TIMEOUT, Cache, Killed, Mortal, closed_port, recipe, until
from ranks import job, wait
from samples import assert_same, contents
from torch.distributed._tensor import DeviceMesh, DTensor, Shard, distribute_tensor

from infinicache import Client, _model_writer, fetch_directory
from infinicache.safetensors import follow, iterate, load, save

pytestmark = pytest.mark.usefixtures("patient_saves")


@pytest.fixture(autouse=True)
def small_shards(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_model_writer, "SHARD_BYTES", 512)


def publish(path: str, *steps: int, keep: int = 1, **options: Any) -> None:
    for step in steps:
        save(f"{path}/{step}", weights(step), files={"config.json": b"%d" % step}, keep=keep, **options)


@pytest.mark.parametrize("bucket", ["", "ckpt/", "results/"])
def test_replica_gets_the_last_save(path: str, bucket: str) -> None:
    path = bucket + path
    publish(path, 1, 2, keep=2)
    steps = follow(f"infinicache://{path}/", timeout=0)
    # It skips steps, and follows a trainer that has gone back, or saves a step again.
    for saves in [], [3, 4, 10], [5], [5]:
        publish(path, *saves, keep=2)
        step, tensors = next(steps)
        assert [step] == (saves[-1:] or [2])
        assert_same(tensors, weights(step))
    with pytest.raises(TimeoutError, match="the last is 5"):
        next(steps)


def test_guide(path: str, capsys: Any) -> None:
    variables: dict[str, Any] = {}
    exec(recipe("weight-updates", "Publish and follow").replace("weights/run-1", path), variables)
    assert_same(variables["replica"].state_dict(), variables["trainer"].state_dict())
    assert capsys.readouterr().out == "serving step 0\n"


def test_waiting_costs_one_small_read_for_each_poll(client: Client, path: str) -> None:
    requests = []

    class Counting(Client):
        def _get(self, path: str, *arguments: Any) -> Any:  # type: ignore[override]
            requests.append(path.rpartition("/")[2])
            if len(requests) == 3:
                publish(path.rpartition("/")[0], 1)
            return super()._get(path, *arguments)

        def _list_page(self, *arguments: Any) -> Any:  # type: ignore[override]
            requests.append("listing")
            return super()._list_page(*arguments)

    assert next(follow(path, str, client=Counting())) == (1, f"infinicache://{path}/1")
    assert requests == [".published", "listing", ".published"]


def test_errors_say_why_there_is_no_step(cache: Cache, client: Client, path: str, caplog: Any) -> None:
    save(f"{path}/1", weights(1))
    with pytest.raises(TimeoutError, match="only a save with keep"):
        next(follow(path, timeout=0))
    assert caplog.text.count("waiting for the first step") == 1
    with pytest.raises(FileNotFoundError):
        next(follow("no-such-bucket/run"))
    with pytest.raises(PermissionError):
        next(follow(path, client=cache.client(secret_access_key="wrong")))
    with pytest.raises(TimeoutError, match="no new step.*127.0.0.1"):
        next(follow(path, timeout=0.3, client=Client(closed_port(), timeout=0.1)))
    client.put(f"{path}/.published", b"../other id")
    with pytest.raises(ValueError, match="expected a step"):
        next(follow(path))


def test_killed_save_is_never_seen_in_part(path: str) -> None:
    seen = []
    for allowed in range(9):
        publish(run := f"{path}/{allowed}", 1)
        with contextlib.suppress(Killed):
            publish(run, 2, client=Mortal(allowed))
        step, tensors = next(follow(run, timeout=0))
        assert_same(tensors, weights(step))
        seen.append(step)
        # A replica may have chosen the step whose deletion was interrupted.
        with contextlib.suppress(FileNotFoundError), fetch_directory(f"{run}/1") as folder:
            assert len(contents(folder)) == 4
    assert seen == [1] * 5 + [2] * 4


def test_failed_publishing_says_so_and_can_be_repeated(client: Client, path: str) -> None:
    class Interrupted(Client):
        def _put(self, path: str, *arguments: Any) -> Any:  # type: ignore[override]
            if path.endswith("/.published"):
                raise ConnectionError(errno.ENOTCONN, "the cache is down", path)
            return super()._put(path, *arguments)

    publish(path, 1)
    with pytest.raises(ConnectionError, match=f"stored, but publishing it failed.*the cache is down.*{path}/2"):
        publish(path, 2, client=Interrupted())
    assert_same(load(f"{path}/2"), weights(2))
    steps = follow(path, timeout=0)
    assert_same(next(steps)[1], weights(1))
    publish(path, 2)
    assert_same(next(steps)[1], weights(2))
    with fetch_directory(f"{path}/2") as folder:
        expected = {f"{path}/2/{name}" for name in contents(folder)} | {f"{path}/.published"}
    assert {file.path for file in client.list(f"{path}/")} == expected


def test_published_save_succeeds_although_its_old_shards_remain(client: Client, path: str) -> None:
    class Interrupted(Client):
        def _delete(self, path: str, *arguments: Any) -> Any:  # type: ignore[override]
            if "/2/" in path:
                raise ConnectionError(errno.ENOTCONN, "the cache is down", path)
            return super()._delete(path, *arguments)

    publish(path, 1, 2, keep=2)
    with pytest.warns(UserWarning, match="older files may remain"):
        publish(path, 2, client=Interrupted())
    assert not list(client.list(f"{path}/1/"))


def test_deletion_never_leaves_a_directory_that_looks_whole(client: Client, path: str) -> None:
    class Watching(Client):
        def delete_many(self, paths: Any, **options: Any) -> None:
            # The deletes of one call end in any order.
            for file in sorted(paths, reverse=True):
                self.delete(file)
                with pytest.raises(FileNotFoundError):
                    fetch_directory(f"{path}/1")

    publish(path, 1)
    publish(path, 2, client=Watching())
    assert not list(client.list(f"{path}/1/"))


def test_read_of_a_deleted_step_moves_on(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("infinicache._stream.AHEAD_BYTES", 1)
    state = {}

    def read(url: str) -> None:
        for name, tensor in iterate(url):
            state[name] = tensor
            if url.endswith("/1") and len(state) == 1:
                publish(path, 2, 3)

    publish(path, 1)
    with pytest.warns(UserWarning, match="skipping step 1"):
        assert next(follow(path, read)) == (3, None)
    assert_same(state, weights(3))


def test_failed_read_is_raised(client: Client, path: str) -> None:
    publish(path, 1)
    client.delete(next(client.list(f"{path}/1/model-")).path)
    with pytest.raises(FileNotFoundError):
        next(follow(path))

    steps = itertools.count(2)

    def too_slowly(url: str) -> None:
        publish(path, next(steps))
        load(url)

    with pytest.warns(UserWarning, match="skipping"), pytest.raises(FileNotFoundError):
        next(follow(path, too_slowly))
    assert next(steps) == 7


def test_read_outlasts_an_outage(own_cache: Cache, caplog: Any) -> None:
    client = own_cache.client(timeout=0.5)
    publish("scratch/run", 1, client=own_cache.client())
    attempts = []

    def read(url: str) -> dict[str, torch.Tensor]:
        attempts.append(url)
        with own_cache.frozen() if len(attempts) == 1 else contextlib.nullcontext():
            return load(url, client=client)

    step, tensors = next(follow("scratch/run", read, client=client))
    assert step == 1
    assert_same(tensors, weights(1))
    assert "retrying step 1" in caplog.text


@pytest.mark.parametrize("error", [ConnectionRefusedError(), TimeoutError(), OSError(errno.EIO, "too few nodes")])
def test_retries_back_off_and_end(path: str, error: OSError) -> None:
    publish(path, 1)
    attempts = []

    def read(url: str) -> None:
        attempts.append(url)
        raise error

    with pytest.raises(type(error)) as raised:
        next(follow(path, read, timeout=1))
    assert raised.value is error
    # The delays are at least 0.1, 0.2, 0.4 and 0.8 s.
    assert 2 <= len(attempts) <= 5


def test_retry_waits_for_the_cache_and_takes_the_newest_step(path: str) -> None:
    refusals: list[OSError] = []
    attempts = []

    class Unreliable(Client):
        def get_many(self, *arguments: Any) -> Any:  # type: ignore[override]
            if refusals:
                raise refusals.pop()
            return super().get_many(*arguments)

    def read(url: str) -> None:
        attempts.append(url.rpartition("/")[2])
        if len(attempts) == 1:
            publish(path, 2)
            refusals.extend([ConnectionRefusedError(), TimeoutError()])
            raise ConnectionResetError

    publish(path, 1)
    next(follow(path, read, client=Unreliable()))
    assert attempts == ["1", "2"]


def test_nothing_accumulates(client: Client, path: str) -> None:
    threads = threading.active_count()
    steps = follow(path)
    for step in range(20):
        publish(path, step, keep=2)
        tensor = weakref.ref(next(steps)[1]["layer0"])
        assert tensor() is None
    assert len(list(client.list(path))) == 2 * 4 + 1
    until(lambda: threading.active_count() <= threads)


def shard_and_follow(path: str) -> None:
    dist.init_process_group("gloo")
    group = dist.group.WORLD
    mesh = DeviceMesh("cpu", [0, 1])
    _model_writer.SHARD_BYTES = 256
    gathered: weakref.WeakSet[Any] = weakref.WeakSet()
    full_tensor = DTensor.full_tensor

    def gather(tensor: Any) -> torch.Tensor:
        # Two shards are being sent, and one tensor is the previous of this loop.
        assert len(gathered) <= 3
        gathered.add((whole := full_tensor(tensor)).untyped_storage())
        return whole

    def model(step: int) -> dict[str, torch.Tensor]:
        return {f"{copy}.{name}": tensor + copy for copy in range(4) for name, tensor in weights(step).items()}

    def train(step: int) -> None:
        state = {name: distribute_tensor(tensor, mesh, [Shard(0)]) for name, tensor in model(step).items()}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(DTensor, "full_tensor", gather)
            save(f"{path}/{step}", state, keep=1, group=group)

    def read(url: str) -> dict[str, torch.Tensor]:
        tensors = load(url, group=group)
        if url.endswith("/1"):
            train(2)
        if not url.endswith("/2") and dist.get_rank() == 1:
            raise KeyError(url)
        return tensors

    train(1)
    steps = follow(path, read, timeout=0, group=group)
    step, tensors = next(steps)
    assert step == 2
    assert_same(tensors, model(2))
    train(3)
    with pytest.raises(KeyError if dist.get_rank() == 1 else RuntimeError):
        next(steps)
    steps = follow(path, timeout=0.3, group=group)
    assert_same(next(steps)[1], model(3))
    with pytest.raises(TimeoutError):
        next(steps)

    # Only one rank sees the outage, and all retry.
    attempts = []

    def read_after_outage(url: str) -> None:
        attempts.append(url)
        if len(attempts) == 1 and dist.get_rank() == 1:
            raise ConnectionResetError

    assert next(follow(path, read_after_outage, group=group)) == (3, None)
    assert len(attempts) == 2
    dist.destroy_process_group()


def test_ranks_publish_without_gathering_and_follow_in_step(path: str) -> None:
    with job(2, shard_and_follow, path) as processes:
        wait(processes)


def fail_between_collectives(path: str) -> None:
    dist.init_process_group("gloo", timeout=datetime.timedelta(seconds=20))
    group = dist.group.WORLD
    save(f"{path}/1", weights(1), keep=1, group=group)

    def read(faults: list[str], url: str) -> dict[str, torch.Tensor]:
        fault = faults.pop() if faults and dist.get_rank() == 1 else None
        if fault == "before the load":
            raise ConnectionResetError
        # The exception's traceback keeps this iterator open.
        tensors = iterate(url, group=group)
        first = next(tensors)
        if fault == "during the load":
            raise ConnectionResetError
        return dict([first, *tensors])

    for fault in "before the load", "during the load":
        step, tensors = next(follow(path, functools.partial(read, [fault]), group=group))
        assert step == 1
        assert_same(tensors, weights(1))
    dist.barrier()


def test_ranks_retry_together_if_one_fails_outside_of_their_load(path: str) -> None:
    with job(2, fail_between_collectives, path) as processes:
        wait(processes)


def test_command_waits_for_a_step(cache: Cache, client: Client, path: str) -> None:
    def command(*arguments: str, status: int = 0) -> str:
        return ports.command("wait", *arguments, status=status, INFINICACHE_SERVERS=cache.url)

    assert "no new step" in command(path, "--timeout=300ms", status=6)
    with subprocess.Popen([BINARY, "wait", path, "--server", cache.url], stderr=subprocess.PIPE) as early:
        assert early.stderr and b"waiting for the first step" in early.stderr.readline()
        early.kill()
    command("s3://no-such-bucket/run", status=3)
    command("hf://acme/model", status=2)
    publish(path, 7)
    assert command(f"s3://{path}/", "--after=") == command(path, "--after=8") == "7\n"
    command(path, "--after=7", "--timeout=300ms", status=6)
    with subprocess.Popen(
        [BINARY, "wait", path, "--after=7", "--server", cache.url], stdout=subprocess.PIPE
    ) as waiting:
        publish(path, 8)
        assert waiting.communicate(timeout=TIMEOUT)[0] == b"8\n"
    client.put(f"{path}/.published", b"../other id")
    assert "expected a step" in command(path, status=1)


def test_command_notices_a_step_that_is_saved_again(cache: Cache, path: str) -> None:
    publish(path, 7)
    with subprocess.Popen(
        [BINARY, "wait", path, "--after=7", "--server", cache.url], stdout=subprocess.PIPE
    ) as waiting:

        def has_ended() -> bool:
            # Nothing shows when the command has read the first record.
            publish(path, 7)
            return waiting.poll() is not None

        until(has_ended)
        assert waiting.communicate()[0] == b"7\n"


@pytest.mark.parametrize("name", ["07", "+7", "1" * 30])
def test_command_and_package_refuse_the_same_steps(cache: Cache, client: Client, path: str, name: str) -> None:
    with pytest.raises(ValueError, match="must be a step"):
        save(f"{path}/{name}", weights(1), keep=1)
    client.put(f"{path}/.published", f"{name} id".encode())
    with pytest.raises(ValueError, match="expected a step"):
        next(follow(path))
    assert "expected a step" in ports.command("wait", path, status=1, INFINICACHE_SERVERS=cache.url)


def test_recipe_for_programs_that_take_a_directory(cache: Cache, path: str, tmp_path: Path) -> None:
    script = recipe("weight-updates", "SGLang and other programs", "sh")
    script = script.replace("weights/run-1", path).replace("/dev/shm", str(tmp_path))
    # In place of the request, it shows the directory and then waits for the test.
    script = f"curl() {{ cat {tmp_path}/steps/*/config.json; echo; read -r; }}\n{script}"
    variables = os.environ | {"PATH": ports.PATH, "INFINICACHE_SERVERS": cache.url}
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    publish(path, 1)
    with subprocess.Popen(["timeout", str(TIMEOUT), "bash", "-c", script], env=variables, **pipes) as shell:
        assert shell.stdin and shell.stdout
        assert shell.stdout.readline() == b"1\n"
        publish(path, 2, 3)
        shell.stdin.write(b"\n")
        shell.stdin.close()
        assert shell.stdout.read() == b"3\n"
    assert shell.returncode == 1
    mistyped = ["bash", "-uc", script.replace(path, "no-such-bucket/run")]
    ended = subprocess.run(mistyped, env=variables, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert ended.returncode == 1 and "NoSuchBucket" in ended.stderr


def test_replicas_have_one_step_or_none_among_kills(tmp_path: Path) -> None:
    run_with_kills(tmp_path, replicas=2, steps=16, elements=1 << 17)
