"""The checkpoint classes keep PyTorch's protocols, in each version of it. This also runs below the oldest one."""

import inspect
import threading
from typing import Any

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from harness import Cache
from samples import assert_same

from infinicache import Client, checkpoint
from infinicache.checkpoint import Reader, Writer

without_collectives = pytest.mark.skipif(
    "use_collectives" not in inspect.signature(dcp.save).parameters, reason="this PyTorch always uses collectives"
)

# Freeing a gloo group just after a collective can deadlock in PyTorch 2.3: it holds the GIL and waits for a worker
# that needs the GIL to free its tensors.
kept_groups: list[Any] = []


def state(step: int) -> dict[str, Any]:
    return {name: torch.arange(4.0) + step * ord(name) for name in "abcde"} | {"nested": {"steps": [step]}}


def load(found: dict[str, Any], reader: Reader, **options: Any) -> None:
    if torch.__version__ >= "2.4":
        dcp.load(found, storage_reader=reader, **options)
    else:
        with pytest.warns(UserWarning, match="only in Stateful objects"):
            dcp.load_state_dict(found, reader, no_dist=True, **options)


def assert_loads(reader: Reader, step: int, **options: Any) -> None:
    load(found := state(0), reader, **options)
    assert_same(found, state(step))


@pytest.mark.parametrize("batch_bytes", [1, 40, 1000])
@pytest.mark.parametrize("patched", ["subclass", "instance", "default"])
def test_resolve_and_commit_come_in_pairs(
    path: str, patched: str, batch_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint, "_BATCH_BYTES", batch_bytes)
    planner = (type("Custom", (dcp.DefaultLoadPlanner,), {}) if patched == "subclass" else dcp.DefaultLoadPlanner)()
    targets = []

    def resolve(*arguments: Any) -> torch.Tensor:
        targets.append(planner.lookup_tensor(arguments[-1].dest_index))
        return torch.empty(4, dtype=torch.float64)

    owner = planner if patched == "instance" else type(planner)
    monkeypatch.setattr(owner, "resolve_tensor", resolve)
    monkeypatch.setattr(owner, "commit_tensor", lambda *arguments: targets[-1].copy_(arguments[-1]))
    dcp.save(state(1), storage_writer=Writer(path))
    assert_loads(Reader(path), 1, planner=planner)
    assert len(targets) == 5


def test_save_planner_may_reuse_its_buffer(path: str) -> None:
    shared = torch.zeros(4)

    class Staging(dcp.DefaultSavePlanner):
        def transform_object(self, write_item: Any, value: Any) -> Any:
            return shared.copy_(value) if torch.is_tensor(value) else super().transform_object(write_item, value)

    dcp.save(state(1), storage_writer=Writer(path), planner=Staging())
    assert_loads(Reader(path), 1)


def test_async_save_stores_the_values_at_its_call(client: Client, path: str, request: pytest.FixtureRequest) -> None:
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    kept_groups.append(dist.group.WORLD)
    request.addfinalizer(dist.destroy_process_group)
    changed = threading.Event()

    class Late(Writer):
        def write_data(self, plan: Any, planner: Any) -> Any:
            assert changed.wait(60)
            return super().write_data(plan, planner)

    saving: Any = dcp.state_dict_saver.async_save(live := state(1), storage_writer=Late(path))
    live["a"] += 1
    live["nested"]["steps"].append(2)
    changed.set()
    if torch.__version__ < "2.4":
        with pytest.raises(dcp.CheckpointException, match="async_save requires PyTorch 2.4"):
            saving.result()
        assert list(client.list(path)) == []
    else:
        saving.result()
        assert_loads(Reader(path), 1)


def test_reader_uses_only_its_client(own_cache: Cache, path: str) -> None:
    # The base class reads a conjugate view.
    saved = state(1) | {"conjugate": torch.tensor([1j]).conj()}
    dcp.save(saved, storage_writer=Writer(path, client=own_cache.client()))
    found = state(0) | {"conjugate": torch.tensor([0j])}
    load(found, Reader(path, client=own_cache.client()))
    assert_same(found, saved)


@without_collectives
def test_directory_is_reused_with_and_without_collectives(client: Client, path: str, patient_saves: None) -> None:
    for step, use_collectives in enumerate([True, False, False, True], 1):
        dcp.save(state(step), storage_writer=Writer(path), use_collectives=use_collectives)
        assert_loads(Reader(path), step)
        assert len(list(client.list(path))) == 2


@without_collectives
def test_files_that_could_not_be_deleted_are_not_loaded(path: str) -> None:
    class Failing(Client):
        def _list_page(self, *_: Any, **__: Any) -> Any:
            raise TimeoutError("the origin is down")

        def _stat(self, path: str) -> Any:
            return self._list_page() if path.endswith("/.metadata") else super()._stat(path)

    for step, use_collectives in enumerate([True, False, True], 1):
        with pytest.warns(UserWarning, match="may remain"):
            dcp.save(state(step), storage_writer=Writer(path, client=Failing()), use_collectives=use_collectives)
        assert_loads(Reader(path), step)
    with pytest.raises(dcp.CheckpointException, match="the origin is down"):
        dcp.load(state(0), storage_reader=Reader(path, client=Failing()))
