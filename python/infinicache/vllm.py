"""Keeps the weights of `vllm serve` at the last step of a run."""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
import os
import threading
import time
from collections.abc import Callable
from typing import Any, NoReturn

from ._client import Client
from ._follower import Follower, is_outage
from ._vllm import LOAD_FORMAT, UPDATE_METHOD, Failure
from ._vllm_modes import check_can_follow

__all__ = ["Follow"]

_logger = logging.getLogger("vllm.infinicache")

# Seconds for the first step to appear, for one update, and for an outage during one. A terabyte takes that long at
# 280 MB/s.
_TIMEOUT = 3600
# Seconds without a step after which the log says why.
_QUIET_TIME = 600
# Seconds between two checks that the engine is alive during an update.
_ENGINE_CHECK_INTERVAL = 0.5


class Follow:
    """A class for vLLM's flag `middleware`. The variable `INFINICACHE_FOLLOW` names the run, as `BUCKET/PREFIX`.

    The server becomes ready with its first step. Requests wait during an update. The server keeps its step if it
    refuses the next, and retries after an outage. If it is left without a whole step, it exits with status 1.
    """

    def __init__(self, app: Any) -> None:
        self._app = app

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "lifespan":
            return await self._app(scope, receive, send)
        state = scope["app"].state
        loop = asyncio.get_running_loop()
        replica = _Replica(state.engine_client, loop)
        started = asyncio.Event()
        threading.Thread(target=_run, args=(state, replica, loop, started), daemon=True).start()
        await started.wait()
        await self._app(scope, receive, send)
        # If the engine dies during an update, vLLM may end the server before the thread notices.
        if replica.step is None:
            _logger.error("The server has stopped during an update.")
            replica.exit()


class _Replica:
    """An engine that serves requests only while it has one whole step."""

    def __init__(self, engine: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._engine = engine
        self._loop = loop
        # The step that it serves. None before the first, and while it is paused.
        self.step: str | None = None
        self._updating: concurrent.futures.Future[None] | None = None

    def update(self, url: str) -> None:
        """Loads a step. Raises ConnectionError if a retry may succeed, and RuntimeError after other failures."""
        # The earlier update could resume the engine in the middle of this one.
        if self._updating and not self._updating.done():
            raise RuntimeError(f"vLLM has not loaded the step before {url}")
        updating = self._updating = asyncio.run_coroutine_threadsafe(self._update(url), self._loop)
        deadline = time.monotonic() + _TIMEOUT
        while not concurrent.futures.wait([updating], _ENGINE_CHECK_INTERVAL).done:
            # A call to an engine that has died never returns.
            if self._engine.errored:
                raise RuntimeError(f"vLLM's engine has stopped while it was loading {url}")
            # A TimeoutError would count as an outage of the cache.
            if time.monotonic() >= deadline:
                raise RuntimeError(f"vLLM has not loaded {url} within {_TIMEOUT} s")
        updating.result()

    async def _update(self, url: str) -> None:
        previous = self.step
        self.step = None
        try:
            # This also resets the prefix cache, so that running requests compute their context with the new weights.
            await self._engine.pause_generation(mode="keep", clear_cache=True)
        except Exception as error:
            if previous is None:
                raise
            # The reset fails while a KV connector transfers blocks, and only a running engine finishes that.
            await self._serve(previous)
            raise ConnectionError(f"vLLM cannot reset its caches yet: {error}") from error
        # The engine's own `collective_rpc` returns the replies of only one data-parallel engine.
        engines = await self._engine.engine_core.call_utility_all_async("collective_rpc", UPDATE_METHOD, None, (url,))
        replies = [reply for workers in engines for reply in workers]
        failures = [Failure(**reply) for reply in replies if reply]
        if not failures:
            await self._serve(url.rpartition("/")[2])
            return
        if previous is not None and sum(failure.is_intact for failure in failures) == len(replies):
            await self._serve(previous)
        failure = max(failures, key=lambda failure: failure.is_outage)
        raise ConnectionError(failure.reason) if failure.is_outage else RuntimeError(failure.reason)

    async def _serve(self, step: str) -> None:
        await self._engine.update_weight_version(step)
        await self._engine.resume_generation()
        self.step = step

    def exit(self) -> NoReturn:
        """Ends the engine's processes and this one. By itself, vLLM exits with 0 once its engine has stopped."""
        try:
            self._engine.shutdown()
        finally:
            logging.shutdown()
            os._exit(1)


def _run(state: Any, replica: _Replica, loop: asyncio.AbstractEventLoop, started: asyncio.Event) -> None:
    try:
        path = _checked_path(state)
        check_can_follow(state.vllm_config, state.args.api_server_count or 1)
        # A dependency of vLLM's server hides the warnings of all loggers but vLLM's own.
        follower = Follower(Client(), path, logger=_logger)
        _follow(follower, replica, lambda: loop.call_soon_threadsafe(started.set))
    except Exception:
        _logger.exception("Stopping, because the server cannot follow its run.")
        loop.call_soon_threadsafe(replica.exit)


def _checked_path(state: Any) -> str:
    if not (path := os.environ.get("INFINICACHE_FOLLOW")) or state.vllm_config.load_config.load_format != LOAD_FORMAT:
        raise ValueError(f"set INFINICACHE_FOLLOW=BUCKET/PREFIX, and pass --load-format {LOAD_FORMAT}")
    return path


def _follow(follower: Follower, replica: _Replica, set_ready: Callable[[], object]) -> NoReturn:
    """Updates the replica for as long as it has a step to serve."""
    follower.wait(_TIMEOUT)
    while True:
        try:
            follower.read(replica.update, _TIMEOUT)
            _logger.info("Serving step %s.", replica.step)
        except Exception as error:
            if replica.step is None:
                raise
            _logger.error("Still serving step %s, because the update has failed: %s", replica.step, error)
            if is_outage(error):
                continue
        set_ready()
        _wait(follower)


def _wait(follower: Follower) -> None:
    """Waits while the server runs. Its step stays valid even if the trainer has ended."""
    while True:
        try:
            return follower.wait(_QUIET_TIME)
        except TimeoutError as error:
            _logger.warning("Still waiting: %s", error)
