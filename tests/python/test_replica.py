"""The middleware's decisions, with an engine that records its calls. `long/test_vllm_updates.py` has a real one."""

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from harness import until

from infinicache import vllm
from infinicache._follower import is_outage


class Engine:
    errored = False

    def __init__(self) -> None:
        self.engine_core = self
        self.calls: list[str] = []
        self.has_transfers = False
        self.may_load = threading.Event()
        self.may_load.set()

    async def pause_generation(self, **_: Any) -> None:
        # vLLM stays paused after this error.
        self.calls.append("pause")
        if self.has_transfers:
            raise Exception("Failed to reset the KV connector cache.")

    async def call_utility_all_async(self, *_: Any) -> list[list[None]]:
        self.calls.append("load")
        await asyncio.to_thread(self.may_load.wait)
        return [[None]]

    async def update_weight_version(self, step: str) -> None:
        self.calls.append(f"version {step}")

    async def resume_generation(self) -> None:
        self.calls.append("resume")


@pytest.fixture
def serving() -> Iterator[tuple[Engine, Any]]:
    """An engine and its replica, which has step 1."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    replica = vllm._Replica(engine := Engine(), loop)
    replica.update("run/1")
    engine.calls.clear()
    yield engine, replica
    engine.may_load.set()
    until(lambda: replica.step)
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


def test_replica_keeps_its_step_and_retries_if_vllm_cannot_reset_its_caches(serving: tuple[Engine, Any]) -> None:
    engine, replica = serving
    engine.has_transfers = True
    with pytest.raises(Exception, match="KV connector") as raised:
        replica.update("run/2")
    assert is_outage(raised.value)
    assert replica.step == "1" and engine.calls == ["pause", "version 1", "resume"]
    engine.has_transfers = False
    replica.update("run/2")
    assert replica.step == "2"


def test_no_update_starts_while_an_overdue_one_may_resume_the_engine(
    serving: tuple[Engine, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    engine, replica = serving
    monkeypatch.setattr(vllm, "_TIMEOUT", 0)
    engine.may_load.clear()
    for step in 2, 3:
        with pytest.raises(RuntimeError, match="has not loaded"):
            replica.update(f"run/{step}")
    assert replica.step is None and engine.calls.count("pause") == 1
